//! Reads small text files as editors and shells save them.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Accepts UTF-8, and UTF-16 with a byte order mark, which Windows PowerShell writes. The error is only the cause.
pub(crate) fn read(path: &Path, bytes_max: u64) -> Result<String, String> {
    read_or(path, bytes_max, |_| None)
}

/// Like [`read`], but tries `decode` on a file in another encoding.
pub(crate) fn read_or(
    path: &Path,
    bytes_max: u64,
    decode: fn(&[u8]) -> Option<String>,
) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(bytes_max + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? as u64 > bytes_max {
        return Err(format!("it is longer than {bytes_max} bytes"));
    }
    let text = match &bytes[..] {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8(bytes).map_or_else(|it| decode(it.as_bytes()), Some),
    };
    let text =
        text.filter(|it| !it.contains('\0')).ok_or("it is not UTF-8; save it in that encoding")?;
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, []) = bytes.as_chunks() else { return None };
    char::decode_utf16(pairs.iter().copied().map(unit)).map(Result::ok).collect()
}
