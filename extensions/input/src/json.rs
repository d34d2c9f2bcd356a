//! Reads a line of JSON Lines.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::error::{Error, ErrorKind, excerpt};
use crate::lines::Line;
use crate::names;
use crate::notes::{Note, Notes};
use crate::row::{Content, Row};

/// Values stay as text, so that numbers keep all their digits.
type Object<'a> = BTreeMap<String, &'a RawValue>;

pub(crate) fn row(line: &Line, required: &[String], notes: &mut Notes) -> Result<Row, Error> {
    let object: Object = serde_json::from_str(&line.text).map_err(|e| {
        // serde_json sees one line, so its line number is always 1.
        let cause = e.to_string().replace(" at line 1 column ", " at column ");
        let cause = format!("invalid JSON: {cause}; write one object per line, as `jq -c .` does");
        Error::malformed(line.number, cause)
    })?;
    let fields = required.iter().map(|name| field(&object, name, line.number, notes));
    let content = Content::Json(line.text.trim().to_owned());
    Ok(Row::new(line.number, fields.collect::<Result<_, _>>()?, content))
}

fn field(object: &Object, name: &str, line: u64, notes: &mut Notes) -> Result<String, Error> {
    let Some(value) = find(object, name) else {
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
        Some(b't' | b'f') => return Ok(value.to_owned()),
        _ => {
            if value.contains(['.', 'e', 'E']) || value == "-0" {
                notes.add(Note::Number, line, value);
            }
            return Ok(value.to_owned());
        }
    };
    Err(Error::malformed(line, format!("field {name:?} is {what}; use a string or a number")))
}

/// The text of the field `path`. If there is none of that name, its dots separate the names of nested fields.
fn find<'a>(object: &Object<'a>, path: &str) -> Option<&'a str> {
    let get = |name: &str| {
        let value: &'a RawValue = object.values().nth(names::position(object.keys(), name)?)?;
        Some(value.get())
    };
    get(path).or_else(|| {
        path.match_indices('.').find_map(|(dot, _)| {
            let inner: Object<'a> = serde_json::from_str(get(&path[..dot])?).ok()?;
            find(&inner, &path[dot + 1..])
        })
    })
}

/// Whether the first line opens a JSON array, unlike a header such as `[id],[name]`.
pub(crate) fn opens_array(text: &str) -> bool {
    let rest = text.trim().strip_prefix('[').map(str::trim_start);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['{', ']']))
}
