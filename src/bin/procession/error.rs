//! The error of a failed command.

use std::fmt;

/// A message for standard error. The process exits with code 1.
#[derive(Debug)]
pub(crate) struct CliError(String);

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<String> for CliError {
    fn from(message: String) -> Self {
        Self(message)
    }
}

impl From<&str> for CliError {
    fn from(message: &str) -> Self {
        Self(message.to_owned())
    }
}

impl From<procession::Error> for CliError {
    fn from(error: procession::Error) -> Self {
        Self(error.to_string())
    }
}
