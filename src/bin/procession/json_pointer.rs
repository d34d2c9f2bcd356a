//! Parses one part of a JSON document. The rest may have half of a surrogate pair, another encoding, huge numbers or deep
//! nesting.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

/// The value at `pointer` (RFC 6901). Of fields with one name, the last counts.
pub(crate) fn find(document: &[u8], pointer: &str) -> Option<Value> {
    let text = String::from_utf8_lossy(document);
    let part = pointer.split('/').skip(1).try_fold(&*text, child)?;
    let is_damaged = matches!(text, Cow::Owned(_)) && part.contains(char::REPLACEMENT_CHARACTER);
    serde_json::from_str(part).ok().filter(|_| !is_damaged)
}

fn child<'a>(parent: &'a str, token: &str) -> Option<&'a str> {
    let child: &RawValue = if parent.trim_start().starts_with('[') {
        let index = token.parse().ok().filter(|index: &usize| index.to_string() == token)?;
        serde_json::from_str::<Vec<_>>(parent).ok()?.into_iter().nth(index)?
    } else {
        let name = Name(token.replace("~1", "/").replace("~0", "~").into());
        serde_json::from_str::<BTreeMap<Name, _>>(parent).ok()?.remove(&name)?
    };
    Some(child.get())
}

/// The name of a field, which need not be valid Unicode.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Name(Vec<u8>);

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(Self::default())
    }
}

impl Visitor<'_> for Name {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_bytes<E: Error>(self, name: &[u8]) -> Result<Self, E> {
        Ok(Self(name.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_part_that_is_used_must_be_valid() {
        let deep = "[".repeat(500) + &"]".repeat(500);
        for other in [&br#""thanks \ud83d""#[..], b"\"K\xe4se\"", b"1e999", deep.as_bytes()] {
            let document = [br#"{"\ud83d":0,"text":"#, other, br#","id":7}"#].concat();
            assert_eq!(find(&document, "/id"), Some(7.into()));
            assert_eq!(find(&document, "/text"), None);
        }
    }

    #[test]
    fn a_valid_document_gives_what_its_whole_tree_has() {
        let document = r#" {"a":1,"a":{"b/c":[5, {"~":"\ufffd"}],"":6,"0":7},"\u00e4":[8]} "#;
        let tree: Value = serde_json::from_str(document).unwrap();
        let pointers =
            " /a /a/b~1c/0 /a/b~1c/1/~0 /a/b~1c/01 /a/b~1c/+1 /a/b~1c/2 /a/ /a/0 /a/0/x /ä/0 /x";
        for pointer in pointers.split(' ') {
            assert_eq!(
                find(document.as_bytes(), pointer).as_ref(),
                tree.pointer(pointer),
                "{pointer}"
            );
        }
        assert_eq!(find(br#"{"id":7"#, "/id"), None);
    }
}
