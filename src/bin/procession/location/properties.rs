//! Kafka client properties from the command line and from a file.

use std::path::PathBuf;

use clap::Args;

/// Client properties. They apply to every Kafka location of the command, and not to file logs.
#[derive(Clone, Debug, Args)]
#[command(about = None, long_about = None)]
pub(crate) struct ClientArgs {
    /// Set a librdkafka property; repeatable, and overrides --properties
    #[arg(short = 'X', value_name = "NAME=VALUE", value_parser = property, display_order = 800)]
    set: Vec<(String, String)>,
    /// Read librdkafka properties from a file with one NAME=VALUE per line
    #[arg(long, value_name = "FILE", display_order = 801)]
    properties: Option<PathBuf>,
}

#[cfg(feature = "kafka")]
impl ClientArgs {
    /// The properties in the order in which to set them.
    pub(super) fn read(&self) -> Result<Vec<(String, String)>, String> {
        let Some(path) = &self.properties else { return Ok(self.set.clone()) };
        let failed = |cause: String| format!("cannot read {}: {cause}", path.display());
        let text = std::fs::read_to_string(path).map_err(|e| failed(e.to_string()))?;
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
        // The error omits the line's text, which may be a password.
        lines
            .filter(|(line, _)| !line.is_empty() && !line.starts_with(['#', '!']))
            .map(|(line, number)| property(line).map_err(|e| failed(format!("line {number}: {e}"))))
            .chain(self.set.iter().cloned().map(Ok))
            .collect()
    }
}

fn property(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((name, value)) if !name.trim().is_empty() => {
            Ok((name.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err("expected NAME=VALUE"),
    }
}
