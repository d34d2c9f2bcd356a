//! Converts a CloudEvent in structured mode to the record that binary mode would have made of it.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use procession::{Failure, Record};
use serde_json::Value;
use serde_json::value::RawValue;

const CONTENT_TYPE: &str = "content-type";
const MEDIA_TYPE: &[u8] = b"application/cloudevents+json";

/// Whether its content type says that the record is such an event.
pub(super) fn is_declared(record: &Record) -> bool {
    record.headers().iter().any(|(name, value)| {
        name.eq_ignore_ascii_case(CONTENT_TYPE)
            && value.is_some_and(|it| it.trim_ascii().to_ascii_lowercase().starts_with(MEDIA_TYPE))
    })
}

/// `None` for any other record. An event is also recognised by its attributes, because few producers declare it.
pub(super) fn unwrap(record: &Record, is_compressed: bool) -> Result<Option<Record>, Failure> {
    match convert(record) {
        None if is_declared(record) && !is_compressed && record.payload().is_some() => {
            Err(Failure::permanent(
                "cannot send the record: it is declared as a CloudEvent, but is not a valid one with `specversion`, `id`, \
             `source` and `type`",
            ))
        }
        converted => Ok(converted),
    }
}

fn convert(record: &Record) -> Option<Record> {
    let mut fields: BTreeMap<String, &RawValue> = serde_json::from_slice(record.payload()?).ok()?;
    fields.retain(|_, value| value.get() != "null");
    if !["specversion", "id", "source", "type"].iter().all(|name| fields.contains_key(*name)) {
        return None;
    }
    let declared = fields.remove("datacontenttype").map(text);
    let (body, content_type) = match (fields.remove("data_base64"), fields.remove("data")) {
        (Some(data), _) => (STANDARD.decode(text(data)).ok()?, declared),
        (None, Some(data)) if declared.as_deref().is_none_or(is_json) => {
            (data.get().into(), declared.or_else(|| Some("application/json".to_owned())))
        }
        (None, data) => (data.map(text).unwrap_or_default().into(), declared),
    };
    let mut binary = Record::new("", body);
    for (name, value) in
        record.headers().iter().filter(|(name, _)| !name.eq_ignore_ascii_case(CONTENT_TYPE))
    {
        binary = binary.with_header(name, value.unwrap_or_default());
    }
    for (name, value) in fields {
        binary = binary.with_header(&format!("ce_{name}"), text(value));
    }
    Some(match content_type {
        Some(value) => binary.with_header(CONTENT_TYPE, value),
        None => binary,
    })
}

pub(super) fn is_json(content_type: &str) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    media_type.ends_with("/json") || media_type.ends_with("+json")
}

fn text(value: &RawValue) -> String {
    match serde_json::from_str(value.get()) {
        Ok(Value::String(text)) => text,
        _ => value.get().to_owned(),
    }
}
