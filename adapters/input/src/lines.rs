//! Decodes bytes into numbered lines of bounded length.

use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use crate::error::{Error, ErrorKind};

/// The limit of a line, and of a CSV row that spans lines, in bytes of UTF-8.
pub(crate) const ROW_BYTES_MAX: usize = 16 << 20;

/// The first bytes of files that are often mistaken for CSV.
const UNREADABLE: [(&[u8], &str); 7] = [
    (b"PK\x03\x04", "a spreadsheet or ZIP file; save or extract it as CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel file; save it as CSV"),
    (b"\x1f\x8b", "compressed with gzip; decompress it first"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd; decompress it first"),
    (b"%PDF", "a PDF file; export the table as CSV"),
    (b"\xff\xfe\0\0", "in UTF-32; save it as UTF-8"),
    (b"\0\0\xfe\xff", "in UTF-32; save it as UTF-8"),
];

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
    input: BufReader<Chain<Cursor<Vec<u8>>, R>>,
    decoder: Decoder,
    state: State,
    decoded: String,
    /// The bytes of `decoded` that have been returned.
    taken: usize,
    /// The last line ended with CR, so a following LF belongs to it.
    after_cr: bool,
    /// The number of the line that is being read.
    number: u64,
}

impl<R: Read> Lines<R> {
    /// A byte order mark overrides `encoding`.
    pub(crate) fn new(mut input: R, encoding: Option<&'static Encoding>) -> Result<Self, Error> {
        let mut start = Vec::new();
        let read = input.by_ref().take(4).read_to_end(&mut start);
        read.map_err(|e| Error::new(ErrorKind::Io, 1, e.to_string()))?;
        if let Some((_, what)) = UNREADABLE.iter().find(|(magic, _)| start.starts_with(magic)) {
            return Err(Error::malformed(1, format!("the input is {what}")));
        }
        let detected = match start[..] {
            [1..=255, 0, 1..=255, 0] => UTF_16LE,
            [0, 1..=255, 0, 1..=255] => UTF_16BE,
            _ => UTF_8,
        };
        Ok(Self {
            input: BufReader::with_capacity(64 << 10, Cursor::new(start).chain(input)),
            decoder: encoding.unwrap_or(detected).new_decoder(),
            state: State::Reading,
            decoded: String::with_capacity(64 << 10),
            taken: 0,
            after_cr: false,
            number: 1,
        })
    }

    /// The next line that is not blank, without the byte order marks that concatenating files leaves.
    pub(crate) fn next_filled(&mut self) -> Result<Option<Line>, Error> {
        while let Some(mut line) = self.next_line()? {
            let marks = line.text.len() - line.text.trim_start_matches('\u{feff}').len();
            line.text.drain(..marks);
            // Old Windows programs end a file with Ctrl-Z.
            if !line.text.chars().all(|c| c.is_whitespace() || c == '\u{1a}') {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }

    pub(crate) fn next_line(&mut self) -> Result<Option<Line>, Error> {
        let mut text = String::new();
        loop {
            if self.taken == self.decoded.len() && !self.decode()? {
                return Ok((!text.is_empty()).then(|| self.finish(text)));
            }
            let rest = &self.decoded[self.taken..];
            if std::mem::take(&mut self.after_cr) && rest.starts_with('\n') {
                self.taken += 1;
                continue;
            }
            let end = rest.bytes().position(|byte| matches!(byte, b'\n' | b'\r'));
            let part = &rest[..end.unwrap_or(rest.len())];
            if text.len() + part.len() > ROW_BYTES_MAX {
                let cause = format!("the line is longer than {} MiB", ROW_BYTES_MAX >> 20);
                return Err(Error::new(ErrorKind::TooLarge, self.number, cause));
            }
            text.push_str(part);
            self.taken += part.len();
            if let Some(end) = end {
                self.after_cr = rest.as_bytes()[end] == b'\r';
                self.taken += 1;
                return Ok(Some(self.finish(text)));
            }
        }
    }

    const fn finish(&mut self, text: String) -> Line {
        self.number += 1;
        Line { number: self.number - 1, text }
    }

    /// Replaces `decoded` with more text. Returns `false` at the end of the input.
    fn decode(&mut self) -> Result<bool, Error> {
        self.decoded.clear();
        self.taken = 0;
        while self.decoded.is_empty() {
            match self.state {
                State::Reading => {}
                State::Ended => return Ok(false),
                State::Invalid => {
                    let name = self.decoder.encoding().name();
                    let cause = format!("the text is not valid {name}; save the file as UTF-8");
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
