//! Describes a record in the headers of a CloudEvents request in binary mode.

use std::fmt::{Display, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hyper::HeaderMap;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, USER_AGENT};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};
use procession::{Failure, Stored, Turn};
use serde::de::IgnoredAny;
use sha2::{Digest, Sha256};

use crate::output::names;

/// For a record's key and headers, once encoded. Common servers accept 8 KiB a line, 16 KiB in all and 100 headers.
const RECORD_BYTES_MAX: usize = 8000;
const RECORD_HEADERS_MAX: usize = 64;
/// The start of the year 10000, which RFC 3339 cannot express.
const TIME_MAX: Duration = Duration::from_secs(253_402_300_800);
/// What the HTTP binding of CloudEvents encodes, besides the bytes that are not ASCII.
const IN_VALUE: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
const IN_NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// Names that a record's `ce_` headers cannot set. Attribute names have no hyphens, which SDKs refuse.
const RESERVED: [&str; 14] = [
    "attempt",
    "data",
    "datacontenttype",
    "deadline",
    "fencingscope",
    "fencingtoken",
    "offset",
    "partition",
    "partitionkey",
    "recordid",
    "recorduid",
    "redriven",
    "subscription",
    "tombstone",
];

/// A header name that is checked at compile time instead of for each request.
macro_rules! name {
    ($name:literal) => {
        const { HeaderName::from_static($name) }
    };
}

pub(super) struct Events {
    /// The headers that are the same in all requests.
    common: HeaderMap,
    /// Percent-encoded.
    subscription: String,
    /// The record headers to send with the prefix `record-`; all if `None`.
    selected: Option<Vec<String>>,
}

impl Events {
    pub(super) fn new(subscription: &str, selected: Option<Vec<String>>) -> Self {
        let mut common = HeaderMap::with_capacity(24);
        let agent = concat!("procession/", env!("CARGO_PKG_VERSION"));
        common.insert(USER_AGENT, HeaderValue::from_static(agent));
        common.insert("ce-specversion", HeaderValue::from_static("1.0"));
        common.insert("ce-type", HeaderValue::from_static("procession.record"));
        common.insert("ce-subscription", encoded(subscription.as_bytes()));
        let subscription = percent_encode(subscription.as_bytes(), IN_VALUE).to_string();
        Self { common, subscription, selected }
    }

    /// `serial` must be greater than that of every earlier request. Fails permanently if the record's key and headers
    /// are too large to send.
    pub(super) fn headers(
        &self,
        turn: &Turn,
        serial: u64,
        deadline: Option<SystemTime>,
    ) -> Result<HeaderMap, Failure> {
        let (stored, id) = (turn.record(), turn.record_id());
        let mut headers = self.common.clone();
        let id_value = ascii(id);
        headers.insert(name!("ce-id"), id_value.clone());
        headers.insert(name!("ce-recordid"), id_value);
        headers.insert(name!("ce-recorduid"), ascii(format_args!("{id}-{:016x}", digest(stored))));
        headers.insert(name!("ce-source"), ascii(format_args!("urn:procession:{}", id.log)));
        headers.insert(name!("ce-partition"), id.partition.get().into());
        headers.insert(name!("ce-offset"), id.offset.get().into());
        headers.insert(name!("ce-attempt"), turn.attempt().into());
        // Epochs are counted separately for each of these.
        let scope = ascii(format_args!("{}-{}-{}", id.log, id.partition.get(), self.subscription));
        headers.insert(name!("ce-fencingscope"), scope);
        // Of a fixed width, so that tokens compare as strings in any language.
        let token = ascii(format_args!("{:016}.{serial:020}", turn.epoch().get()));
        headers.insert(name!("ce-fencingtoken"), token);
        let millis = stored.record.timestamp().unwrap_or(stored.log_time).as_millis();
        if let Some(time) = u64::try_from(millis).ok().map(Duration::from_millis).and_then(time) {
            headers.insert(name!("ce-time"), time);
        }
        if let Some(time) = deadline.and_then(|it| time(it.duration_since(UNIX_EPOCH).ok()?)) {
            headers.insert(name!("ce-deadline"), time);
        }
        if stored.record.payload().is_none() {
            headers.insert(name!("ce-tombstone"), HeaderValue::from_static("true"));
        }
        if turn.is_redriven() {
            headers.insert(name!("ce-redriven"), HeaderValue::from_static("true"));
        }
        self.add_key_and_headers(turn, &mut headers)?;
        if turn.payload().is_empty() {
            // The client would omit it, and some servers refuse a POST without one.
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        headers.entry(CONTENT_TYPE).or_insert_with(|| content_type(turn.payload()));
        Ok(headers)
    }

    fn add_key_and_headers(&self, turn: &Turn, headers: &mut HeaderMap) -> Result<(), Failure> {
        let too_large = |what: &str| {
            Failure::permanent(format!(
                "cannot send the record: {what}; a request has room for {RECORD_HEADERS_MAX} record headers, and \
                 {RECORD_BYTES_MAX} bytes of them and the key"
            ))
        };
        let (mut bytes, mut count) = (0, 0);
        if turn.group().is_some() {
            let key = encoded(names::of_group(turn.group()).as_bytes());
            bytes = key.len();
            if bytes > RECORD_BYTES_MAX {
                return Err(too_large("its key is too long"));
            }
            headers.insert(name!("ce-partitionkey"), key);
        }
        for (name, value) in turn.headers() {
            let value = value.unwrap_or_default();
            let (name, value, replaces) = match standard(name, value) {
                Some((name, value)) => (name, value, true),
                None if self.selects(name) => {
                    let name = percent_encode(name.as_bytes(), IN_NAME);
                    (format!("record-{name}"), encoded(value), false)
                }
                None => continue,
            };
            (bytes, count) = (bytes + name.len() + value.len(), count + 1);
            if bytes > RECORD_BYTES_MAX || count > RECORD_HEADERS_MAX {
                return Err(too_large(
                    "its headers are too large, so select some with `record_headers`",
                ));
            }
            let name = HeaderName::try_from(name).expect("the name is encoded and short");
            if replaces {
                headers.insert(name, value);
            } else {
                headers.append(name, value);
            }
        }
        Ok(())
    }

    fn selects(&self, name: &str) -> bool {
        !["host", "authorization"].iter().any(|it| name.eq_ignore_ascii_case(it))
            && self.selected.as_ref().is_none_or(|names| names.iter().any(|it| it == name))
    }
}

/// Distinguishes records that have had the same offset in a restored log. Receivers store it, so it must never change.
/// It leaves out the payload, which `supersede` replaces.
fn digest(stored: &Stored) -> u64 {
    let hash = Sha256::new()
        .chain_update(stored.log_time.as_millis().to_be_bytes())
        .chain_update(stored.original().key().map_or(&[][..], AsRef::as_ref))
        .finalize();
    u64::from_be_bytes(std::array::from_fn(|index| hash[index]))
}

/// The HTTP form of a record header that has one: a CloudEvents attribute, the content type or the trace context.
fn standard(name: &str, value: &[u8]) -> Option<(String, HeaderValue)> {
    if value.is_empty() {
        return None;
    }
    let plain = ["content-type", "traceparent", "tracestate"];
    if let Some(name) = plain.into_iter().find(|it| name.eq_ignore_ascii_case(it)) {
        let value = HeaderValue::from_bytes(value.trim_ascii()).ok();
        return Some((name.to_owned(), value.filter(|it| it.to_str().is_ok())?));
    }
    let attribute =
        name.strip_prefix("ce_").filter(|it| !it.is_empty() && !RESERVED.contains(it))?;
    let is_valid = attribute.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    is_valid.then(|| (format!("ce-{attribute}"), encoded(value)))
}

/// Few producers name a content type, and most frameworks parse JSON only if the request does.
fn content_type(payload: &[u8]) -> HeaderValue {
    let is_json = matches!(payload.trim_ascii_start().first(), Some(b'{' | b'['))
        && str::from_utf8(payload).is_ok_and(|it| serde_json::from_str::<IgnoredAny>(it).is_ok());
    HeaderValue::from_static(if is_json { "application/json" } else { "application/octet-stream" })
}

fn time(since_epoch: Duration) -> Option<HeaderValue> {
    (since_epoch < TIME_MAX)
        .then(|| ascii(humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch)))
}

fn encoded(value: &[u8]) -> HeaderValue {
    ascii(percent_encode(value, IN_VALUE))
}

fn ascii(value: impl Display) -> HeaderValue {
    let mut text = String::with_capacity(64);
    // Writing into a string never fails.
    let _ = write!(text, "{value}");
    HeaderValue::try_from(text).expect("the value is printable ASCII")
}
