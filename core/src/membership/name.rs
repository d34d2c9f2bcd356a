//! The names of members.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};

/// The longest name of a member.
pub(crate) const NAME_BYTES_MAX: usize = 128;

/// `HOST:PID`.
pub(super) fn process_name() -> String {
    static HOST: LazyLock<String> = LazyLock::new(|| {
        let files = ["/proc/sys/kernel/hostname", "/etc/hostname"].into_iter();
        let variables = ["HOSTNAME", "COMPUTERNAME"].into_iter();
        let mut found = files
            .filter_map(|path| std::fs::read_to_string(path).ok())
            .chain(variables.filter_map(|name| std::env::var(name).ok()));
        let host = found.find(|host| !host.trim().is_empty());
        shorten(escape(host.as_deref().map_or("localhost", str::trim)), NAME_BYTES_MAX - 24)
    });
    format!("{}:{}", *HOST, std::process::id())
}

/// `HOST:PID`, followed by `#2` or a higher number if the subscription has that name in this process already. A name
/// is free again when its last clone is dropped.
pub(crate) fn default_name(subscription: &Arc<str>) -> Arc<str> {
    /// A subscription, the number of a member, and its name.
    type Taken = (Arc<str>, usize, Weak<str>);
    static TAKEN: Mutex<Vec<Taken>> = Mutex::new(Vec::new());
    let mut taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
    taken.retain(|(.., name)| name.strong_count() > 0);
    let numbers: HashSet<_> =
        taken.iter().filter(|it| it.0 == *subscription).map(|it| it.1).collect();
    let number = (1..=numbers.len()).find(|it| !numbers.contains(it)).unwrap_or(numbers.len() + 1);
    let name: Arc<str> = match number {
        1 => process_name().into(),
        _ => format!("{}#{number}", process_name()).into(),
    };
    taken.push((Arc::clone(subscription), number, Arc::downgrade(&name)));
    name
}

/// Escapes the characters that control a terminal or the direction of text. A second call changes nothing.
pub(crate) fn escape(name: &str) -> String {
    let mut text = String::with_capacity(name.len());
    for c in name.chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            text.extend(c.escape_default());
        } else {
            text.push(c);
        }
    }
    text
}

pub(super) fn shorten(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        let end = (0..=bytes_max - '…'.len_utf8()).rfind(|end| text.is_char_boundary(*end));
        text.truncate(end.unwrap_or(0));
        text.push('…');
    }
    text
}
