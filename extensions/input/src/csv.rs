//! Finds the header of a CSV file, and reads the rows below it.

use std::collections::HashSet;
use std::io::Read;
use std::sync::Arc;

use crate::error::{Error, ErrorKind, excerpt};
use crate::lines::{Line, Lines};
use crate::names;
use crate::notes::Note;
use crate::row::{Content, Row};
use crate::split::Splitter;
use crate::suspect;

/// In ascending order of preference, for a header that several of them split equally well.
const SEPARATORS: [u8; 4] = *b"|\t;,";
/// How many lines that are not blank are searched for the header.
const HEADER_LINES_MAX: usize = 100;
/// How many rows below the header may show that it was a title.
const TITLE_ROWS_MAX: usize = 10;

/// A header, and the state for reading its rows.
pub(crate) struct Table {
    splitter: Splitter,
    header_line: u64,
    /// The header has white space around a name, so the rows are padded too.
    is_padded: bool,
    /// Without unnamed columns at the end.
    names: Arc<[String]>,
    /// The positions of the required fields.
    required: Vec<usize>,
    /// The header's number of fields, with unnamed columns at the end.
    header_width: usize,
    /// The first row's number of fields.
    row_width: Option<usize>,
    /// The rows so far, or `None` if the caller has chosen the header.
    rows_since_guess: Option<usize>,
}

impl Table {
    /// Reads up to and including the header, starting with the line `first`.
    pub(crate) fn find(
        first: Line,
        lines: &mut Lines<impl Read>,
        required: &[String],
    ) -> Result<Self, Error> {
        let mut best = Candidate::of(first, required);
        for _ in 1..HEADER_LINES_MAX {
            if best.missing.is_empty() {
                break;
            }
            let Some(line) = lines.next_filled()? else { break };
            let candidate = Candidate::of(line, required);
            if candidate.missing.len() < best.missing.len()
                || candidate.missing.len() == best.missing.len()
                    && best.width < 2
                    && candidate.width > 1
            {
                best = candidate;
            }
        }
        match best.missing.first() {
            None => Self::new(&best, lines, required),
            Some(name) => Err(no_column(name, &best.line)),
        }
    }

    /// Reads up to and including the header on line `number`, starting with the line `first`.
    pub(crate) fn at(
        number: u64,
        first: Line,
        lines: &mut Lines<impl Read>,
        required: &[String],
    ) -> Result<Self, Error> {
        let mut line = Some(first);
        while line.as_ref().is_some_and(|line| line.number < number) {
            line = lines.next_filled()?;
        }
        let Some(line) = line.filter(|line| line.number == number) else {
            let cause = "expected the header, but the line is blank or missing";
            return Err(Error::new(ErrorKind::MissingField, number, cause));
        };
        let table = Self::new(&Candidate::of(line, required), lines, required)?;
        Ok(Self { rows_since_guess: None, ..table })
    }

    fn new(
        header: &Candidate,
        lines: &mut Lines<impl Read>,
        required: &[String],
    ) -> Result<Self, Error> {
        let (mut splitter, line) = (Splitter::new(header.separator), &header.line);
        let fields = splitter.split(line, || lines.continuation())?;
        let mut names: Vec<_> = fields.iter().map(|name| name.trim().to_owned()).collect();
        names.truncate(filled_width(&names));
        let position = |name: &String| {
            names::position(names.iter(), name).ok_or_else(|| no_column(name, line))
        };
        let positions = required.iter().map(position).collect::<Result<Vec<_>, _>>()?;
        if let Some((name, at)) = required.first().zip(positions.first())
            && names[*at] != *name
            && name.to_lowercase() == *name
            && !names.iter().any(|name| name.contains(char::is_lowercase))
        {
            names = names.iter().map(|name| name.to_lowercase()).collect();
        }
        let mut seen = HashSet::new();
        let mut columns = names.iter().zip(1..).map(|(name, number)| names::column(name, number));
        if let Some(name) = columns.find(|name| !seen.insert(name.clone())) {
            let cause = format!("two columns are named {}; rename one", excerpt(&name));
            return Err(Error::malformed(line.number, cause));
        }
        Ok(Self {
            is_padded: splitter.was_padded(),
            splitter,
            header_line: line.number,
            names: names.into(),
            required: positions,
            header_width: fields.len(),
            row_width: None,
            rows_since_guess: Some(0),
        })
    }

    pub(crate) const fn header_line(&self) -> u64 {
        self.header_line
    }

    pub(crate) fn next_row(
        &mut self,
        lines: &mut Lines<impl Read>,
        required: &[String],
    ) -> Result<Option<Row>, Error> {
        while let Some(mut line) = lines.next_filled()? {
            // A header with one column may have been a title that equals the required name.
            if self.names.len() == 1 && self.rows_since_guess == Some(0) {
                let candidate = Candidate::of(line, required);
                if candidate.missing.is_empty() && candidate.width > 1 {
                    *self = Self::new(&candidate, lines, required)?;
                    continue;
                }
                line = candidate.line;
            }
            let (separator, mut spans_lines) = (self.splitter.separator(), false);
            if suspect::is_rule(&line.text, separator) && line.text.matches('"').count() % 2 == 0 {
                lines.notes.add(Note::Rule, line.number, &line.text);
                continue;
            }
            if suspect::is_row_count(&line.text) {
                let cause = format!(
                    "{} ends a table that a database client has drawn, which is not CSV; export it as `psql --csv` does",
                    excerpt(&line.text)
                );
                return Err(Error::malformed(line.number, cause));
            }
            let mut values = self.splitter.split(&line, || {
                spans_lines = true;
                lines.continuation()
            })?;
            if filled_width(&values) == 0 || self.is_header(&values) {
                continue;
            }
            let as_header = self.check_other_header(&values, &line)?;
            self.check_width(&values, &line)?;
            self.rows_since_guess = self.rows_since_guess.map(|rows| rows.saturating_add(1));
            values.truncate(self.names.len());
            let fields: Vec<_> = self.required.iter().map(|at| values[*at].clone()).collect();
            let key = fields.first().map(String::as_str);
            if let Some(note) = as_header.or_else(|| suspect::note(&values, key)) {
                lines.notes.add(note, line.number, &line.text);
            }
            if let Some(key) = key.filter(|key| suspect::is_reformatted(key)) {
                lines.notes.add(Note::Number, line.number, key);
            }
            if let Some(text) = spans_lines.then(|| values.join(&char::from(separator).to_string()))
                && suspect::joins_rows(&text, separator, values.len())
            {
                lines.notes.add(Note::JoinedRows, line.number, &text);
            }
            if !self.is_padded {
                self.splitter.untrim(&mut values);
            }
            let content = Content::Csv { names: Arc::clone(&self.names), values };
            return Ok(Some(Row::new(line.number, fields, content)));
        }
        Ok(None)
    }

    /// With one column, a row that equals the header is more likely to be data.
    fn is_header(&self, values: &[String]) -> bool {
        self.names.len() > 1
            && filled_width(values) == self.names.len()
            && self.names.iter().zip(values).all(|(name, value)| names::spells(value, name))
    }

    fn has_numeric_names(&self) -> bool {
        self.names.iter().any(|name| name.parse::<f64>().is_ok())
    }

    /// Refuses a row that is another header, or that may be the real one. Returns a note if it only resembles one.
    fn check_other_header(&self, values: &[String], line: &Line) -> Result<Option<Note>, Error> {
        let is_name = |value: &String, at: &usize| names::spells(value, &self.names[*at]);
        let is_present = |at: &usize| values.iter().any(|value| is_name(value, at));
        if self.required.is_empty() || !self.required.iter().all(is_present) {
            return Ok(None);
        }
        let lower_case = |texts: &[String]| -> HashSet<_> {
            texts.iter().filter(|it| !it.is_empty()).map(|it| it.trim().to_lowercase()).collect()
        };
        let shared = lower_case(values).intersection(&lower_case(&self.names)).count();
        let (found, header) = (excerpt(&line.text), self.header_line);
        if shared > 1 && shared * 2 > filled_width(values) {
            let cause = format!(
                "{found} is another header, whose columns differ from those on line {header}; split the file here"
            );
            return Err(Error::malformed(line.number, cause));
        }
        let has_moved =
            self.required.iter().any(|at| !values.get(*at).is_some_and(|it| is_name(it, at)));
        if values.iter().any(|value| value.parse::<f64>().is_ok()) {
            return Ok((has_moved && self.has_numeric_names()).then_some(Note::Header));
        }
        // A title such as `Sorted by,id` names the key after a label. In `user,role`, a later `bob,user` is data.
        let rows_max = match has_moved {
            true if self.required.contains(&0) => 0,
            true => TITLE_ROWS_MAX,
            false => 1,
        };
        if self.names.len() > 1 && self.rows_since_guess.is_some_and(|rows| rows < rows_max) {
            let cause = format!(
                "both {found} and line {header} could be the header; remove the lines above the header"
            );
            return Err(Error::new(ErrorKind::AmbiguousHeader, line.number, cause));
        }
        Ok(Some(Note::Header))
    }

    /// Empty fields beyond the header are accepted only if the first row has them too. In a single
    /// row, they are the sign of a separator inside an unquoted value.
    fn check_width(&mut self, values: &[String], line: &Line) -> Result<(), Error> {
        let (found, columns) = (values.len(), self.names.len());
        let widths = [columns, self.header_width, *self.row_width.get_or_insert(found)];
        let advice = if found < columns {
            "add the missing fields, or remove the line"
        } else if filled_width(values) > columns || !widths.contains(&found) {
            "quote values that contain the separator, and name every column"
        } else {
            return Ok(());
        };
        let cause = format!(
            "{found} field{} in {}, but the header on line {} has {columns}; {advice}",
            if found == 1 { "" } else { "s" },
            excerpt(&line.text),
            self.header_line
        );
        Err(Error::malformed(line.number, cause))
    }
}

/// A line that may be the header, with the separator that splits it best.
struct Candidate<'a> {
    line: Line,
    separator: u8,
    /// The number of fields that are not empty.
    width: usize,
    missing: Vec<&'a String>,
}

impl<'a> Candidate<'a> {
    fn of(line: Line, required: &'a [String]) -> Self {
        let mut best = Self { line, separator: b',', width: 0, missing: required.iter().collect() };
        for separator in SEPARATORS {
            // Close an open quote instead of reading on, because the line may be a title.
            let mut quote = Some(("\n", "\"".to_owned()));
            let fields = Splitter::new(separator).split(&best.line, || Ok(quote.take()));
            let names: Vec<_> =
                fields.iter().flatten().map(|name| name.trim().to_owned()).collect();
            let is_missing = |name: &&String| names::position(names.iter(), name).is_none();
            let missing: Vec<_> = required.iter().filter(is_missing).collect();
            let width = names.iter().filter(|name| !name.is_empty()).count();
            if (missing.len(), best.width) <= (best.missing.len(), width) {
                best = Self { line: best.line, separator, width, missing };
            }
        }
        best
    }
}

/// The number of fields up to the last one that is not empty.
fn filled_width(fields: &[String]) -> usize {
    fields.iter().rposition(|field| !field.is_empty()).map_or(0, |last| last + 1)
}

fn no_column(name: &str, header: &Line) -> Error {
    let cause = format!(
        "no column {name:?} in {}; expected a header that is separated by commas, semicolons, tabs \
         or |, or JSON Lines with nothing above the first object",
        excerpt(&header.text)
    );
    Error::new(ErrorKind::MissingField, header.number, cause)
}
