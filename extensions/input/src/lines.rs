//! Decodes bytes into numbered lines of bounded length.

use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

use crate::error::{Error, ErrorKind};
use crate::notes::{Note, Notes};

/// The limit of a line, and of a CSV row that spans lines, in bytes of UTF-8.
pub(crate) const ROW_BYTES_MAX: usize = 16 << 20;

/// A line without its line end.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) number: u64,
    pub(crate) text: String,
}

enum State {
    Reading,
    /// Invalid bytes follow the decoded text.
    Invalid,
    Ended,
}

pub(crate) struct Lines<R> {
    input: BufReader<R>,
    decoder: Decoder,
    state: State,
    decoded: String,
    /// The bytes of `decoded` that have been returned.
    taken: usize,
    /// What ended the line before the last one, and the last one.
    ends: [&'static str; 2],
    /// The number of the line that is being read.
    number: u64,
    first_with_nul: Option<u64>,
    pub(crate) notes: Notes,
}

impl<R: Read> Lines<R> {
    /// A byte order mark overrides `encoding`.
    pub(crate) fn new(input: R, encoding: Option<&'static Encoding>) -> Self {
        Self {
            input: BufReader::with_capacity(64 << 10, input),
            decoder: encoding.unwrap_or(UTF_8).new_decoder(),
            state: State::Reading,
            decoded: String::with_capacity(64 << 10),
            taken: 0,
            ends: ["", ""],
            number: 1,
            first_with_nul: None,
            notes: Notes::default(),
        }
    }

    /// Fails if a line so far had a NUL inside. UTF-16 that is read as UTF-8 has one beside each ASCII character.
    pub(crate) fn check_is_text(&self) -> Result<(), Error> {
        self.first_with_nul.map_or(Ok(()), |line| Err(not_text(line)))
    }

    /// The next line that is not blank, without the byte order marks and padding that concatenating files leaves.
    pub(crate) fn next_filled(&mut self) -> Result<Option<Line>, Error> {
        while let Some(mut line) = self.next_line()? {
            let marks = line.text.len() - line.text.trim_start_matches(['\u{feff}', '\0']).len();
            line.text.drain(..marks);
            if line.text.contains('\0') {
                self.first_with_nul.get_or_insert(line.number);
            }
            // Old Windows programs end a file with Ctrl-Z.
            if !line.text.chars().all(|c| c.is_whitespace() || c == '\u{1a}') {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }

    /// The next line of a quoted value, and the line end before it.
    pub(crate) fn continuation(&mut self) -> Result<Option<(&'static str, String)>, Error> {
        Ok(self.next_line()?.map(|line| (self.ends[0], line.text)))
    }

    fn next_line(&mut self) -> Result<Option<Line>, Error> {
        let mut text = String::new();
        loop {
            if self.taken == self.decoded.len() && !self.decode(&text)? {
                return Ok((!text.is_empty()).then(|| {
                    let mut last = self.finish(text, "");
                    last.text.truncate(last.text.trim_end_matches(['\0', '\u{1a}']).len());
                    last
                }));
            }
            let rest = &self.decoded[self.taken..];
            if self.ends[1] == "\r" && text.is_empty() && rest.starts_with('\n') {
                self.ends[1] = "\r\n";
                self.taken += 1;
                continue;
            }
            let end = memchr::memchr2(b'\n', b'\r', rest.as_bytes());
            let part = &rest[..end.unwrap_or(rest.len())];
            if text.len() + part.len() > ROW_BYTES_MAX {
                let cause = format!("the line is longer than {} MiB", ROW_BYTES_MAX >> 20);
                return Err(Error::new(ErrorKind::TooLarge, self.number, cause));
            }
            text.push_str(part);
            self.taken += part.len();
            if let Some(end) = end {
                let end = if rest.as_bytes()[end] == b'\r' { "\r" } else { "\n" };
                self.taken += 1;
                return Ok(Some(self.finish(text, end)));
            }
        }
    }

    fn finish(&mut self, text: String, end: &'static str) -> Line {
        self.ends = [self.ends[1], end];
        if text.contains('\0') {
            self.notes.add(Note::Padding, self.number, "");
        }
        self.number += 1;
        Line { number: self.number - 1, text }
    }

    /// Replaces `decoded` with more text. Returns `false` at the end of the input. `line` is the current line so far.
    fn decode(&mut self, line: &str) -> Result<bool, Error> {
        self.decoded.clear();
        self.taken = 0;
        while self.decoded.is_empty() {
            match self.state {
                State::Reading => {}
                State::Ended => return Ok(false),
                State::Invalid if line.contains(|c: char| c.is_ascii_control() && c != '\t') => {
                    return Err(not_text(self.number));
                }
                State::Invalid => {
                    let name = self.decoder.encoding().name();
                    let advice = match self.number {
                        1 => {
                            "if it is a spreadsheet or is compressed, export or extract it as CSV; otherwise save the file as UTF-8"
                        }
                        _ => "save the file as UTF-8",
                    };
                    let cause = format!("the text is not valid {name}; {advice}");
                    return Err(Error::new(ErrorKind::Encoding, self.number, cause));
                }
            }
            let bytes = match self.input.fill_buf() {
                Ok(bytes) => bytes,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                Err(e) => return Err(Error::new(ErrorKind::Io, self.number, e.to_string())),
            };
            let last = bytes.is_empty();
            let (result, read) =
                self.decoder.decode_to_string_without_replacement(bytes, &mut self.decoded, last);
            self.input.consume(read);
            match result {
                DecoderResult::Malformed(..) => self.state = State::Invalid,
                DecoderResult::InputEmpty if last => self.state = State::Ended,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
        }
        Ok(true)
    }
}

fn not_text(line: u64) -> Error {
    let cause = "the input is binary data, such as a spreadsheet or a compressed file, or UTF-16 without a byte \
                 order mark; save it as CSV or JSON Lines in UTF-8";
    Error::new(ErrorKind::Encoding, line, cause)
}
