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
pub(crate) fn line(partition: Partition, stored: &Stored, json: bool) -> String {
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
        return format!("{partition}:{}\t{key}\t{mark}{payload}\n", stored.offset);
    }
    json::line(&Line {
        key: stored.key().map(|key| names::text(key.as_ref())),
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
