//! Parses the path or URL of a log. The CLI compiles this file too, so that both accept the same locations.

use std::ffi::OsStr;
use std::fmt;
use std::path::PathBuf;

const MALFORMED: &str = "expected the path of a folder, or kafka://HOST:PORT/TOPIC";

/// Where a log is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    File(PathBuf),
    /// `brokers` is a comma-separated list of `HOST:PORT`.
    Kafka {
        brokers: String,
        topic: String,
    },
}

impl Location {
    /// Paths need not be UTF-8. No error repeats the text, which may contain a password.
    pub(crate) fn parse(text: &OsStr) -> Result<Self, &'static str> {
        let file = |path: &OsStr| match path.is_empty() {
            true => Err(MALFORMED),
            false => Ok(Self::File(path.into())),
        };
        let Some((scheme, rest)) = text.to_str().and_then(|text| text.split_once(':')) else {
            return file(text);
        };
        match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix("//")) {
            ("file", None) => file(rest.as_ref()),
            ("file", Some(path)) if path.starts_with('/') => file(path.as_ref()),
            ("kafka", Some(address)) if address.contains(['@', '?']) => {
                Err("a Kafka URL has no user or parameters; set them as client properties")
            }
            ("kafka", address) => match address.and_then(|address| address.split_once('/')) {
                Some(("", _) | (_, "")) | None => Err(MALFORMED),
                Some((brokers, topic)) => {
                    Ok(Self::Kafka { brokers: brokers.to_owned(), topic: topic.to_owned() })
                }
            },
            (scheme, Some(_)) if !scheme.contains('/') => Err(MALFORMED),
            _ => file(text),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Kafka { brokers, topic } => write!(f, "kafka://{brokers}/{topic}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_path_or_a_kafka_url() {
        let parse = |text: &str| Location::parse(text.as_ref());
        for path in ["data/orders", "file:data/orders"] {
            assert_eq!(parse(path), Ok(Location::File("data/orders".into())));
        }
        assert_eq!(parse("./file:a"), Ok(Location::File("./file:a".into())));
        let kafka = Location::Kafka { brokers: "a:1,b:2".into(), topic: "orders".into() };
        assert_eq!(parse("kafka://a:1,b:2/orders"), Ok(kafka));
    }
}
