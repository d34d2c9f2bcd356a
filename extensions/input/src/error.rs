//! The error of a reader.

use std::fmt;

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Reading failed.
    Io,
    /// The bytes are not text in the encoding, which is UTF-8 by default.
    Encoding,
    /// A row exceeds the size limit.
    TooLarge,
    /// The header or a JSON object lacks a required field.
    MissingField,
    /// The input is not valid CSV or JSON Lines.
    Malformed,
    /// Two lines could be the header. Choose one with [`Options::header_line`](crate::Options::header_line).
    AmbiguousHeader,
}

/// Why the input cannot be read. `Display` prints the line and the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    line: u64,
    cause: String,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, line: u64, cause: impl Into<String>) -> Self {
        Self { kind, line, cause: cause.into() }
    }

    pub(crate) fn malformed(line: u64, cause: impl Into<String>) -> Self {
        Self::new(ErrorKind::Malformed, line, cause)
    }

    /// The category.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The number of the line, starting at 1.
    #[must_use]
    pub const fn line(&self) -> u64 {
        self.line
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.cause)
    }
}

impl std::error::Error for Error {}

/// The start of `text` in quotes, with control characters escaped.
pub(crate) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(120) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}
