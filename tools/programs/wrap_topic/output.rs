//! The output file: one line per effect, whole or not at all.

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;

use crate::BoxError;

/// Appends lines. They survive a process crash but not a power cut. For that, call `sync_data`
/// before the handler returns, preferably once for many records.
#[derive(Debug)]
pub(crate) struct Output {
    file: File,
    /// Length of the whole lines.
    whole: u64,
    /// A write has failed half way.
    torn: bool,
}

impl Output {
    /// Opens or makes the file; a last line that a crash tore is cut off. Its record has no committed
    /// progress, so it comes again.
    pub(crate) fn open(path: &Path) -> Result<Self, BoxError> {
        let failed = |error: &dyn std::fmt::Display| {
            format!("cannot open the output {}: {error}", path.display())
        };
        // Not for appending, because Windows cannot truncate a file through such a handle.
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path);
        let file = file.map_err(|error| failed(&error))?;
        // Two processes would cut each other's lines. The lock ends with the process.
        file.try_lock()
            .map_err(|error| failed(&format!("{error}; each process needs its own --out")))?;
        let whole = length_of_whole_lines(&file).map_err(|error| failed(&error))?;
        Ok(Self { file, whole, torn: true })
    }

    pub(crate) fn append(&mut self, line: &[u8]) -> io::Result<()> {
        if self.torn {
            self.file.set_len(self.whole)?;
            self.file.seek(SeekFrom::Start(self.whole))?;
        }
        self.torn = true;
        self.file.write_all(line)?;
        self.torn = false;
        self.whole += line.len() as u64;
        Ok(())
    }
}

/// Up to the last line end that is not inside quotes.
fn length_of_whole_lines(file: &File) -> io::Result<u64> {
    let (mut whole, mut read, mut quoted) = (0, 0, false);
    for byte in BufReader::with_capacity(1 << 20, file).bytes() {
        read += 1;
        match byte? {
            b'"' => quoted = !quoted,
            b'\n' if !quoted => whole = read,
            _ => {}
        }
    }
    Ok(whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_a_crash_tore_is_cut_off_wherever_it_was_torn() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out.csv");
        let (first, second) = (b"a,0,0,\"x\ny\"\n", b"b,0,1,\"say \"\"no\"\"\nand go\"\n");
        for torn in 0..second.len() {
            std::fs::write(&path, [&first[..], &second[..torn]].concat()).unwrap();
            Output::open(&path).unwrap().append(second).unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), [&first[..], second].concat(), "{torn}");
        }
    }

    #[test]
    fn a_second_process_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out.csv");
        let first = Output::open(&path).unwrap();
        assert!(Output::open(&path).is_err());
        drop(first);
        Output::open(&path).unwrap();
    }
}
