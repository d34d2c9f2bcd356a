//! Formats a record as a line of `cat` and `consume`, and reads such a line of JSON.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use procession::{Headers, Partition, Record, Stored, Timestamp};
use serde::{Deserialize, Serialize};

use super::{json, names};

/// Field names are stable. A key or payload must be present to be `null`.
#[derive(Debug, Serialize, Deserialize)]
struct Line<'a> {
    #[serde(deserialize_with = "Option::deserialize")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exact_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    log_name: Option<&'a str>,
    #[serde(skip_deserializing)]
    partition: u32,
    #[serde(skip_deserializing)]
    offset: u64,
    timestamp_ms: Option<i64>,
    headers: Vec<(Cow<'a, str>, Option<String>)>,
    /// `null` is a tombstone.
    #[serde(deserialize_with = "Option::deserialize")]
    payload: Option<Cow<'a, str>>,
    payload_encoding: Encoding,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Encoding {
    #[serde(rename = "utf-8")]
    Utf8,
    #[serde(rename = "base64")]
    Base64,
}

/// The record that [`line()`] has printed as JSON.
pub(crate) fn parse(json: &str) -> Result<Record, String> {
    let line: Line = serde_json::from_str(json).map_err(|e| {
        let cause = e.to_string().replace(" at line 1 column ", " at column ");
        format!("expected a line of `cat --json`, or pass `--key FIELD`: {cause}")
    })?;
    let key = line.exact_key.or(line.key).map(|name| names::group(&name)).transpose()?;
    let payload = line.payload.map(|text| match line.payload_encoding {
        Encoding::Utf8 => Ok(text.into_owned().into_bytes()),
        Encoding::Base64 => {
            STANDARD.decode(&*text).map_err(|e| format!("the payload is not base64: {e}"))
        }
    });
    let mut headers = Headers::EMPTY;
    for (name, value) in &line.headers {
        u16::try_from(name.len()).map_err(|_| "a header's name has over 65,535 bytes")?;
        let value = value.as_deref().map(names::group).transpose()?;
        headers = headers.with(name, value.as_ref().map(AsRef::as_ref));
    }
    let time = line.timestamp_ms.map(Timestamp::from_millis);
    Ok(Record::from_parts(key, payload.transpose()?.map(Into::into), headers, time))
}

/// JSON, or the position, key and payload separated by tabs. Both are safe to print on a terminal.
/// Pass the name of the log if there are several.
pub(crate) fn line(
    log_name: Option<&str>,
    partition: Partition,
    stored: &Stored,
    json: bool,
) -> String {
    let (payload, is_base64) = match stored.record.payload() {
        None => (None, false),
        Some(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => (Some(Cow::Borrowed(text)), false),
            Err(_) => (Some(Cow::Owned(STANDARD.encode(bytes))), true),
        },
    };
    if !json {
        let payload =
            payload.map_or_else(|| "(tombstone)".to_owned(), |text| names::escaped(&text));
        let (key, mark) = (names::of_group(stored.key()), if is_base64 { "(base64) " } else { "" });
        let log = log_name.map(|name| format!("{name}:")).unwrap_or_default();
        return format!("{log}{partition}:{}\t{key}\t{mark}{payload}\n", stored.offset);
    }
    json::line(&Line {
        key: stored.key().map(names::json_key),
        exact_key: stored.key().and_then(names::json_exact_key),
        log_name,
        partition: partition.get(),
        offset: stored.offset.get(),
        timestamp_ms: stored.record.timestamp().map(Timestamp::as_millis),
        headers: stored
            .headers()
            .iter()
            .map(|(name, value)| (name.into(), value.map(names::text)))
            .collect(),
        payload,
        payload_encoding: if is_base64 { Encoding::Base64 } else { Encoding::Utf8 },
    })
}
