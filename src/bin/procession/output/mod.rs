//! Formats results as tables, sentences or JSON, and prints them.

pub(crate) mod json;
mod key_name;
pub(crate) mod logging;
pub(crate) mod messages;
pub(crate) mod names;
pub(crate) mod phrases;
pub(crate) mod record;
pub(crate) mod table;
pub(crate) mod wording;

use std::io::{self, Write};

use serde::Serialize;

pub(crate) use self::key_name::KeyName;
pub(crate) use self::messages::{LogFormat, info, note};
use crate::error::CliError;

/// Standard output, in the format that the user chose.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    json: bool,
}

/// Whether standard output still has a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pipe {
    Open,
    /// A reader such as `head` has exited. This is not an error.
    Closed,
}

impl Output {
    pub(crate) const fn new(json: bool) -> Self {
        Self { json }
    }

    /// Whether `--json` was given.
    pub(crate) const fn is_json(self) -> bool {
        self.json
    }

    /// Prints `value` as a line of JSON with `--json`, and `text` otherwise.
    pub(crate) fn report(self, value: &impl Serialize, text: &str) -> Result<(), CliError> {
        if self.json { self.print(&json::line(value)) } else { self.print(text) }
    }

    /// Prints `text` unchanged. A closed pipe is ignored, so it does not change the exit code.
    pub(crate) fn print(self, text: &str) -> Result<(), CliError> {
        self.stream(text).map(drop)
    }

    /// Like [`print`](Self::print), for commands that stop when the pipe is closed.
    pub(crate) fn stream(self, text: &str) -> Result<Pipe, CliError> {
        let mut stdout = io::stdout().lock();
        match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
            Ok(()) => Ok(Pipe::Open),
            Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Ok(Pipe::Closed),
            Err(e) => Err(format!("cannot write to standard output: {e}").into()),
        }
    }
}
