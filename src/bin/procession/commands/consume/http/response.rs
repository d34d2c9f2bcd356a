//! What a response means for its record.

use std::time::{Duration, SystemTime};

use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::header::RETRY_AFTER;
use hyper::{HeaderMap, StatusCode};

use crate::output::names;

/// A longer or slower body is cut off, which closes its connection.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_WITHIN: Duration = Duration::from_secs(1);
/// The part of a body that an error keeps.
const SHOWN_CHARS_MAX: usize = 300;
const WAIT_DEFAULT: Duration = Duration::from_secs(1);
const WAIT_MIN: Duration = Duration::from_millis(100);
const WAIT_MAX: Duration = Duration::from_secs(15 * 60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    Done,
    /// The endpoint asks for a pause.
    Wait(Duration),
    /// The endpoint is down or misconfigured, which says nothing about the record.
    Unavailable,
    Transient,
    Permanent,
}

impl Meaning {
    /// `has_accepted` is whether any request has succeeded. Until then, a 404 probably means a wrong path.
    pub(super) fn of(status: StatusCode, headers: &HeaderMap, has_accepted: bool) -> Self {
        match status.as_u16() {
            200..=299 => Self::Done,
            429 => Self::Wait(retry_after(headers, SystemTime::now())),
            503 if headers.contains_key(RETRY_AFTER) => {
                Self::Wait(retry_after(headers, SystemTime::now()))
            }
            ..=199 | 300..=399 | 401 | 403 | 405 | 410 => Self::Unavailable,
            404 if !has_accepted => Self::Unavailable,
            404 | 408 | 409 | 500.. => Self::Transient,
            400..=499 => Self::Permanent,
        }
    }
}

/// Reads a bounded part of the body. The status is the verdict, so an error here is ignored.
pub(super) async fn read(mut body: Incoming) -> Vec<u8> {
    let mut bytes = Vec::new();
    if body.is_end_stream() {
        return bytes;
    }
    let reading = async {
        while bytes.len() < BODY_BYTES_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        }
    };
    let _ = tokio::time::timeout(BODY_WITHIN, reading).await;
    bytes
}

/// The status and the start of the body on one line, without the `secrets` that the body repeats.
pub(super) fn describe<'a>(
    status: StatusCode,
    body: &[u8],
    secrets: impl Iterator<Item = &'a str>,
) -> String {
    let body = String::from_utf8_lossy(body).into_owned();
    let secrets = secrets.filter(|secret| !secret.is_empty());
    let body = secrets.fold(body, |body, secret| body.replace(secret, "(hidden)"));
    let start: String = body.trim().chars().take(SHOWN_CHARS_MAX).collect();
    let status = match status.canonical_reason() {
        Some(reason) => format!("{} {reason}", status.as_str()),
        None => status.as_str().to_owned(),
    };
    if start.is_empty() { status } else { format!("{status}: {}", names::escaped(&start)) }
}

/// The header has seconds or a date.
fn retry_after(headers: &HeaderMap, now: SystemTime) -> Duration {
    let text = headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let delay = match (text.parse::<f64>(), httpdate::parse_http_date(text)) {
        (Ok(seconds), _) if seconds >= 0.0 => {
            Duration::try_from_secs_f64(seconds).unwrap_or(WAIT_MAX)
        }
        (_, Ok(date)) => date.duration_since(now).unwrap_or_default(),
        _ => WAIT_DEFAULT,
    };
    delay.clamp(WAIT_MIN, WAIT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_within_bounds() {
        let now = httpdate::parse_http_date("Fri, 01 Jan 2027 00:00:00 GMT").unwrap();
        for (text, expected) in [
            ("20", Duration::from_secs(20)),
            ("1.5", Duration::from_millis(1500)),
            ("Fri, 01 Jan 2027 00:01:00 GMT", Duration::from_secs(60)),
            ("0", WAIT_MIN),
            ("Thu, 31 Dec 2026 00:00:00 GMT", WAIT_MIN),
            ("99999999999999999999999999", WAIT_MAX),
            ("Sat, 01 Jan 2028 00:00:00 GMT", WAIT_MAX),
            ("-1", WAIT_DEFAULT),
            ("NaN", WAIT_DEFAULT),
            ("soon", WAIT_DEFAULT),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            assert_eq!(retry_after(&headers, now), expected, "{text}");
        }
        assert_eq!(retry_after(&HeaderMap::new(), now), WAIT_DEFAULT);
    }
}
