//! Formats and parses group keys, payloads and log positions.

use std::sync::OnceLock;

use procession::{GroupKey, Offset, Partition};

use crate::key_format::KeyFormat;

pub(crate) const HEX: &str = "hex:";

static KEY_FORMAT: OnceLock<KeyFormat> = OnceLock::new();

/// Applies to the whole process. The first call decides, so the option overrides a setting.
pub(crate) fn set_key_format(format: KeyFormat) {
    KEY_FORMAT.get_or_init(|| format);
}

pub(crate) fn key_format() -> Option<&'static KeyFormat> {
    KEY_FORMAT.get()
}

/// For a printed command, with a space at its end.
pub(crate) fn key_format_option() -> String {
    key_format()
        .map(|it| format!("--key-format={} ", shell_word(&it.to_string())))
        .unwrap_or_default()
}

/// UTF-8 is kept; other bytes become `hex:` and their digits. Text that starts with `hex:` is also
/// encoded, so that the result is unambiguous.
pub(crate) fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.starts_with(HEX) => text.to_owned(),
        _ => hex(bytes),
    }
}

/// A group key that is safe to print and is accepted as `KEY`.
pub(crate) fn of_group(group: Option<&GroupKey>) -> String {
    let Some(group) = group else { return "(no key)".to_owned() };
    let Some(format) = key_format() else { return exact(group) };
    format.decode(group.as_ref()).filter(|it| is_plain(it)).unwrap_or_else(|| hex(group.as_ref()))
}

/// Like [`of_group`] without the key format, for tenants and for requests.
pub(crate) fn exact(group: &GroupKey) -> String {
    group.as_str().filter(|it| is_plain(it)).map_or_else(|| hex(group.as_ref()), str::to_owned)
}

fn is_plain(name: &str) -> bool {
    !name.is_empty() && !name.starts_with(HEX) && !name.contains(char::is_control)
}

/// The field `key` of JSON output.
pub(crate) fn json_key(key: &GroupKey) -> String {
    if key_format().is_some() { of_group(Some(key)) } else { text(key.as_ref()) }
}

/// The field `exact_key`, where `key` cannot be an argument or depends on the key format.
pub(crate) fn json_exact_key(key: &GroupKey) -> Option<String> {
    let is_needed =
        key_format().is_some() || key.as_str().is_some_and(|it| it.contains(char::is_control));
    is_needed.then(|| hex(key.as_ref()))
}

/// The name of a group in a sentence.
pub(crate) fn quoted(group: Option<&GroupKey>) -> String {
    match group {
        Some(_) => format!("key \"{}\"", of_group(group)),
        None => "(no key)".to_owned(),
    }
}

/// Escapes line breaks and other control characters.
pub(crate) fn escaped(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
    }
    line
}

/// A word that is safe to print, and to paste into a POSIX shell.
pub(crate) fn shell_word(word: &str) -> String {
    procession_core::production::shell_word(&escaped(word))
}

/// For clap's `value_parser`. An empty text, as from an unset variable, would select every key.
pub(crate) fn error_text(text: &str) -> Result<String, &'static str> {
    match text.trim().is_empty() {
        true => Err("it is empty; give a part of the error, or use --all"),
        false => Ok(text.to_owned()),
    }
}

/// `hex:` and two digits per byte.
pub(crate) fn hex(bytes: &[u8]) -> String {
    format!("{HEX}{}", const_hex::encode(bytes))
}

/// Parses text or `hex:` digits, whatever the key format is.
pub(crate) fn group(name: &str) -> Result<GroupKey, String> {
    let Some(digits) = name.strip_prefix(HEX) else { return Ok(name.into()) };
    let wrong = |_| format!("{digits:?} is not valid hex; use two digits per byte");
    const_hex::decode(digits).map(GroupKey::from).map_err(wrong)
}

/// Parses a `PARTITION:OFFSET`.
pub(crate) fn place(name: &str) -> Result<(Partition, Offset), String> {
    let place = name.split_once(':').and_then(|(partition, offset)| {
        Some((Partition::new(partition.parse().ok()?), Offset::new(offset.parse().ok()?)))
    });
    place.ok_or_else(|| "expected two numbers such as 0:5, from the ID column of `show`".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_of_a_group_means_that_group_alone() {
        let keys: [&[u8]; 6] = [b"case-7", b"", b"hex:00", b"a\nb", b"\x00\xff", "käse".as_bytes()];
        for key in keys {
            let name = of_group(Some(&key.into()));
            assert_eq!(group(&name).unwrap(), key[..], "{name}");
            assert_eq!(group(&text(key)).unwrap(), key[..], "{name}");
            assert!(!name.is_empty() && !name.contains(char::is_control), "{name:?}");
        }
        assert_eq!(of_group(Some(&"käse".into())), "käse");
        assert_eq!(of_group(Some(&b"\x00\xff".into())), "hex:00ff");
    }

    #[test]
    fn what_is_not_bytes_in_hex_is_refused() {
        for wrong in ["hex:0", "hex:+1", "hex:zz", "hex:é"] {
            assert!(group(wrong).unwrap_err().contains("two digits per byte"), "{wrong}");
        }
        assert_eq!(group("hex:00FF").unwrap(), b"\x00\xff"[..]);
    }
}
