//! Parses the path or URL of a log. It is exported only for the CLI, and may change in any release.

use std::ffi::OsStr;
use std::fmt;
use std::path::{Path, PathBuf};

const MALFORMED: &str = "expected the path of a folder, or kafka://HOST:PORT/TOPIC, or postgres://USER@HOST/DATABASE?log=NAME";
const MALFORMED_POSTGRES: &str = "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE?log=NAME, with & between parameters and special characters percent-encoded";
/// The parameters of a PostgreSQL URL that hold no secret.
const SHOWN: [&str; 8] =
    ["log", "host", "port", "user", "dbname", "options", "sslmode", "sslrootcert"];

/// Where a log is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    File(PathBuf),
    /// `brokers` is a comma-separated list of `HOST:PORT`.
    Kafka {
        brokers: String,
        topic: String,
    },
    Postgres(PostgresUrl),
}

/// It is displayed without its password.
#[derive(Clone, PartialEq, Eq)]
pub struct PostgresUrl(pub String);

impl Location {
    /// Paths need not be UTF-8.
    ///
    /// # Errors
    /// The form that was expected. It does not repeat the text, which may contain a password.
    pub fn parse(text: &OsStr) -> Result<Self, &'static str> {
        let file =
            |path: &OsStr| match path.is_empty() || path.as_encoded_bytes().starts_with(b"?log=") {
                true => Err(MALFORMED),
                // A connection string of libpq or JDBC, which errors about a folder would repeat.
                false if has_password(&path.to_string_lossy()) && !Path::new(path).exists() => {
                    Err(MALFORMED_POSTGRES)
                }
                false => Ok(Self::File(path.into())),
            };
        let Some((scheme, rest)) = text.to_str().and_then(|text| text.split_once(':')) else {
            return file(text);
        };
        match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix("//")) {
            ("memory", _) => Err(
                "a memory log exists only inside a program; for a folder with this name, put `./` in front",
            ),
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
            ("postgres" | "postgresql", Some(address)) => {
                // An `@` after the host is part of a password that was not encoded, and would be displayed.
                let tail = address.find(['/', '?', '#']).map_or("", |at| &address[at..]);
                let query = tail.split_once('?').map_or("", |(_, query)| query);
                match !tail.contains(['@', '#'])
                    && query.split('&').any(|it| it.starts_with("log="))
                {
                    true => Ok(Self::Postgres(PostgresUrl(format!("postgres://{address}")))),
                    false => Err(MALFORMED_POSTGRES),
                }
            }
            // Otherwise it would be a path, which errors repeat.
            ("postgres" | "postgresql", None) if rest.contains(['@', '?']) => {
                Err(MALFORMED_POSTGRES)
            }
            (scheme, Some(_)) if !scheme.contains('/') => Err(MALFORMED),
            _ => file(text),
        }
    }
}

#[cfg(feature = "cli")]
impl<'de> serde::Deserialize<'de> for Location {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::parse(String::deserialize(from)?.as_ref()).map_err(serde::de::Error::custom)
    }
}

/// The name in `memory:NAME`.
pub(crate) fn memory_name(text: &OsStr) -> Option<&str> {
    let (scheme, name) = text.to_str()?.split_once(':')?;
    scheme.eq_ignore_ascii_case("memory").then_some(name)
}

/// Whether the text sets a password as the connection strings of libpq, JDBC, ODBC and .NET do.
#[must_use]
pub fn names_password(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let mut rests = ["password", "pwd"].into_iter().flat_map(|name| text.split(name).skip(1));
    rests.any(|rest| rest.trim_start().starts_with('='))
}

fn has_password(text: &str) -> bool {
    names_password(text) || text.split_once("://").is_some_and(|(_, rest)| rest.contains('@'))
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Kafka { brokers, topic } => write!(f, "kafka://{brokers}/{topic}"),
            Self::Postgres(url) => write!(f, "{url:?}"),
        }
    }
}

impl fmt::Debug for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (address, query) = self.0.split_once('?').unwrap_or((&self.0, ""));
        match address.rsplit_once('@') {
            Some((login, host)) => {
                let user: Vec<_> = login.split(':').take(2).collect();
                write!(f, "{}@{host}", user.join(":"))?;
            }
            None => f.write_str(address)?,
        }
        let is_shown =
            |it: &&str| it.split_once('=').is_some_and(|(name, _)| SHOWN.contains(&name));
        write!(f, "?{}", query.split('&').filter(is_shown).collect::<Vec<_>>().join("&"))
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
        assert!(parse("memory:a").is_err() && parse("./memory:a").is_ok());
        let kafka = Location::Kafka { brokers: "a:1,b:2".into(), topic: "orders".into() };
        assert_eq!(parse("kafka://a:1,b:2/orders"), Ok(kafka));
    }

    #[test]
    fn a_postgres_url_is_shown_without_its_password() {
        let shown = |text: &str| Location::parse(text.as_ref()).map(|it| it.to_string());
        for url in
            ["postgresql://me:a:se@cret@h:1/db?log=a", "postgres://me@h:1/db?password=secret&log=a"]
        {
            assert_eq!(shown(url).as_deref(), Ok("postgres://me@h:1/db?log=a"));
        }
        for url in [
            "postgres://me:se/cret@h/db?log=a",
            "postgres://h/db",
            "postgres:me:secret@h",
            "jdbc:postgresql://me:secret@h/db?log=a",
        ] {
            assert_eq!(shown(url), Err(MALFORMED_POSTGRES));
        }
    }
}
