//! Rewrites the keys in the library's messages, which have Rust's escapes, in the form that commands accept.

use procession::GroupKey;

use super::names;
use crate::error::CliError;

/// How many quotes are tried as the end of a key.
const ENDS_MAX: usize = 256;

impl From<procession::Error> for CliError {
    fn from(error: procession::Error) -> Self {
        keys_in(&error.to_string()).into()
    }
}

/// Apply it only once, and only to text of the library.
pub(crate) fn keys_in(message: &str) -> String {
    let tenant = |shown: &str| names::exact(&unformatted(shown));
    replace(&replace(message, "key \"", key), "tenant \"", tenant)
}

/// `shown` is the `Display` form of a key.
pub(crate) fn key(shown: &str) -> String {
    names::of_group(Some(&fitting(shown).unwrap_or_else(|| unformatted(shown))))
}

fn replace(mut rest: &str, opening: &str, spell: fn(&str) -> String) -> String {
    let mut result = String::new();
    while let Some(at) = rest.find(opening) {
        let (before, after) = rest.split_at(at + opening.len());
        let (shown, after) = after.split_at(key_length(after));
        result.push_str(before);
        if !shown.is_empty() {
            result.push_str(&spell(shown));
        }
        rest = after;
    }
    result + rest
}

/// Backslashes are not escaped, so `CORP\nina` is taken for text, unless it has an escape that only binary keys have.
fn unformatted(shown: &str) -> GroupKey {
    let is_binary = shown.contains("\\u{") || shown.contains("\\x");
    let key = unescaped(shown);
    let displayed = key.to_string();
    if is_binary && displayed == shown { key } else { shown.into() }
}

/// Quotes are not escaped either, so the key ends at the first one with which it fits the format. 0 if none ends it.
fn key_length(text: &str) -> usize {
    let is_end =
        |at: &usize| text[at + 1..].chars().next().is_none_or(|next| " :;,)".contains(next));
    let ends = || text.match_indices('"').map(|(at, _)| at).filter(is_end).take(ENDS_MAX);
    let is_whole = |at: &usize| !text.starts_with("{\"") || text[..*at].ends_with('}');
    ends()
        .filter(is_whole)
        .find(|at| fitting(&text[..*at]).is_some())
        .or_else(|| ends().find(is_whole))
        .unwrap_or(0)
}

fn fitting(shown: &str) -> Option<GroupKey> {
    let format = names::key_format()?;
    [unescaped(shown), shown.into()].into_iter().find(|key| format.decode(key.as_ref()).is_some())
}

fn unescaped(mut shown: &str) -> GroupKey {
    let mut bytes = Vec::new();
    while let Some((before, after)) = shown.split_once('\\') {
        let (escaped, rest) = escape(after).unwrap_or_else(|| (vec![b'\\'], after));
        bytes.extend(before.bytes().chain(escaped));
        shown = rest;
    }
    bytes.extend(shown.bytes());
    bytes.into()
}

/// The bytes of the escape that `text` continues, and the text after it.
fn escape(text: &str) -> Option<(Vec<u8>, &str)> {
    match text.split_at_checked(1)? {
        ("n", rest) => Some((vec![b'\n'], rest)),
        ("r", rest) => Some((vec![b'\r'], rest)),
        ("t", rest) => Some((vec![b'\t'], rest)),
        ("x", rest) => {
            let (digits, rest) = rest.split_at_checked(2)?;
            Some((vec![u8::from_str_radix(digits, 16).ok()?], rest))
        }
        ("u", rest) => {
            let (digits, rest) = rest.strip_prefix('{')?.split_once('}')?;
            Some((char::from(u8::from_str_radix(digits, 16).ok()?).to_string().into(), rest))
        }
        _ => None,
    }
}
