//! Phrases that the commands' messages share.

use std::collections::BTreeSet;

use procession::dead_letter::{GroupLetters, Letter};

use super::names;

/// `1 record`, `4 records`
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// `45 s`, `12 min`
pub(crate) fn duration(seconds: u64) -> String {
    let units = [(86_400, "d"), (3_600, "h"), (60, "min")];
    let (length, unit) =
        units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "s"));
    format!("{} {unit}", seconds / length)
}

/// The number of records in these groups: `4 records`.
pub(crate) fn records(list: &[GroupLetters]) -> String {
    let letters = list.iter().map(|group| group.letters).sum::<u64>();
    count(letters, "record")
}

/// `key "case-7"`, `2 keys`
pub(crate) fn groups(list: &[GroupLetters]) -> String {
    match list.split_first() {
        Some((first, rest)) if rest.iter().all(|other| other.group == first.group) => {
            names::quoted(first.group.as_ref())
        }
        _ => count(list.len() as u64, "key"),
    }
}

/// `when subscription "archive" next runs`
pub(crate) fn next_run(list: &[GroupLetters]) -> String {
    let names: BTreeSet<_> = list.iter().map(|group| &*group.origin.subscription).collect();
    let quoted: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
    match &quoted[..] {
        [one] => format!("when subscription {one} next runs"),
        more => format!("when subscriptions {} next run", more.join(", ")),
    }
}

/// When a change to one of this group's records takes effect.
pub(crate) fn on_redrive(group: GroupLetters) -> String {
    match group.ordered {
        true => next_run(&[group]),
        false => "when you redrive the key".to_owned(),
    }
}

/// A record by its position in the source log.
pub(crate) fn source(letter: &Letter) -> String {
    let (group, offset) = (names::quoted(letter.stored.key()), letter.stored.offset);
    format!("the record of {group} at partition {}, offset {offset}", letter.origin.partition)
}
