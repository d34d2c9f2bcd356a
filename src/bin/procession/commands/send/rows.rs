//! Turns the rows of the input into records.

use std::io::Read;
use std::time::{Duration, SystemTime};

use procession::{GroupKey, Record, Timestamp};
use procession_input::{Error, ErrorKind, Format, Options, Reader, Row};

use crate::output::{names, note, record};

/// [`Rows`], perhaps with further checks.
pub(super) type Records = Box<dyn Iterator<Item = <Rows as Iterator>::Item> + Send>;

/// An iterator over records with their line numbers. Errors name the input, the line and the cause.
pub(super) struct Rows {
    reader: Reader<Box<dyn Read + Send>>,
    name: String,
    /// Without it, the rows are lines of `cat --json`.
    key: Option<String>,
    record_bytes_max: usize,
    /// The log deletes a record whose own timestamp is older.
    age_max: Option<Duration>,
    prints_notes: bool,
}

/// The largest record of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Largest {
    line: u64,
    bytes: usize,
}

impl Rows {
    pub(super) fn new(
        name: &str,
        input: Box<dyn Read + Send>,
        key: Option<&str>,
        options: Options,
    ) -> Result<Self, String> {
        let reader =
            Reader::new(input, key.as_slice(), options).map_err(|e| unreadable(name, &e))?;
        if key.is_none() && matches!(reader.format(), Format::Csv { .. }) {
            return Err(format!(
                "cannot send {name}: expected lines of `cat --json`; for CSV, pass `--key COLUMN`"
            ));
        }
        Ok(Self {
            reader,
            name: name.to_owned(),
            key: key.map(str::to_owned),
            record_bytes_max: usize::MAX,
            age_max: None,
            prints_notes: false,
        })
    }

    /// Reads all rows without sending them.
    pub(super) fn check(self) -> Result<Option<Largest>, String> {
        let mut largest: Option<Largest> = None;
        for row in self {
            let (line, record) = row?;
            if largest.is_none_or(|largest| record.size_bytes() > largest.bytes) {
                largest = Some(Largest { line, bytes: record.size_bytes() });
            }
        }
        Ok(largest)
    }

    /// Applies the log's size limit to the result of [`check`](Self::check) and to the rows to come.
    pub(super) fn limit(mut self, bytes: usize, largest: Option<Largest>) -> Result<Self, String> {
        self.record_bytes_max = bytes;
        largest.map_or(Ok(()), |largest| self.fits(largest.line, largest.bytes))?;
        Ok(self)
    }

    /// Refuses the records that a log with this retention would delete at once.
    pub(super) const fn limit_age(&mut self, retention: Option<Duration>) {
        self.age_max = retention;
    }

    /// From now on, reports input that is skipped or may be misread, although it is no error.
    pub(super) fn print_notes(&mut self) {
        self.prints_notes = true;
        match self.reader.format() {
            Format::Empty => note(&format!("{} is empty", self.name)),
            Format::Csv { header_line: line @ 2.. } => {
                note(&format!("{}: skipping the lines above the header on line {line}", self.name));
            }
            _ => {}
        }
    }

    fn record(&self, row: Row) -> Result<(u64, Record), String> {
        let line = row.line();
        let record = match &self.key {
            Some(field) => key_of(field, row.field(0)).map(|key| Record::new(key, row.into_json())),
            None => record::parse(&row.into_json()),
        };
        let record =
            record.map_err(|cause| format!("cannot send {}: line {line}: {cause}", self.name))?;
        self.check_age(line, &record)?;
        self.fits(line, record.size_bytes()).map(|()| (line, record))
    }

    fn check_age(&self, line: u64, record: &Record) -> Result<(), String> {
        let oldest =
            self.age_max.and_then(|age| SystemTime::now().checked_sub(age)).map(Timestamp::from);
        if record.timestamp().zip(oldest).is_none_or(|(time, oldest)| time >= oldest) {
            return Ok(());
        }
        Err(format!(
            "cannot send {}: line {line}: the record's timestamp is older than the topic's retention, so Kafka would \
             delete it; raise the topic's retention.ms, or remove `timestamp_ms` from the lines",
            self.name
        ))
    }

    fn fits(&self, line: u64, bytes: usize) -> Result<(), String> {
        if bytes <= self.record_bytes_max {
            return Ok(());
        }
        Err(format!(
            "cannot send {}: line {line}: the record has {bytes} bytes, but the log's limit is {}; \
             shorten or remove the line",
            self.name, self.record_bytes_max
        ))
    }
}

impl Iterator for Rows {
    type Item = Result<(u64, Record), String>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.reader.next();
        if self.prints_notes {
            self.reader.take_notes().iter().for_each(|it| note(&format!("{}: {it}", self.name)));
        }
        let row = row?.map_err(|e| unreadable(&self.name, &e));
        Some(row.and_then(|row| self.record(row)))
    }
}

fn key_of(field: &str, text: &str) -> Result<GroupKey, String> {
    if text.is_empty() {
        return Err(format!("the key {field:?} is empty; fill it in, or remove the line"));
    }
    match names::key_format().filter(|_| !text.starts_with(names::HEX)) {
        Some(format) => format.encode(text).map(GroupKey::from).ok_or_else(|| {
            format!("the key {text:?} does not fit the format {format}; correct it")
        }),
        None => names::group(text),
    }
}

fn unreadable(name: &str, error: &Error) -> String {
    let advice = match error.kind() {
        ErrorKind::Encoding => {
            ", or pass its encoding, such as `--encoding windows-1252` or `utf-16le`"
        }
        ErrorKind::AmbiguousHeader => ", or pass its line as `--header-line N`",
        _ => "",
    };
    format!("cannot read {name}: {error}{advice}")
}
