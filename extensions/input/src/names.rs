//! Names columns, and finds a required field by name.

use std::borrow::Cow;

/// The name of the column with this `number`, counted from 1, and this `name` in the header.
pub(crate) fn column(name: &str, number: usize) -> Cow<'_, str> {
    if name.is_empty() { format!("column {number}").into() } else { name.into() }
}

/// The position of `wanted` in `names`: an exact match, or else the only one that differs just in
/// letter case.
pub(crate) fn position<'a>(
    names: impl Iterator<Item = &'a String> + Clone,
    wanted: &str,
) -> Option<usize> {
    names.clone().position(|name| name == wanted).or_else(|| {
        let wanted = wanted.to_lowercase();
        let mut similar = names.enumerate().filter(|(_, name)| name.to_lowercase() == wanted);
        similar.next().filter(|_| similar.next().is_none()).map(|(position, _)| position)
    })
}

/// Whether `value` is `name`, apart from letter case and the white space around it.
pub(crate) fn spells(value: &str, name: &str) -> bool {
    let value = value.trim().chars().flat_map(char::to_lowercase);
    name.chars().flat_map(char::to_lowercase).eq(value)
}
