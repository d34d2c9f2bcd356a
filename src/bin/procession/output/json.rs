//! JSON output: one object per line. Field names are stable.

use procession::dead_letter::{GroupLetters, Letter};
use procession::{Offset, Partition};
use serde::Serialize;

use super::names::{json_exact_key, json_key, text};

/// A line of `list`: a group and its first letter.
#[derive(Debug, Serialize)]
struct Group<'a> {
    letters: u64,
    redrive_requested: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    source_replaced: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
    #[serde(flatten)]
    first: Common<'a>,
}

/// A line of `show`.
#[derive(Debug, Serialize)]
struct Record<'a> {
    #[serde(flatten)]
    common: Common<'a>,
    /// The start of an HTTP response's body.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<&'a str>,
    /// The record is omitted from the redrive.
    skipped: bool,
    /// The source record's timestamp.
    timestamp_ms: Option<i64>,
    headers: Vec<(&'a str, Option<String>)>,
    /// `null` is a tombstone.
    payload: Option<String>,
}

#[derive(Debug, Serialize)]
struct Common<'a> {
    /// `null` for records without a key.
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exact_key: Option<String>,
    kind: String,
    /// The position in the dead-letter log, as `skip` and `supersede` take it.
    id: String,
    subscription: &'a str,
    /// `log`, `partition` and `offset` are the record's position in the source log.
    log: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    log_name: Option<String>,
    partition: u32,
    offset: u64,
    attempts: u32,
    /// `class` and `error` are `null` for a record that only followed a failed one.
    class: Option<String>,
    error: Option<&'a str>,
    /// When the letter was written.
    at_ms: i64,
}

fn common<'a>(
    entry: &GroupLetters,
    (partition, offset): (Partition, Offset),
    letter: &'a Letter,
) -> Common<'a> {
    Common {
        key: entry.group.as_ref().map(json_key),
        exact_key: entry.group.as_ref().and_then(json_exact_key),
        log_name: entry.source_name.as_deref().map(str::to_owned),
        kind: entry.kind.to_string(),
        id: format!("{partition}:{offset}"),
        subscription: &letter.origin.subscription,
        log: letter.origin.log.to_string(),
        partition: letter.origin.partition.get(),
        offset: letter.stored.offset.get(),
        attempts: letter.attempts,
        class: letter.class.map(|class| class.to_string()),
        error: letter.error.as_deref(),
        at_ms: letter.at.as_millis(),
    }
}

pub(crate) fn group(entry: &GroupLetters) -> String {
    let GroupLetters { letters, ordered, first, ref head, .. } = *entry;
    let tenant = entry.tenant.as_ref().map(|it| text(it.as_ref()));
    line(&Group {
        letters,
        redrive_requested: ordered,
        source_replaced: entry.is_source_replaced(),
        tenant,
        first: common(entry, first, head),
    })
}

pub(crate) fn letter(entry: &GroupLetters, place: (Partition, Offset), letter: &Letter) -> String {
    let record = &letter.stored.record;
    let headers = record.headers().iter().map(|(name, value)| (name, value.map(text)));
    line(&Record {
        common: common(entry, place, letter),
        detail: letter.detail.as_deref(),
        skipped: letter.skipped,
        timestamp_ms: record.timestamp().map(procession::Timestamp::as_millis),
        headers: headers.collect(),
        payload: record.payload().map(|payload| text(payload)),
    })
}

/// A line of JSON without control characters.
pub(crate) fn line(value: &impl Serialize) -> String {
    let mut line = serde_json::to_string(value).expect("all keys are strings");
    // JSON allows DEL and the C1 controls in strings, but terminals interpret them.
    while let Some(control) = line.chars().find(|c| c.is_control()) {
        line = line.replace(control, &format!("\\u{:04x}", u32::from(control)));
    }
    line + "\n"
}
