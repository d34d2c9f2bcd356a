//! Describes a record in the headers of a CloudEvents request in binary mode.

use std::cell::RefCell;
use std::fmt::{Display, Write};
use std::sync::Once;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hyper::HeaderMap;
use hyper::body::Bytes;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, USER_AGENT};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};
use procession::{Failure, Record, Stored, Turn};
use serde::de::IgnoredAny;
use sha2::{Digest, Sha256};

use super::structured;
use crate::output::{names, note};

pub(super) const AGENT: &str = concat!("procession/", env!("CARGO_PKG_VERSION"));
/// For a record's key and headers, once encoded. Common servers accept 8 KiB a line, 16 KiB in all and 100 headers.
const RECORD_BYTES_MAX: usize = 8000;
const RECORD_HEADERS_MAX: usize = 64;
/// The attributes, the credentials and a few record headers.
const USUAL_HEADERS_MAX: usize = 24;
/// The start of the year 10000, which RFC 3339 cannot express.
const TIME_MAX: Duration = Duration::from_secs(253_402_300_800);
/// What the HTTP binding of CloudEvents encodes, besides the bytes that are not ASCII.
const IN_VALUE: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
const IN_NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
const ENCODING: &str = "content-encoding";
const CODINGS: [&str; 7] = ["br", "compress", "deflate", "gzip", "x-compress", "x-gzip", "zstd"];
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

/// The defaults give the requests of version 0.1.3.
#[derive(Debug)]
pub(crate) struct EventSettings {
    /// The record headers to send with the prefix `record-`; all if `None`.
    pub(crate) record_headers: Option<Vec<String>>,
    pub(crate) portable_headers: bool,
    pub(crate) unwrap_events: bool,
    pub(crate) names_logs: bool,
}

pub(super) struct Events {
    /// Percent-encoded.
    subscription: String,
    settings: EventSettings,
    header_warning: Once,
    event_warning: Once,
}

impl Events {
    pub(super) fn new(subscription: &str, settings: EventSettings) -> Self {
        let subscription = percent_encode(subscription.as_bytes(), IN_VALUE).to_string();
        Self { subscription, settings, header_warning: Once::new(), event_warning: Once::new() }
    }

    /// The headers and the body.
    ///
    /// `serial` must be greater than that of every earlier request. Fails permanently if the record's key and headers
    /// are too large to send.
    pub(super) fn event(
        &self,
        turn: &Turn,
        serial: u64,
        deadline: Option<SystemTime>,
    ) -> Result<(HeaderMap, Bytes), Failure> {
        let (stored, id) = (turn.record(), turn.record_id());
        // A clone of a prepared map would have no spare capacity, and grow three times.
        let mut headers = HeaderMap::with_capacity(USUAL_HEADERS_MAX);
        headers.insert(USER_AGENT, const { HeaderValue::from_static(AGENT) });
        headers.insert(name!("ce-specversion"), const { HeaderValue::from_static("1.0") });
        headers.insert(name!("ce-type"), const { HeaderValue::from_static("procession.record") });
        headers.insert(name!("ce-subscription"), ascii(&self.subscription));
        let id_value = ascii(id);
        headers.insert(name!("ce-id"), id_value.clone());
        headers.insert(name!("ce-recordid"), id_value);
        headers.insert(name!("ce-recorduid"), ascii(format_args!("{id}-{:016x}", digest(stored))));
        headers.insert(name!("ce-source"), ascii(format_args!("urn:procession:{}", id.log)));
        headers.insert(name!("ce-partition"), ascii(id.partition.get()));
        headers.insert(name!("ce-offset"), ascii(id.offset.get()));
        headers.insert(name!("ce-attempt"), ascii(turn.attempt()));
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
        let unwrapped = self.unwrapped(&stored.record)?;
        let record = unwrapped.as_ref().unwrap_or(&stored.record);
        self.add_key_and_headers(turn, record, &mut headers)?;
        if self.settings.names_logs {
            headers.insert(name!("ce-log"), encoded(turn.log_name().as_bytes()));
        }
        let body = record.payload().cloned().unwrap_or_default();
        if body.is_empty() {
            // The client would omit it, and some servers refuse a POST without one.
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        headers.entry(CONTENT_TYPE).or_insert_with(|| content_type(&body));
        Ok((headers, body))
    }

    fn unwrapped(&self, record: &Record) -> Result<Option<Record>, Failure> {
        if self.settings.unwrap_events {
            let is_compressed = record.headers().iter().any(|(name, value)| {
                name.eq_ignore_ascii_case(ENCODING) && value.is_some_and(is_coding)
            });
            return structured::unwrap(record, is_compressed);
        }
        if !self.event_warning.is_completed() && structured::is_declared(record) {
            self.event_warning.call_once(|| note(
                &"a record is a structured CloudEvent, so an SDK sees either its attributes or the fencing token; set \
                  `unwrap_events = true` to send one event with both"));
        }
        Ok(None)
    }

    fn add_key_and_headers(
        &self,
        turn: &Turn,
        record: &Record,
        headers: &mut HeaderMap,
    ) -> Result<(), Failure> {
        let too_large = |what: &str| {
            Failure::permanent(format!(
                "cannot send the record: {what}; a request has room for {RECORD_HEADERS_MAX} record headers, and \
                 {RECORD_BYTES_MAX} bytes of them and the key"
            ))
        };
        let (mut bytes, mut count) = (0, 0);
        if let Some(key) = turn.group() {
            // Without the key format: receivers store tokens by this name.
            let key = encoded(names::exact(key).as_bytes());
            bytes = key.len();
            if bytes > RECORD_BYTES_MAX {
                return Err(too_large("its key is too long"));
            }
            headers.insert(name!("ce-partitionkey"), key);
        }
        let with_encoding =
            self.settings.portable_headers && record.payload().is_some_and(|it| !it.is_empty());
        for (original, value) in record.headers() {
            let value = value.unwrap_or_default();
            let (name, value, replaces) = match standard(original, value, with_encoding) {
                Some((name, value)) => (name, value, true),
                None if self.selects(original) => {
                    (self.record_header(original), encoded(value), false)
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
            } else if headers.append(name, value) {
                self.report_merge(record, original);
            }
        }
        Ok(())
    }

    fn report_merge(&self, record: &Record, name: &str) {
        if !self.settings.portable_headers || self.header_warning.is_completed() {
            return;
        }
        let sent = portable(name);
        let merges = |it: &str| it != name && self.selects(it) && portable(it) == sent;
        if let Some((other, _)) = record.headers().iter().find(|(it, _)| merges(it)) {
            self.header_warning.call_once(|| note(&format!(
                "the record headers {other:?} and {name:?} are both sent as record-{sent}; select one with \
                 `record_headers`")));
        }
    }

    fn record_header(&self, name: &str) -> String {
        if self.settings.portable_headers {
            return format!("record-{}", portable(name));
        }
        if name.eq_ignore_ascii_case(ENCODING)
            || name.contains(|c: char| !c.is_ascii_alphanumeric() && c != '-')
        {
            self.header_warning.call_once(|| note(&format!(
                "the record header {name:?} is sent under a name that proxies and servers may drop or ignore; set \
                 `portable_headers = true` if your service needs it")));
        }
        format!("record-{}", percent_encode(name.as_bytes(), IN_NAME))
    }

    fn selects(&self, name: &str) -> bool {
        let renamed = self.settings.portable_headers.then(|| portable(name));
        let sent = renamed.as_deref().unwrap_or(name);
        !["host", "authorization"].iter().any(|it| sent.eq_ignore_ascii_case(it))
            && self
                .settings
                .record_headers
                .as_ref()
                .is_none_or(|names| names.iter().any(|it| it == name))
    }
}

fn portable(name: &str) -> String {
    let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    Vec::from_iter(words).join("-").to_ascii_lowercase()
}

/// Some producers put a character set in `content-encoding`, which servers refuse.
fn is_coding(value: &[u8]) -> bool {
    let mut parts = value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    parts.all(|part| CODINGS.iter().any(|it| part.eq_ignore_ascii_case(it.as_bytes())))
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
fn standard(name: &str, value: &[u8], with_encoding: bool) -> Option<(String, HeaderValue)> {
    if value.is_empty() {
        return None;
    }
    let plain = ["content-type", "traceparent", "tracestate"];
    if let Some(name) = plain
        .into_iter()
        .chain((with_encoding && is_coding(value)).then_some(ENCODING))
        .find(|it| name.eq_ignore_ascii_case(it))
    {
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
    thread_local! {
        /// Copying from here allocates once. Converting a string with spare capacity allocates twice.
        static TEXT: RefCell<String> = const { RefCell::new(String::new()) };
    }
    TEXT.with_borrow_mut(|text| {
        text.clear();
        // Writing into a string never fails.
        let _ = write!(text, "{value}");
        HeaderValue::from_str(text).expect("the value is printable ASCII")
    })
}
