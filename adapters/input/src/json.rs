//! Reads a line of JSON Lines.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::error::{Error, ErrorKind, excerpt};
use crate::lines::Line;
use crate::names;
use crate::row::{Content, Row};

/// Values stay as text, so that numbers keep all their digits.
type Object<'a> = BTreeMap<String, &'a RawValue>;

pub(crate) fn row(line: &Line, required: &[String]) -> Result<Row, Error> {
    let object: Object = serde_json::from_str(&line.text).map_err(|e| {
        // serde_json sees one line, so its line number is always 1.
        let cause = e.to_string().replace(" at line 1 column ", " at column ");
        let cause = format!("invalid JSON: {cause}; write one object per line, as `jq -c .` does");
        Error::malformed(line.number, cause)
    })?;
    let fields = required.iter().map(|name| field(&object, name, line.number));
    let content = Content::Json(line.text.trim().to_owned());
    Ok(Row::new(line.number, fields.collect::<Result<_, _>>()?, content))
}

fn field(object: &Object, name: &str, line: u64) -> Result<String, Error> {
    let found = names::position(object.keys(), name).and_then(|at| object.values().nth(at));
    let Some(value) = found.map(|value| value.get()) else {
        let names: Vec<_> = object.keys().map(String::as_str).collect();
        let cause = format!("no field {name:?} in {}", excerpt(&names.join(",")));
        return Err(Error::new(ErrorKind::MissingField, line, cause));
    };
    let what = match value.as_bytes().first() {
        Some(b'"') => match serde_json::from_str(value) {
            Ok(text) => return Ok(text),
            Err(_) => "not valid Unicode",
        },
        Some(b'n') => "null",
        Some(b'[') => "an array",
        Some(b'{') => "an object",
        _ => return Ok(value.to_owned()),
    };
    Err(Error::malformed(line, format!("field {name:?} is {what}; use a string or a number")))
}

/// Whether the first line opens a JSON array, unlike a header such as `[id],[name]`.
pub(crate) fn opens_array(text: &str) -> bool {
    let rest = text.trim().strip_prefix('[').map(str::trim_start);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['{', ']']))
}
