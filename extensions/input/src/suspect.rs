//! Recognises CSV rows that are probably not data.

use crate::notes::Note;

/// The labels of a total row in common spreadsheet languages, in lower case.
const TOTALS: [&str; 18] = [
    "total",
    "totals",
    "subtotal",
    "sub-total",
    "sub total",
    "grand total",
    "sum",
    "summe",
    "gesamt",
    "gesamtsumme",
    "gesamtergebnis",
    "total général",
    "total general",
    "totale",
    "totaal",
    "итого",
    "合計",
    "总计",
];

/// How a comment starts. The marks with a space are common at the start of a value too.
const COMMENT_MARKS: [&str; 7] = ["#", "//", "/*", "<!--", "-- ", "; ", "% "];

/// Whether the line has only the characters with which reports draw lines, such as `----+----` or `--,-`.
pub(crate) fn is_rule(line: &str, separator: u8) -> bool {
    line.bytes().all(|byte| byte == separator || b"-=_+:| \t\"".contains(&byte))
        && ["--", "==", "__"].iter().any(|stroke| line.contains(stroke))
}

/// Whether the line is a footer such as `(1 row)` or `(3 rows affected)`.
pub(crate) fn is_row_count(line: &str) -> bool {
    let words = line.trim().strip_prefix('(').and_then(|it| it.strip_suffix(')')?.split_once(' '));
    words.is_some_and(|(count, noun)| {
        count.parse::<u64>().is_ok() && matches!(noun.trim_end_matches(" affected"), "row" | "rows")
    })
}

/// Why a row with the header's width may be misread. `key` is its first required field.
pub(crate) fn note(values: &[String], key: Option<&str>) -> Option<Note> {
    let mut labels =
        values.iter().map(String::as_str).find(|it| !it.is_empty()).into_iter().chain(key);
    if values.first().is_some_and(|first| COMMENT_MARKS.iter().any(|it| first.starts_with(it))) {
        Some(Note::Comment)
    } else if labels.any(is_total) {
        Some(Note::Total)
    } else if values.iter().flat_map(|it| it.chars()).all(|c| "-–—*.".contains(c)) {
        Some(Note::Placeholders)
    } else {
        None
    }
}

/// Whether each line of a row that spans several has as many separators as a row of `columns` fields.
pub(crate) fn joins_rows(text: &str, separator: u8, columns: usize) -> bool {
    let separators = |line: &str| line.bytes().filter(|byte| *byte == separator).count();
    if columns == 1 {
        return text.starts_with('\n');
    }
    text.split('\n')
        .filter(|line| !line.trim().is_empty())
        .all(|line| separators(line) + 1 >= columns)
}

/// Whether a spreadsheet has probably reformatted a whole number, as in `17.0` or `1.23457E+11`.
pub(crate) fn is_reformatted(value: &str) -> bool {
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    value.split_once(['.', ',']).is_some_and(|(whole, rest)| {
        let exponent = || rest.split_once("E+").or_else(|| rest.split_once("e+"));
        digits(whole)
            && (matches!(rest, "0" | "00")
                || exponent().is_some_and(|(a, b)| digits(a) && digits(b)))
    })
}

/// Also `Total:` and `Total (3 rows)`.
fn is_total(label: &str) -> bool {
    let label = label.split([':', '(']).next().unwrap_or(label).trim();
    label.len() <= 16 && TOTALS.contains(&&*label.to_lowercase())
}
