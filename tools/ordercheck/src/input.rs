//! A history line by line, with a bar on a terminal while there is much to read.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::Path;

use indicatif::{ProgressBar, ProgressStyle};
use procession_ordercheck::Malformed;

/// A file shorter than this is read before a bar would be seen.
const LONG_BYTES: u64 = 32 << 20;

/// Hands every line to a reader, with its number, without its newline.
pub(crate) fn each_line(
    file: &Path,
    mut read: impl FnMut(u64, &str) -> Result<(), String>,
) -> Result<(), String> {
    let (mut input, bar) = open(file).map_err(|error| error.to_string())?;
    let mut bytes = Vec::new();
    let mut line = 0;
    while input.read_until(b'\n', &mut bytes).map_err(|error| error.to_string())? > 0 {
        line += 1;
        if bytes.last() == Some(&b'\n') {
            bytes.pop();
        }
        let text = str::from_utf8(&bytes).map_err(|error| {
            let column = Some(error.valid_up_to() + 1);
            Malformed { line, column, why: "not utf-8".into() }.to_string()
        })?;
        read(line, text)?;
        bytes.clear();
    }
    bar.finish_and_clear();
    Ok(())
}

fn open(file: &Path) -> io::Result<(Box<dyn BufRead>, ProgressBar)> {
    let (input, length): (Box<dyn Read>, _) = if file == Path::new("-") {
        (Box::new(io::stdin().lock()), None)
    } else {
        let file = File::open(file)?;
        let length = file.metadata()?.len();
        (Box::new(file), Some(length))
    };
    let bar = if io::stderr().is_terminal() { bar(length) } else { ProgressBar::hidden() };
    // The bar moves once a buffer, not once a line.
    Ok((Box::new(BufReader::with_capacity(1 << 18, bar.wrap_read(input))), bar))
}

fn bar(length: Option<u64>) -> ProgressBar {
    let (bar, shape) = match length {
        Some(length) if length < LONG_BYTES => return ProgressBar::hidden(),
        Some(length) => (
            ProgressBar::new(length),
            "{wide_bar} {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left",
        ),
        None => (ProgressBar::new_spinner(), "{spinner} {bytes}, {bytes_per_sec}, {elapsed}"),
    };
    bar.with_style(
        ProgressStyle::with_template(shape).unwrap_or_else(|_| ProgressStyle::default_bar()),
    )
}
