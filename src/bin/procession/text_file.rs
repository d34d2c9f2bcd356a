//! Reads small text files as editors and shells save them.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use encoding_rs::UTF_8;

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
    let text = match UTF_8.decode(&bytes) {
        (text, _, false) => Some(text.into_owned()),
        (_, encoding, true) if encoding == UTF_8 => decode(&bytes),
        _ => None,
    };
    let text =
        text.filter(|it| !it.contains('\0')).ok_or("it is not UTF-8; save it in that encoding")?;
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}
