//! Formats a record as a line of `cat` and `consume`.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use procession::{Partition, Stored, Timestamp};
use serde::Serialize;

use super::{json, names};

/// Field names are stable.
#[derive(Debug, Serialize)]
struct Line<'a> {
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exact_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    log_name: Option<&'a str>,
    partition: u32,
    offset: u64,
    timestamp_ms: Option<i64>,
    headers: Vec<(&'a str, Option<String>)>,
    /// `null` is a tombstone.
    payload: Option<Cow<'a, str>>,
    /// `utf-8` or `base64`.
    payload_encoding: &'static str,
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
            .map(|(name, value)| (name, value.map(names::text)))
            .collect(),
        payload,
        payload_encoding: if is_base64 { "base64" } else { "utf-8" },
    })
}
