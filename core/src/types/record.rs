//! Records, their headers, and their stored form.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use super::{GroupKey, Offset, RoutingEpoch, Sequence, Timestamp};
use crate::{Error, ErrorKind};

/// The header that identifies an event, so that a consumer can recognise it when it was sent twice.
///
/// The SQL outbox, the spool and half messages set it unless the record has one, and the SQL inbox deduplicates by it.
///
/// They mark an id that they generate with the header `procession-generated-id`. A record that has copied both from a
/// consumed one gets a new id, derived from the old one and from its key, payload and other headers. So the records
/// that a handler derives from one event are different events, and have the same ids when it runs again. A
/// [`Producer`](crate::Producer) does this too, unless the record is an exact copy, and so the same event.
pub const EVENT_ID_HEADER: &str = "procession-event-id";

/// The header that marks a record in a dead-letter or park log. Its value is a kind followed by
/// `name=value` pairs. The record's original headers come before it.
///
/// ```text
/// procession-letter        parked log=9f… partition=3 offset=18 epoch=7 attempts=8 class=permanent at=…
/// procession-subscription  archive
/// procession-error         permanent failure: no such case: …
/// ```
pub const LETTER_HEADER: &str = "procession-letter";

/// A key, a payload, headers and a timestamp. Immutable once appended.
///
/// The key and the payload may each be *absent*, which differs from empty. An absent payload is a
/// tombstone, as in Kafka. A record without a key belongs to no group; see
/// [`AbsentKey`](crate::AbsentKey). Cloning shares the buffers.
///
/// ```
/// use procession_core::Record;
/// let record = Record::new("case-7", "submitted").with_header("traceparent", "00-1-1-01");
/// assert_eq!(record.key().unwrap().as_ref(), b"case-7");
/// assert_eq!(record.headers().get("traceparent"), Some(&b"00-1-1-01"[..]));
/// ```
#[derive(Clone, Eq)]
pub struct Record {
    key: Option<GroupKey>,
    payload: Option<Bytes>,
    headers: Headers,
    /// Not an `Option`, whose padding could not hold `is_serial`.
    timestamp: Timestamp,
    has_timestamp: bool,
    /// How it is routed, which is neither stored nor compared.
    is_serial: bool,
}

impl Record {
    /// Creates a record without headers. Its timestamp is set when it is sent.
    ///
    /// The payload is not copied, so it must be owned or `'static`: a `Vec<u8>`, a `String`, a
    /// `Bytes` or a literal. Copy a borrowed slice with `to_vec()`.
    pub fn new(key: impl Into<GroupKey>, payload: impl Into<Bytes>) -> Self {
        Self::from_parts(Some(key.into()), Some(payload.into()), Headers::default(), None)
    }

    /// Creates a record from its parts.
    #[must_use]
    pub const fn from_parts(
        key: Option<GroupKey>,
        payload: Option<Bytes>,
        headers: Headers,
        timestamp: Option<Timestamp>,
    ) -> Self {
        let (timestamp, has_timestamp) = match timestamp {
            Some(timestamp) => (timestamp, true),
            None => (Timestamp::from_millis(0), false),
        };
        Self { key, payload, headers, timestamp, has_timestamp, is_serial: false }
    }

    /// Takes the key and the payload. Cheaper than moving the whole record.
    #[inline]
    pub(crate) const fn take_key_and_payload(&mut self) -> (Option<GroupKey>, Option<Bytes>) {
        (self.key.take(), self.payload.take())
    }

    /// Takes the headers.
    pub(crate) fn take_headers(&mut self) -> Headers {
        std::mem::take(&mut self.headers)
    }

    /// Replaces the key.
    pub(crate) fn with_key(mut self, key: Option<GroupKey>) -> Self {
        self.key = key;
        self
    }

    /// The key as maps of groups store it, for a lookup without a clone.
    pub(crate) const fn group(&self) -> &Option<GroupKey> {
        &self.key
    }

    /// A copy with one buffer of its own.
    pub(crate) fn detached(&self) -> Self {
        let key = self.key.as_ref().map_or(&[][..], AsRef::as_ref);
        let payload = self.payload.as_deref().unwrap_or_default();
        let mut rest = Bytes::from([key, payload, &self.headers.encoded].concat());
        Self {
            key: self.key.as_ref().map(|_| rest.split_to(key.len()).into()),
            payload: self.payload.as_ref().map(|_| rest.split_to(payload.len())),
            headers: Headers { encoded: rest },
            ..*self
        }
    }

    /// Appends a header.
    ///
    /// # Panics
    /// If the name is longer than 65,535 bytes, or the value longer than 2 GiB.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.headers = self.headers.with(name, Some(value.as_ref()));
        self
    }

    /// Sets the timestamp, which otherwise is the time of sending.
    #[must_use]
    pub fn with_timestamp(mut self, at: impl Into<Timestamp>) -> Self {
        (self.timestamp, self.has_timestamp) = (at.into(), true);
        self
    }

    /// Replaces the payload; `None` makes the record a tombstone.
    #[must_use]
    pub fn with_payload(mut self, payload: Option<Bytes>) -> Self {
        self.payload = payload;
        self
    }

    /// The key, if the record has one.
    #[must_use]
    pub const fn key(&self) -> Option<&GroupKey> {
        self.key.as_ref()
    }

    /// The payload bytes; `None` is a tombstone.
    #[must_use]
    pub const fn payload(&self) -> Option<&Bytes> {
        self.payload.as_ref()
    }

    /// The headers, in the order in which they were added.
    #[must_use]
    pub const fn headers(&self) -> &Headers {
        &self.headers
    }

    /// The producer's timestamp. A record that was read from a log always has one.
    #[must_use]
    pub const fn timestamp(&self) -> Option<Timestamp> {
        if self.has_timestamp { Some(self.timestamp) } else { None }
    }

    crate::internal! {
        /// Says whether it is sent under [`AbsentKey::Serial`](crate::AbsentKey::Serial). For backends.
        #[must_use]
        pub const fn with_serial(mut self, is_serial: bool) -> Self {
            self.is_serial = is_serial;
            self
        }
    }

    crate::internal! {
        /// Whether it has no key and belongs in the partition of the empty key, also after a resize. For backends.
        #[must_use]
        pub const fn is_serial(&self) -> bool {
            self.is_serial && self.key.is_none()
        }
    }

    /// The size of the key, payload and headers in bytes, as limits and budgets count it.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.key.as_ref().map_or(0, |k| k.as_bytes().len())
            + self.payload.as_ref().map_or(0, Bytes::len)
            + self.headers.encoded.len()
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        (&self.key, &self.payload, &self.headers, self.timestamp())
            == (&other.key, &other.payload, &other.headers, other.timestamp())
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("key", &self.key)
            .field("payload_bytes", &self.payload.as_ref().map(Bytes::len))
            .field("headers", &self.headers)
            .field("timestamp", &self.timestamp())
            .finish()
    }
}

/// An ordered list of names with optional values. Names may repeat. The list stays encoded, so
/// cloning, writing and reading a record do not build a collection.
///
/// Logs store the encoding unchanged. Each header is a `u16` name length, the name in UTF-8, an
/// `i32` value length (-1 if absent) and the value. Integers are little-endian.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Headers {
    encoded: Bytes,
}

impl Headers {
    /// No headers.
    pub const EMPTY: Self = Self { encoded: Bytes::new() };

    /// Returns a copy with one header appended.
    ///
    /// # Panics
    /// If the name is longer than 65,535 bytes, or the value longer than 2 GiB.
    #[must_use]
    pub fn with(&self, name: &str, value: Option<&[u8]>) -> Self {
        let mut encoded = BytesMut::with_capacity(
            self.encoded.len() + 6 + name.len() + value.map_or(0, <[u8]>::len),
        );
        encoded.put_slice(&self.encoded);
        encoded.put_u16_le(name.len().try_into().expect("header name exceeds 65,535 bytes"));
        encoded.put_slice(name.as_bytes());
        match value {
            None => encoded.put_i32_le(-1),
            Some(value) => {
                let length = value.len().try_into().expect("header value exceeds 2 GiB");
                encoded.put_i32_le(length);
                encoded.put_slice(value);
            }
        }
        Self { encoded: encoded.freeze() }
    }

    /// Validates and wraps the output of [`encoded`](Self::encoded).
    ///
    /// # Errors
    /// [`ErrorKind::Corrupt`] if a header is truncated or its name is not UTF-8.
    pub fn decode(encoded: Bytes) -> Result<Self, Error> {
        let mut rest = &encoded[..];
        while !rest.is_empty() {
            let Some((_, after)) = split_header(rest) else {
                return Err(Error::new(ErrorKind::Corrupt, "decode headers")
                    .with_hint("a header is truncated, or its name is not UTF-8"));
            };
            rest = after;
        }
        Ok(Self { encoded })
    }

    /// The encoded form.
    #[must_use]
    pub const fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Whether there are no headers.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.encoded.is_empty()
    }

    /// The value of the last header with this name; `None` if there is no such header or its value
    /// is absent.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        let headers = RawHeaders(&self.encoded);
        headers.filter(|(n, _)| *n == name.as_bytes()).last().and_then(|(_, value)| value)
    }

    /// Splits before the last header with this name, if there is one.
    pub(crate) fn split_at_last(&self, name: &str) -> Option<(Self, RawHeaders<'_>)> {
        let (mut headers, mut found) = (RawHeaders(&self.encoded), None);
        loop {
            let here = headers.clone();
            match headers.next() {
                Some((this, _)) if this == name.as_bytes() => found = Some(here),
                Some(_) => {}
                None => break,
            }
        }
        let found = found?;
        let before = self.encoded.slice(..self.encoded.len() - found.0.len());
        Some((Self { encoded: before }, found))
    }

    /// All headers in order.
    #[must_use]
    pub fn iter(&self) -> HeadersIter<'_> {
        HeadersIter { rest: &self.encoded }
    }
}

/// Shows the names and the lengths of the values, which may be credentials.
impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.iter().fmt(f)
    }
}

impl<'a> IntoIterator for &'a Headers {
    type Item = (&'a str, Option<&'a [u8]>);
    type IntoIter = HeadersIter<'a>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// Iterator over [`Headers`]: name and optional value.
#[derive(Clone)]
pub struct HeadersIter<'a> {
    rest: &'a [u8],
}

impl fmt::Debug for HeadersIter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut map = f.debug_map();
        for (name, value) in self.clone() {
            match value {
                Some(value) => map.entry(&name, &format_args!("{} bytes", value.len())),
                None => map.entry(&name, &format_args!("None")),
            };
        }
        map.finish()
    }
}

impl<'a> Iterator for HeadersIter<'a> {
    type Item = (&'a str, Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        let (header, rest) = split_header(self.rest)?;
        self.rest = rest;
        Some(header)
    }
}

type Header<'a> = (&'a str, Option<&'a [u8]>);

fn split_header(bytes: &[u8]) -> Option<(Header<'_>, &[u8])> {
    let mut headers = RawHeaders(bytes);
    let (name, value) = headers.next()?;
    Some(((std::str::from_utf8(name).ok()?, value), headers.0))
}

/// Iterates over headers without checking that their names are UTF-8.
#[derive(Clone)]
pub(crate) struct RawHeaders<'a>(&'a [u8]);

impl<'a> Iterator for RawHeaders<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        let (length, rest) = self.0.split_first_chunk::<2>()?;
        let (name, rest) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
        let (length, mut rest) = rest.split_first_chunk::<4>()?;
        let value = match i32::from_le_bytes(*length) {
            -1 => None,
            length => Some(rest.split_off(..usize::try_from(length).ok()?)?),
        };
        self.0 = rest;
        Some((name, value))
    }
}

/// A record that was read from a log, with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The offset in the partition.
    pub offset: Offset,
    /// The number within the group, if the log assigns sequences.
    pub sequence: Option<Sequence>,
    /// The append time by the log's clock, which never decreases. A log without its own clock
    /// reports the producer's timestamp; Kafka does so unless the topic uses `LogAppendTime`.
    pub log_time: Timestamp,
    /// The routing epoch under which its partition was chosen.
    pub routing: RoutingEpoch,
    /// The record itself.
    pub record: Record,
}

impl Stored {
    /// The key, if the record has one. Under a [key extractor](crate::ConsumerBuilder::ordering_key) it is the
    /// extracted key; see [`original`](Self::original).
    #[must_use]
    pub const fn key(&self) -> Option<&GroupKey> {
        self.record.key()
    }

    /// The payload, empty for a tombstone (see [`Record::payload`] to tell the two apart).
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        self.record.payload().map_or(&[], |payload| &payload[..])
    }

    /// The headers.
    #[must_use]
    pub const fn headers(&self) -> &Headers {
        self.record.headers()
    }
}
