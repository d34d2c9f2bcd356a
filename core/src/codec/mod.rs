//! Typed payloads: encoding, decoding and schema versions.

#[cfg(feature = "json")]
mod json;
#[cfg(feature = "json")]
mod json_errors;
#[cfg(feature = "json")]
mod json_numbers;
mod typed;

#[cfg(feature = "json")]
pub use json::Json;
pub use typed::{Typed, TypedBatch, typed, typed_batch, typed_blocking};

use std::any::type_name;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::executor::Turn;
use crate::failure::{BoxError, Failure};
use crate::types::{GroupKey, Headers, Record};
use crate::{Error, ErrorKind};

/// The header that holds a payload's schema version, in decimal.
///
/// A record without it has version 1.
pub const SCHEMA_HEADER: &str = "procession-schema";

/// How often a record that waits for a newer reader is tried. A new owner tries it at once.
const NEWER_READER_WAIT: Duration = Duration::from_secs(30);

/// Converts between values and payloads.
///
/// [`Record::encode`] creates a record from a value, and [`typed`] adapts a handler that takes
/// values. Decoding is part of the turn, so an undecodable record is a
/// [`Corrupt`](crate::Class::Corrupt) failure that the consumer's policy handles. With a stream of
/// deliveries use [`Turn::decode`]; without a consumer use [`Record::decode`].
///
/// `Json` (feature `json`) supports any serde type. A custom codec is short:
///
/// ```
/// use bytes::Bytes;
/// use procession_core::{BoxError, Codec, Record};
///
/// /// Amounts in cents, as decimal digits.
/// struct Cents;
///
/// impl Codec for Cents {
///     type Value = u64;
///
///     fn schema_version(&self) -> u32 {
///         1
///     }
///
///     fn encode(&self, cents: &u64) -> Result<Option<Bytes>, BoxError> {
///         Ok(Some(cents.to_string().into()))
///     }
///
///     fn decode(&self, payload: Option<&Bytes>, _version: u32) -> Result<u64, BoxError> {
///         let digits = payload.ok_or("an account is never deleted")?;
///         Ok(std::str::from_utf8(digits)?.parse()?)
///     }
/// }
///
/// # fn main() -> Result<(), procession_core::Error> {
/// let record = Record::encode("account-7", &1250, &Cents)?;
/// assert_eq!(record.payload().unwrap(), "1250");
/// assert_eq!(record.decode(&Cents)?, 1250);
/// # Ok(()) }
/// ```
///
/// # Schema versions
/// A log may hold records from older versions of a program. Each record stores its schema version
/// in the [`SCHEMA_HEADER`] header:
///
/// - The codec's own version is decoded directly.
/// - An older version is passed to [`decode`](Self::decode), which upgrades or rejects it.
/// - A newer version is rejected before `decode` is called. Deploy readers before writers, or
///   let such records wait with `Json::wait_for_newer` or [`waits_for_newer`](Self::waits_for_newer).
///
/// # Absent payloads
/// For a tombstone, `decode` receives `None` and decides whether that is a valid value. `encode`
/// may return `None` to write a tombstone.
///
/// # For implementors
/// `decode` must be deterministic and do no I/O, because its errors are never retried.
pub trait Codec: Send + Sync {
    /// The type of the decoded value.
    type Value;

    /// The schema version that [`encode`](Self::encode) writes, and the newest that
    /// [`decode`](Self::decode) supports. Starts at 1; an unversioned format always returns 1.
    fn schema_version(&self) -> u32;

    /// Encodes a value; `None` is a tombstone.
    ///
    /// # Errors
    /// If the value cannot be encoded.
    fn encode(&self, value: &Self::Value) -> Result<Option<Bytes>, BoxError>;

    /// Decodes a payload that was written with schema `version`, which is never above
    /// [`schema_version`](Self::schema_version).
    ///
    /// # Errors
    /// If the payload is invalid. The error is not retried.
    fn decode(&self, payload: Option<&Bytes>, version: u32) -> Result<Self::Value, BoxError>;

    /// Whether a turn whose record has a newer version is [postponed](Failure::postpone) until a reader knows that version.
    /// By default it fails as [`Corrupt`](crate::Class::Corrupt). A codec that wraps another must forward this.
    ///
    /// The turn spends no attempt, and only the later records of its key wait. There is no time limit.
    fn waits_for_newer(&self) -> bool {
        false
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: Codec + ?Sized> Codec for &C {
    type Value = C::Value;

    fn schema_version(&self) -> u32 {
        (**self).schema_version()
    }
    fn encode(&self, value: &C::Value) -> Result<Option<Bytes>, BoxError> {
        (**self).encode(value)
    }
    fn decode(&self, payload: Option<&Bytes>, version: u32) -> Result<C::Value, BoxError> {
        (**self).decode(payload, version)
    }
    fn waits_for_newer(&self) -> bool {
        (**self).waits_for_newer()
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: Codec + ?Sized> Codec for Arc<C> {
    type Value = C::Value;

    fn schema_version(&self) -> u32 {
        (**self).schema_version()
    }
    fn encode(&self, value: &C::Value) -> Result<Option<Bytes>, BoxError> {
        (**self).encode(value)
    }
    fn decode(&self, payload: Option<&Bytes>, version: u32) -> Result<C::Value, BoxError> {
        (**self).decode(payload, version)
    }
    fn waits_for_newer(&self) -> bool {
        (**self).waits_for_newer()
    }
}

impl Record {
    /// Creates a record from a value, with the codec's schema version in [`SCHEMA_HEADER`].
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) if the codec cannot encode the value.
    pub fn encode<C: Codec + ?Sized>(
        key: impl Into<GroupKey>,
        value: &C::Value,
        codec: &C,
    ) -> Result<Self, Error> {
        let payload = codec.encode(value).map_err(|cause| {
            Error::new(ErrorKind::Config, format!("encode {}", type_name::<C::Value>()))
                .with_hint("the codec rejected the value")
                .caused_by(cause)
        })?;
        let version = codec.schema_version().to_string();
        let headers = Headers::EMPTY.with(SCHEMA_HEADER, Some(version.as_bytes()));
        Ok(Self::from_parts(Some(key.into()), payload, headers, None))
    }

    /// Decodes the payload.
    ///
    /// # Errors
    /// [`Version`](ErrorKind::Version) if its schema version is newer than the codec's;
    /// [`Corrupt`](ErrorKind::Corrupt) if the payload or the version header is invalid.
    pub fn decode<C: Codec + ?Sized>(&self, codec: &C) -> Result<C::Value, Error> {
        let error = |kind, hint| {
            Error::new(kind, format!("decode {}", type_name::<C::Value>())).with_hint(hint)
        };
        let written =
            schema_version(self.headers()).map_err(|hint| error(ErrorKind::Corrupt, hint))?;
        let known = codec.schema_version();
        if written > known {
            let hint = format!(
                "schema version {written} is newer than this codec's version {known}; \
                 upgrade the reader"
            );
            return Err(error(ErrorKind::Version, hint));
        }
        codec.decode(self.payload(), written).map_err(|cause| {
            let what = if self.payload().is_some() { "payload" } else { "tombstone" };
            let hint = format!("cannot decode the {what} (schema version {written}) as this type");
            #[cfg(feature = "json")]
            let cause = json_errors::without_value(cause);
            error(ErrorKind::Corrupt, hint).caused_by(cause)
        })
    }
}

/// The failure of a turn whose record cannot be decoded.
fn failure_of<C: Codec + ?Sized>(error: Error, codec: &C) -> Failure {
    match error.kind() {
        ErrorKind::Version if codec.waits_for_newer() => {
            Failure::postpone_for(error, NEWER_READER_WAIT)
        }
        _ => Failure::corrupt(error),
    }
}

/// Parses the schema version header. The error is a hint for the user.
fn schema_version(headers: &Headers) -> Result<u32, String> {
    let Some(digits) = headers.get(SCHEMA_HEADER) else { return Ok(1) };
    let version = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
    version.ok_or_else(|| {
        let found = String::from_utf8_lossy(digits);
        format!("header {SCHEMA_HEADER} is not a version number: {found:?}")
    })
}

impl Turn {
    /// Decodes the first record of the turn. [`typed`] does this for a handler.
    ///
    /// ```
    /// # use futures::TryStreamExt;
    /// # use procession_core::*;
    /// # async fn book(cents: u64) -> Result<(), BoxError> { Ok(()) }
    /// # async fn f(builder: ConsumerBuilder, codec: impl Codec<Value = u64>) -> Result<(), Error> {
    /// let codec = &codec;
    /// builder.stream()?.try_for_each_concurrent(None, |delivery| async move {
    ///     delivery.run(|turn| async move { book(turn.decode(codec)?).await }).await;
    ///     Ok(())
    /// }).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// A [`Corrupt`](crate::Class::Corrupt) failure whose source is the error of
    /// [`Record::decode`]. With `Json::wait_for_newer`, a newer version is [postponed](Failure::postpone) instead.
    pub fn decode<C: Codec + ?Sized>(&self, codec: &C) -> Result<C::Value, Failure> {
        self.record().record.decode(codec).map_err(|error| failure_of(error, codec))
    }

    /// Decodes the records of the turn up to the first invalid one.
    ///
    /// Also returns the result for the handler to return after it has processed those values: `Ok`
    /// if all records were decoded, otherwise the failure of the invalid record.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use procession_core::*;
    /// # fn book(cents: &[u64]) -> Result<(), BoxError> { Ok(()) }
    /// # async fn f(builder: ConsumerBuilder, codec: impl Codec<Value = u64> + 'static) -> Result<(), Error> {
    /// builder.batch(100, Duration::ZERO).run_blocking(4, move |turn| {
    ///     let (cents, end) = turn.decode_all(&codec);
    ///     book(&cents)?;
    ///     Ok::<_, BoxError>(end?)
    /// }).await?;
    /// # Ok(()) }
    /// ```
    pub fn decode_all<C: Codec + ?Sized>(&self, codec: &C) -> (Vec<C::Value>, Result<(), Failure>) {
        let mut values = Vec::with_capacity(self.records().len());
        for stored in self.records() {
            match stored.record.decode(codec) {
                Ok(value) => values.push(value),
                Err(error) => {
                    let failure = failure_of(error, codec).after_first(values.len() as u32);
                    return (values, Err(failure));
                }
            }
        }
        (values, Ok(()))
    }
}
