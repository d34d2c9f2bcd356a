//! Prints messages to standard error, as text or JSON.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::time::SystemTime;

use serde_json::{Map, Value};
use tracing::Level;

use super::names;

static FORMAT: OnceLock<LogFormat> = OnceLock::new();

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

impl LogFormat {
    /// Applies to all later messages of the process.
    pub(crate) fn install(self) {
        FORMAT.get_or_init(|| self);
    }
}

pub(crate) fn is_json() -> bool {
    FORMAT.get() == Some(&LogFormat::Json)
}

/// Prints a warning.
pub(crate) fn note(message: &impl Display) {
    print(Level::WARN, &message.to_string(), Map::new());
}

pub(crate) fn info(message: &impl Display) {
    print(Level::INFO, &message.to_string(), Map::new());
}

/// Escapes control characters. Only JSON shows the level and the `fields`.
pub(crate) fn print(level: Level, message: &str, mut fields: Map<String, Value>) {
    let line = if is_json() {
        let time = humantime::format_rfc3339_millis(SystemTime::now());
        fields.insert("time".to_owned(), time.to_string().into());
        fields.insert("level".to_owned(), level.as_str().to_ascii_lowercase().into());
        fields.insert("message".to_owned(), message.into());
        super::json::line(&fields)
    } else {
        let lines: Vec<_> = message.lines().map(names::escaped).collect();
        format!("procession: {}\n", lines.join("\n"))
    };
    // There is no other place to report a failure of standard error.
    let _ = io::stderr().write_all(line.as_bytes());
}
