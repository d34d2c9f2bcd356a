//! How the configuration file names a log.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::location::{Location, beside_source};

#[derive(Clone, Debug)]
pub(super) enum LogName {
    /// A path or a URL.
    At(Location),
    /// A log in the cluster, database or parent folder of the source. A bare name would be a path.
    BesideSource(String),
}

impl LogName {
    pub(super) fn locate(&self, source: &Location) -> Location {
        match self {
            Self::At(location) => location.clone(),
            Self::BesideSource(name) => beside_source(source, name),
        }
    }

    /// Whether it is relative to a source that stores its subscriptions' controls and progress itself.
    pub(super) const fn is_beside_file_or_database(&self, source: &Location) -> bool {
        matches!(self, Self::BesideSource(_)) && !matches!(source, Location::Kafka { .. })
    }
}

impl<'de> Deserialize<'de> for LogName {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(from)?;
        let Some(table) = value.as_object() else {
            return Location::deserialize(value).map(Self::At).map_err(D::Error::custom);
        };
        match table.get("beside_source").and_then(Value::as_str) {
            Some(name) if table.len() == 1 && is_valid(name) => Ok(Self::BesideSource(name.into())),
            _ => Err(D::Error::custom(
                r#"expected { beside_source = "NAME" }, with a name of up to 249 letters, digits, dots, underscores and hyphens"#,
            )),
        }
    }
}

/// Whether every backend accepts the name.
fn is_valid(name: &str) -> bool {
    (1..=249).contains(&name.len())
        && !matches!(name, "." | "..")
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}
