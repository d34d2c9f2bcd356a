//! The formats of `--http-batch`: a CloudEvents batch, and the statuses in its response.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue, USER_AGENT};
use hyper::{HeaderMap, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use procession::Turn;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::event::AGENT;
use super::response::Answer;
use super::structured::is_json;

pub(super) const MEDIA_TYPE: &str = "application/cloudevents-batch+json";
/// The attributes of an event, without the subscription, the key and the record's headers.
const ATTRIBUTE_BYTES: usize = 600;
/// What a query string encodes in a value that is percent-encoded already.
const IN_QUERY: &AsciiSet = &CONTROLS.add(b'&').add(b'+').add(b';');

/// By record id.
pub(super) type Answers = HashMap<String, Answer>;

#[derive(Default)]
pub(super) struct Body(Vec<u8>);

impl Body {
    /// Adds the event that a single request would send with these headers, so that both have the same attributes.
    pub(super) fn push(&mut self, headers: &HeaderMap, payload: &[u8]) {
        self.0.extend_from_slice(if self.0.is_empty() { b"[{" } else { b",{" });
        let mut record_headers = Vec::new();
        for (name, value) in headers {
            let (name, value) = (name.as_str(), value.as_bytes());
            match (name, name.strip_prefix("ce-")) {
                ("user-agent" | "content-length" | "ce-recordheaders", _) => {}
                (_, Some(trace @ ("traceparent" | "tracestate")))
                    if headers.contains_key(trace) => {}
                (_, Some(name)) => self.attribute(name, &percent_decode(value).decode_utf8_lossy()),
                ("content-type", _) => {
                    self.attribute("datacontenttype", &String::from_utf8_lossy(value));
                }
                ("traceparent" | "tracestate", _) => {
                    self.attribute(name, &String::from_utf8_lossy(value));
                }
                _ => {
                    let name = name.strip_prefix("record-").unwrap_or(name);
                    record_headers.push(format!("{name}={}", percent_encode(value, IN_QUERY)));
                }
            }
        }
        if !record_headers.is_empty() {
            self.attribute("recordheaders", &record_headers.join("&"));
        }
        // A payload that only claims to be JSON would break the whole batch, or add attributes.
        if headers[CONTENT_TYPE].to_str().is_ok_and(is_json)
            && str::from_utf8(payload)
                .is_ok_and(|it| serde_json::from_str::<IgnoredAny>(it).is_ok())
        {
            self.name("data");
            self.0.extend_from_slice(payload);
        } else {
            if !payload.is_empty() {
                self.attribute("data_base64", &STANDARD.encode(payload));
            }
            self.0.pop();
        }
        self.0.push(b'}');
    }

    /// It must have an event.
    pub(super) fn finish(mut self) -> Bytes {
        self.0.push(b']');
        self.0.into()
    }

    fn attribute(&mut self, name: &str, value: &str) {
        self.name(name);
        serde_json::to_writer(&mut self.0, value).expect("a vector accepts any write");
        self.0.push(b',');
    }

    /// The name of an attribute needs no escapes.
    fn name(&mut self, name: &str) {
        for part in ["\"", name, "\":"] {
            self.0.extend_from_slice(part.as_bytes());
        }
    }
}

pub(super) fn headers() -> HeaderMap {
    HeaderMap::from_iter([
        (USER_AGENT, HeaderValue::from_static(AGENT)),
        (CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE)),
    ])
}

/// Estimates the size of the turn's event, as if its record were in Base64.
pub(super) fn size_of(turn: &Turn, subscription_bytes: usize) -> usize {
    ATTRIBUTE_BYTES + 2 * subscription_bytes + turn.record().record.size_bytes().div_ceil(3) * 4
}

/// The error says what is wrong with the body. It quotes nothing, because a body may repeat a secret.
pub(super) fn answers(answer: &Answer) -> Result<Answers, &'static str> {
    #[derive(Deserialize)]
    struct Reply {
        statuses: Vec<Entry>,
    }
    #[derive(Deserialize)]
    struct Entry {
        recordid: String,
        status: u16,
        #[serde(default)]
        error: Value,
    }
    const MALFORMED: &str = "not a valid list of statuses";

    if answer.is_cut_off {
        return Err("too long");
    }
    let Reply { statuses } = serde_json::from_slice(&answer.body).map_err(|_| MALFORMED)?;
    let mut answers = Answers::with_capacity(statuses.len());
    for Entry { recordid, status, error } in statuses {
        let status = StatusCode::from_u16(status).map_err(|_| MALFORMED)?;
        let error = match error {
            Value::Null => String::new(),
            Value::String(text) => text,
            other => other.to_string(),
        };
        // A record that is listed twice is done only if both entries say so.
        if answers.get(&recordid).is_none_or(|it| it.status.is_success()) {
            answers.insert(recordid, answer.for_record(status, error));
        }
    }
    Ok(answers)
}
