//! The events of the CSV file.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use procession_input::{Format, Options, Reader};

use crate::BoxError;

/// The file, up to its first bad line.
#[derive(Debug)]
pub(crate) struct Data {
    pub(crate) rows: Vec<Row>,
    /// Row numbers of each case, in file order.
    pub(crate) cases: HashMap<String, Vec<usize>>,
    /// What is wrong with the line after the last row, if anything is.
    pub(crate) problem: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) case: String,
    pub(crate) resource: String,
    pub(crate) activity: String,
    pub(crate) timestamp: String,
}

impl Row {
    /// `activity,timestamp`, quoted where CSV needs it: the payload of the record.
    pub(crate) fn event(&self) -> String {
        line([&*self.activity, &*self.timestamp])
    }
}

impl Data {
    /// The case and place of every event, by the line that its effect writes.
    pub(crate) fn effects(&self) -> HashMap<String, (&str, usize)> {
        let of_case = self.cases.iter().flat_map(|(case, rows)| {
            rows.iter().enumerate().map(move |(index, row)| {
                let Row { activity, timestamp, .. } = &self.rows[*row];
                let fields = [case, &*index.to_string(), activity, timestamp];
                (line(fields), (case.as_str(), index))
            })
        });
        of_case.collect()
    }
}

/// The file that the project ships: from its root, or from wherever cargo runs it.
pub(crate) fn shipped() -> PathBuf {
    let path = PathBuf::from("examples/data/permits.csv");
    match std::env::var_os("CARGO_MANIFEST_DIR") {
        Some(package) if !path.exists() => Path::new(&package).join("../..").join(path),
        _ => path,
    }
}

/// Reads the whole file; a bad line ends it, with the line's number in `problem`.
pub(crate) fn read(path: &Path, key: &str) -> Result<Data, BoxError> {
    let name = path.display();
    let file = File::open(path).map_err(|error| format!("cannot read {name}: {error}"))?;
    let mut reader =
        Reader::new(file, &[key, "activity", "resource", "timestamp"], Options::default())
            .map_err(|error| format!("cannot read {name}: {error}"))?;
    if reader.format() == Format::Empty {
        return Err(
            format!("cannot read {name}: line 1: the file is empty; expected a header").into()
        );
    }
    let mut data = Data { rows: Vec::new(), cases: HashMap::new(), problem: None };
    for record in reader.by_ref() {
        let record = match record {
            Ok(record) => record,
            Err(error) => {
                data.problem = Some(format!("cannot read {name}: {error}"));
                break;
            }
        };
        let [case, activity, resource, timestamp] =
            [0, 1, 2, 3].map(|at| record.field(at).to_owned());
        let row = Row { case, resource, activity, timestamp };
        data.cases.entry(row.case.clone()).or_default().push(data.rows.len());
        data.rows.push(row);
    }
    reader.take_notes().iter().for_each(|note| eprintln!("{name}: {note}"));
    Ok(data)
}

/// Fields as one line of CSV, without the line's end.
pub(crate) fn line<'a>(fields: impl IntoIterator<Item = &'a str>) -> String {
    let mut writer = csv::Writer::from_writer(Vec::new());
    writer.write_record(fields.into_iter().map(str::as_bytes)).expect("writing to memory");
    let bytes = writer.into_inner().expect("flushing to memory");
    String::from_utf8(bytes).expect("made of strings").trim_end_matches('\n').to_owned()
}
