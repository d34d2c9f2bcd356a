//! Parses a `LOG` argument.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser};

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
    /// For clap's `value_parser`. Paths need not be UTF-8.
    pub(crate) fn parser() -> impl TypedValueParser<Value = Self> {
        OsStringValueParser::new().try_map(Self::parse)
    }

    fn parse(text: OsString) -> Result<Self, &'static str> {
        let url = text.to_str().and_then(|text| text.split_once("://"));
        match url.filter(|(scheme, _)| !scheme.contains('/')) {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("kafka") => {
                match rest.split_once('/') {
                    Some((brokers, topic)) if !brokers.is_empty() && !topic.is_empty() => {
                        Ok(Self::Kafka { brokers: brokers.to_owned(), topic: topic.to_owned() })
                    }
                    _ => Err("expected kafka://HOST:PORT/TOPIC"),
                }
            }
            None if !text.is_empty() => Ok(Self::File(text.into())),
            _ => Err("expected the path of a folder, or kafka://HOST:PORT/TOPIC"),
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
        let parse = |text: &str| Location::parse(text.into());
        assert_eq!(parse("data/orders"), Ok(Location::File("data/orders".into())));
        let kafka = Location::Kafka { brokers: "a:1,b:2".into(), topic: "orders".into() };
        assert_eq!(parse("kafka://a:1,b:2/orders"), Ok(kafka));
        for wrong in ["", "kafka://", "kafka://a:1", "kafka://a:1/", "kafka:///t", "kafak://a:1/t"]
        {
            assert!(parse(wrong).unwrap_err().contains("kafka://HOST:PORT/TOPIC"), "{wrong}");
        }
    }
}
