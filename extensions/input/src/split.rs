//! Splits a CSV row into values.

use csv_core::{ReadFieldResult, ReaderBuilder, Terminator};

use crate::error::{Error, ErrorKind, excerpt};
use crate::lines::{Line, ROW_BYTES_MAX};

/// Far more than a spreadsheet has. An empty field takes much more memory than its one byte of input.
const FIELDS_MAX: usize = 250_000;

/// Adds to `csv_core`, which accepts any input, the checks that keep a stray quote from merging rows.
pub(crate) struct Splitter {
    separator: u8,
    parser: csv_core::Reader,
    unquoted: Vec<u8>,
    /// The values of the last row that had white space around them, with their positions. Quoted ones are `None`.
    padded: Vec<(usize, Option<String>)>,
}

impl Splitter {
    pub(crate) fn new(separator: u8) -> Self {
        let parser =
            ReaderBuilder::new().delimiter(separator).terminator(Terminator::Any(b'\n')).build();
        Self { separator, parser, unquoted: Vec::new(), padded: Vec::new() }
    }

    pub(crate) const fn separator(&self) -> u8 {
        self.separator
    }

    /// Whether a value of the last row had white space around it.
    pub(crate) const fn was_padded(&self) -> bool {
        !self.padded.is_empty()
    }

    /// Gives the unquoted values of the last row their white space back.
    pub(crate) fn untrim(&mut self, values: &mut [String]) {
        for (at, whole) in self.padded.drain(..) {
            if let Some((value, whole)) = values.get_mut(at).zip(whole) {
                *value = whole;
            }
        }
    }

    /// Splits the row that starts with `first`, which is not blank, and trims its values. While a quote is open, calls
    /// `more` for a line end and the line after it.
    pub(crate) fn split(
        &mut self,
        first: &Line,
        mut more: impl FnMut() -> Result<Option<(&'static str, String)>, Error>,
    ) -> Result<Vec<String>, Error> {
        self.parser.reset();
        self.padded.clear();
        // The parser drops a byte order mark from its first input, and would then skip the line end.
        self.parser.read_field(b"\n", &mut [0]);
        let (mut text, mut at, mut values) = (format!("{}\n", first.text), 0, Vec::new());
        loop {
            // A quote opens a field only as its first character.
            let is_padding = |byte: &u8| matches!(byte, b' ' | b'\t') && *byte != self.separator;
            let padded_start = at;
            at += text[at..].bytes().take_while(is_padding).count();
            let (start, mut length, mut line_ends) = (at, 0, Vec::new());
            let is_last = loop {
                // Longer than the text, so that the output is never full.
                self.unquoted.resize(self.unquoted.len().max(text.len() + 1), 0);
                let (result, read, written) =
                    self.parser.read_field(&text.as_bytes()[at..], &mut self.unquoted[length..]);
                (at, length) = (at + read, length + written);
                if let ReadFieldResult::Field { record_end } = result {
                    break record_end;
                }
                let Some((end, line)) = more()? else {
                    let cause = "a quote is never closed; close or remove it";
                    return Err(Error::malformed(first.number, cause));
                };
                if text.len() + line.len() > ROW_BYTES_MAX {
                    let limit = ROW_BYTES_MAX >> 20;
                    let cause = format!("a quote is not closed within {limit} MiB");
                    return Err(Error::new(ErrorKind::TooLarge, first.number, cause));
                }
                text.extend([&line, "\n"]);
                line_ends.push(end);
            };
            // Without the separator or line end.
            let (raw, whole) = (&text[start..at - 1], &text[padded_start..at - 1]);
            if whole.trim().len() < whole.len() {
                self.padded.push((values.len(), (!raw.starts_with('"')).then(|| whole.to_owned())));
            }
            let mut value = value(raw, &self.unquoted[..length]).ok_or_else(|| {
                let cause = format!(
                    "text follows a closing quote in {}; write a quote inside a value as \"\"",
                    excerpt(raw)
                );
                Error::malformed(first.number, cause)
            })?;
            if !line_ends.is_empty() {
                let lines = value.split('\n').zip(line_ends.into_iter().chain([""]));
                value = lines.flat_map(|(line, end)| [line, end]).collect();
            }
            values.push(value);
            if is_last {
                return Ok(values);
            }
            if values.len() == FIELDS_MAX {
                let cause = format!("the row has more than {FIELDS_MAX} fields");
                return Err(Error::new(ErrorKind::TooLarge, first.number, cause));
            }
        }
    }
}

/// `None` if anything but white space follows the closing quote.
fn value(raw: &str, unquoted: &[u8]) -> Option<String> {
    let Some(opened) = raw.strip_prefix('"') else { return Some(raw.trim().to_owned()) };
    let value = opened.trim_end().strip_suffix('"')?.replace("\"\"", "\"");
    let padding = &opened[opened.trim_end().len()..];
    (unquoted.strip_suffix(padding.as_bytes())? == value.as_bytes()).then_some(value)
}
