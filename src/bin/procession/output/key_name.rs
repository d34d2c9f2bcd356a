//! A key on the command line, whose bytes depend on the key format.

use std::fmt;
use std::str::FromStr;

use procession::GroupKey;

use super::names;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyName {
    Hex(GroupKey),
    Text(String),
}

impl KeyName {
    /// `None` if only a comparison with existing keys can find them. Fails if the text does not fit the format.
    pub(crate) fn bytes(&self) -> Result<Option<GroupKey>, String> {
        match (self, names::key_format()) {
            (Self::Hex(key), _) => Ok(Some(key.clone())),
            (Self::Text(text), None) => Ok(Some(text.as_str().into())),
            (Self::Text(_), Some(format)) if !format.is_reversible() => Ok(None),
            (Self::Text(text), Some(format)) => match format.encode(text) {
                Some(bytes) => Ok(Some(bytes.into())),
                None => Err(format!(
                    "{self} does not fit the key format {format}; correct it, or pass its bytes, such as {}",
                    names::hex(text.as_bytes())
                )),
            },
        }
    }

    pub(crate) fn matches(&self, key: &GroupKey) -> bool {
        match (self, names::key_format()) {
            (Self::Hex(own), _) => own == key,
            (Self::Text(text), None) => *key == **text,
            (Self::Text(text), Some(format)) if format.is_reversible() => {
                format.encode(text).is_some_and(|bytes| *key == *bytes)
            }
            // A park log has the text itself if that is the ordering key.
            (Self::Text(text), Some(format)) => {
                *key == **text || format.decode(key.as_ref()).as_ref() == Some(text)
            }
        }
    }
}

impl FromStr for KeyName {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name.starts_with(names::HEX) {
            true => names::group(name).map(Self::Hex),
            false => Ok(Self::Text(name.to_owned())),
        }
    }
}

/// As in a sentence.
impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hex(key) => f.write_str(&names::quoted(Some(key))),
            Self::Text(text) => write!(f, "key \"{}\"", names::exact(&text.as_str().into())),
        }
    }
}
