//! Detects the format and returns rows.

use std::fmt;
use std::io::Read;
use std::num::NonZeroU64;

use encoding_rs::Encoding;

use crate::csv::Table;
use crate::error::{Error, ErrorKind};
use crate::json;
use crate::lines::{Line, Lines};
use crate::row::Row;

/// Settings that a [`Reader`] cannot detect.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    encoding: Option<&'static Encoding>,
    header_line: Option<NonZeroU64>,
}

impl Options {
    /// Sets the encoding by its WHATWG label, such as `windows-1252` or `shift_jis`. A byte order
    /// mark overrides it. Returns `None` for an unknown label.
    #[must_use]
    pub fn encoding(mut self, label: &str) -> Option<Self> {
        self.encoding = Some(Encoding::for_label_no_replacement(label.as_bytes())?);
        Some(self)
    }

    /// Reads the input as CSV whose header is on this line, counted from 1. By default it is searched for.
    #[must_use]
    pub const fn header_line(mut self, line: NonZeroU64) -> Self {
        self.header_line = Some(line);
        self
    }
}

/// The format that a [`Reader`] has detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// The input has only blank lines, or none.
    Empty,
    /// Separated values.
    Csv {
        /// The number of the header's line. The lines above it are skipped.
        header_line: u64,
    },
    /// One JSON object per line.
    JsonLines,
}

/// An iterator over the rows of CSV or JSON Lines. It ends after the first error.
///
/// A row is returned as soon as its last line has arrived. It may be up to 16 MiB long.
pub struct Reader<R> {
    lines: Lines<R>,
    required: Vec<String>,
    body: Body,
    failed: bool,
}

enum Body {
    Empty,
    Csv(Box<Table>),
    /// With the first line, until it is returned.
    Json(Option<Line>),
}

impl<R: Read> Reader<R> {
    /// Reads up to the header or the first object. Every row must have the `required` fields, which
    /// [`Row::field`] returns. `input` needs no buffering.
    ///
    /// # Errors
    /// If reading fails, the input is neither CSV nor JSON Lines, or a required column is missing.
    pub fn new(input: R, required: &[&str], options: Options) -> Result<Self, Error> {
        let required: Vec<_> = required.iter().map(|name| (*name).to_owned()).collect();
        let mut lines = Lines::new(input, options.encoding);
        let first = lines.next_filled()?;
        lines.check_is_text()?;
        let body = match (first, options.header_line) {
            (None, _) => Body::Empty,
            (Some(first), Some(number)) => {
                Body::Csv(Box::new(Table::at(number.get(), first, &mut lines, &required)?))
            }
            (Some(first), _) if first.text.trim_start().starts_with('{') => Body::Json(Some(first)),
            (Some(first), _) if json::opens_array(&first.text) => {
                let cause = "the input is a JSON array; convert it with `jq -c '.[]'`";
                return Err(Error::malformed(first.number, cause));
            }
            (Some(first), _) => match Table::find(first, &mut lines, &required) {
                Ok(table) => Body::Csv(Box::new(table)),
                // One byte of a UTF-16 character may have ended the first line before any NUL.
                Err(error) if error.kind() == ErrorKind::MissingField => {
                    return lines.check_is_text().and(Err(error));
                }
                Err(error) => return Err(error),
            },
        };
        Ok(Self { lines, required, body, failed: false })
    }

    /// The detected format.
    #[must_use]
    pub fn format(&self) -> Format {
        match &self.body {
            Body::Empty => Format::Empty,
            Body::Csv(table) => Format::Csv { header_line: table.header_line() },
            Body::Json(_) => Format::JsonLines,
        }
    }

    /// Returns the notes since the last call, each with its line. They are about input that is valid but may be
    /// misread, such as a total row. There are at most ten of each kind.
    pub fn take_notes(&mut self) -> Vec<String> {
        self.lines.notes.take()
    }

    fn next_row(&mut self) -> Result<Option<Row>, Error> {
        let line = match &mut self.body {
            Body::Empty => None,
            Body::Csv(table) => return table.next_row(&mut self.lines, &self.required),
            Body::Json(first @ Some(_)) => first.take(),
            Body::Json(None) => self.lines.next_filled()?,
        };
        line.map(|line| json::row(&line, &self.required, &mut self.lines.notes)).transpose()
    }
}

impl<R: Read> Iterator for Reader<R> {
    type Item = Result<Row, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        self.next_row().inspect_err(|_| self.failed = true).transpose()
    }
}

impl<R> fmt::Debug for Reader<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("required", &self.required).finish_non_exhaustive()
    }
}
