//! Recognises other file formats by their first bytes.

use std::io::{self, Read};

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};

/// How far the first line is searched for a sign of UTF-16.
const START_BYTES_MAX: usize = 512;

/// `?` stands for any byte that does not occur in ASCII text.
const UNREADABLE: [(&[u8], &str); 17] = [
    (b"PK\x03\x04", "a spreadsheet or ZIP file; save or extract it as CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel file; save it as CSV"),
    (b"\x1f\x8b", "compressed with gzip; decompress it first"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd; decompress it first"),
    (b"\xfd7zX", "compressed with xz; decompress it first"),
    (b"\x04\x22\x4d\x18", "compressed with LZ4; decompress it first"),
    (b"\xff\x06\0\0", "compressed with Snappy; decompress it first"),
    (b"7z\xbc\xaf", "a 7-Zip archive; extract it first"),
    (b"Rar!\x1a", "a RAR archive; extract it first"),
    (b"PAR1?", "a Parquet file; export it as CSV or JSON Lines"),
    (b"Obj\x01", "an Avro file; export it as JSON Lines"),
    (b"ORC\n?", "an ORC file; export it as CSV or JSON Lines"),
    (b"ARROW1\0", "an Arrow or Feather file; export it as CSV or JSON Lines"),
    (b"SQLite format 3", "an SQLite database; export the table as CSV"),
    (b"%PDF", "a PDF file; export the table as CSV"),
    (b"\xff\xfe\0\0", "in UTF-32; save it as UTF-8"),
    (b"\0\0\xfe\xff", "in UTF-32; save it as UTF-8"),
];

/// Reads four bytes, and more only while they may begin a known format or UTF-16, so that a short line on a pipe does not wait.
pub(crate) fn read_start(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    input.take(4).read_to_end(&mut start)?;
    while UNREADABLE.iter().any(|(magic, _)| magic.len() > start.len() && agree(magic, &start))
        && input.take(1).read_to_end(&mut start)? > 0
    {}
    // In UTF-16LE, a zero byte follows the newline. Do not wait for that byte if the line looks like plain text.
    let is_line = |start: &[u8]| {
        let is_plain = str::from_utf8(start).is_ok() && start.iter().all(|it| *it >= b'\t');
        let ends = start.iter().filter(|it| b"\r\n".contains(it)).count();
        ends > usize::from(!is_plain)
    };
    while start.len() < START_BYTES_MAX
        && !is_line(&start)
        && utf16(&start).is_none()
        && input.take(1).read_to_end(&mut start)? > 0
    {}
    Ok(start)
}

/// Recognises UTF-16 without a byte order mark: by two Latin letters, or else by the first separator or line end.
pub(crate) fn utf16(start: &[u8]) -> Option<&'static Encoding> {
    let is_separator = |byte: &u8| b",;\t|\r\n".contains(byte);
    match start {
        [1..=255, 0, 1..=255, 0, ..] => return Some(UTF_16LE),
        [0, 1..=255, 0, 1..=255, ..] => return Some(UTF_16BE),
        _ => {}
    }
    start.as_chunks().0.iter().take_while(|it| **it != [0, 0]).find_map(|unit| match unit {
        [byte, 0] if is_separator(byte) => Some(UTF_16LE),
        [0, byte] if is_separator(byte) => Some(UTF_16BE),
        _ => None,
    })
}

/// What the input is and what to do, if it is not text that can be read.
pub(crate) fn unreadable(start: &[u8]) -> Option<&'static str> {
    if let [b'B', b'Z', b'h', b'1'..=b'9', ..] = start {
        return Some("compressed with bzip2; decompress it first");
    }
    let known =
        UNREADABLE.iter().find(|(magic, _)| magic.len() <= start.len() && agree(magic, start));
    known.map(|(_, what)| *what)
}

fn agree(magic: &[u8], start: &[u8]) -> bool {
    let is_text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    magic
        .iter()
        .zip(start)
        .all(|(wanted, byte)| if *wanted == b'?' { !is_text(byte) } else { wanted == byte })
}
