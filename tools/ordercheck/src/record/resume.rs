//! Reads a history that is to go on.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write};

use super::known::Known;
use crate::parse::parse;

/// How a history stands: its last ticket, if it has a line, and what is known of it.
#[derive(Debug, Default)]
pub(super) struct Resumed {
    pub(super) ticket: Option<i64>,
    pub(super) known: Known,
}

/// Reads all of it, and cuts what a killed process left of its last line.
///
/// A last line that is whole but for its newline stays.
pub(super) fn resume(file: &mut File) -> io::Result<Resumed> {
    let mut resumed = Resumed::default();
    let mut input = BufReader::with_capacity(1 << 16, &*file);
    let mut bytes = Vec::new();
    let (mut line, mut kept, mut open) = (0, 0_u64, false);
    while input.read_until(b'\n', &mut bytes)? > 0 {
        line += 1;
        open = bytes.last() != Some(&b'\n');
        if !open {
            bytes.pop();
        }
        let event = str::from_utf8(&bytes)
            .map_err(|_| format!("line {}: not utf-8", line))
            .and_then(|text| parse(line, text).map_err(|error| error.to_string()));
        match event {
            Ok((ticket, event)) => {
                resumed.ticket = Some(ticket);
                resumed.known.note(ticket, &event);
                kept += bytes.len() as u64 + u64::from(!open);
            }
            Err(_) if open => {
                open = false;
                break;
            }
            Err(why) => return Err(io::Error::new(io::ErrorKind::InvalidData, why)),
        }
        bytes.clear();
    }
    file.set_len(kept)?;
    file.seek(SeekFrom::Start(kept))?;
    if open {
        file.write_all(b"\n")?;
    }
    Ok(resumed)
}
