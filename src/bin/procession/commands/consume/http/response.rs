//! What a response means for its record.

use std::time::{Duration, SystemTime};

use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::header::RETRY_AFTER;
use hyper::http::response::Parts;
use hyper::{HeaderMap, Response, StatusCode};

/// The part of a body that is kept.
const BODY_BYTES_MAX: usize = 64 << 10;
/// That limit grows by this much for each further record of a batch.
const STATUS_BYTES_MAX: usize = 4 << 10;
/// A slower body of a failure is cut off, which closes its connection.
const ERROR_BODY_WITHIN: Duration = Duration::from_secs(1);
/// The part of a body that a dead letter keeps.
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
    /// Transient, and a gateway may have answered because the service is down.
    Unreached,
    Transient,
    Permanent,
}

impl Meaning {
    /// `has_accepted` is whether any request has succeeded. Until then, the path or the scheme may be wrong.
    pub(super) fn of(answer: &Answer, has_accepted: bool) -> Self {
        let Answer { status, headers, body, .. } = answer;
        match status.as_u16() {
            200..=299 => Self::Done,
            429 => Self::Wait(retry_after(headers, SystemTime::now())),
            503 if headers.contains_key(RETRY_AFTER) => {
                Self::Wait(retry_after(headers, SystemTime::now()))
            }
            ..=199 | 300..=399 | 401 | 403 | 405 | 407 | 410 | 426 => Self::Unavailable,
            404 if !has_accepted => Self::Unavailable,
            400 if !has_accepted && asks_for_tls(body) => Self::Unavailable,
            502..=504 => Self::Unreached,
            404 | 408 | 409 | 421 | 425 | 500.. => Self::Transient,
            400..=499 => Self::Permanent,
        }
    }
}

/// A response, with a bounded part of its body.
pub(super) struct Answer {
    pub(super) status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Vec<u8>,
    /// Whether `body` is only its start.
    pub(super) is_cut_off: bool,
}

impl Answer {
    /// The answer for one record of this batch.
    pub(super) fn for_record(&self, status: StatusCode, error: String) -> Self {
        let wait = self.headers.get(RETRY_AFTER).map(|it| (RETRY_AFTER, it.clone()));
        Self { status, headers: HeaderMap::from_iter(wait), body: error.into(), is_cut_off: false }
    }
}

/// A success counts at the end of its body, because a service that streams may still be working. So it has no time limit
/// here, and fails if the body breaks off.
pub(super) async fn read(
    response: Response<Incoming>,
    further_records: usize,
) -> Result<Answer, hyper::Error> {
    let (Parts { status, headers, .. }, mut incoming) = response.into_parts();
    let mut body = Vec::new();
    if incoming.is_end_stream() {
        return Ok(Answer { status, headers, body, is_cut_off: false });
    }
    let bytes_max = BODY_BYTES_MAX + further_records * STATUS_BYTES_MAX;
    let start = read_start(&mut incoming, &mut body, bytes_max);
    if !status.is_success() {
        let has_ended = tokio::time::timeout(ERROR_BODY_WITHIN, start).await;
        let is_cut_off = !matches!(has_ended, Ok(Ok(true)));
        return Ok(Answer { status, headers, body, is_cut_off });
    }
    let is_cut_off = !start.await?;
    if is_cut_off {
        while incoming.frame().await.transpose()?.is_some() {}
    }
    Ok(Answer { status, headers, body, is_cut_off })
}

/// Reads until the body ends or exceeds `bytes_max`. Returns whether it has ended.
async fn read_start(
    incoming: &mut Incoming,
    body: &mut Vec<u8>,
    bytes_max: usize,
) -> Result<bool, hyper::Error> {
    while body.len() <= bytes_max {
        let Some(frame) = incoming.frame().await else { return Ok(true) };
        body.extend_from_slice(frame?.data_ref().map_or(&[], |data| data));
    }
    Ok(false)
}

/// How nginx, Go and Apache answer a plain request to a TLS port.
fn asks_for_tls(body: &[u8]) -> bool {
    let body = String::from_utf8_lossy(body);
    ["HTTPS port", "HTTPS server", "SSL-enabled server"].iter().any(|it| body.contains(it))
}

/// The status, for messages. It quotes nothing from the response, which may repeat the payload.
pub(super) fn describe(Answer { status, body, .. }: &Answer) -> String {
    let needs_tls = *status == StatusCode::BAD_REQUEST && asks_for_tls(body);
    let advice = if needs_tls { ", and asks for https" } else { "" };
    match status.canonical_reason() {
        Some(reason) => format!("{} {reason}{advice}", status.as_str()),
        None => status.as_str().to_owned(),
    }
}

/// The start of the body, for a dead letter, without the `secrets` that it repeats.
pub(super) fn excerpt<'a>(body: &[u8], secrets: impl Iterator<Item = &'a str>) -> String {
    let body = String::from_utf8_lossy(body).into_owned();
    let secrets = secrets.filter(|secret| !secret.is_empty());
    let body = secrets.fold(body, |body, secret| body.replace(secret, "(hidden)"));
    body.trim().chars().take(SHOWN_CHARS_MAX).collect()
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
