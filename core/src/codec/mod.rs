//! Values in place of bytes.

#[cfg(feature = "json")]
mod json;
mod typed;

#[cfg(feature = "json")]
pub use json::Json;
pub use typed::{Typed, TypedBatch, typed, typed_batch, typed_blocking};

use std::any::type_name;
use std::sync::Arc;

use bytes::Bytes;

use crate::executor::Turn;
use crate::failure::{BoxError, Failure};
use crate::types::{GroupKey, Headers, Record};
use crate::{Error, ErrorKind};

/// The header that says by which schema version a payload was written, in decimal digits.
///
/// A record without it was written by version 1.
pub const SCHEMA_HEADER: &str = "procession-schema";

/// Turns values into payloads and back.
///
/// [`Record::encode`] makes a record of a value. [`typed`] turns a handler of values into a handler
/// of turns, so that decoding is *part of the turn*: a record that cannot be read is a failure of the
/// class [`Corrupt`](crate::Class::Corrupt), for which the consumer has its policy, and not the end of a
/// stream that other records are waiting in. A loop of the caller's own has [`Turn::decode`], and who
/// reads a log without a consumer has [`Record::decode`].
///
/// `Json` (feature `json`) is one for all types that serde knows. Another takes a few lines:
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
/// A log outlives the programs that filled it, and a replay meets what they wrote. So each record says
/// by which version of its schema it was written, in the header [`SCHEMA_HEADER`], and a reader
///
/// - decodes its own version,
/// - is told of an older one, and brings it up to date or refuses it,
/// - never sees a newer one: that is refused before, since it could only be misread. Update readers
///   before writers.
///
/// # Absent payloads
/// A record without a payload (a tombstone) is decoded like any other: the codec is given `None`, and
/// says whether that is a value. It may also encode a value as no payload at all.
pub trait Codec: Send + Sync {
    /// What a payload says.
    type Value;

    /// The version of the schema that [`encode`](Self::encode) writes, and the newest that
    /// [`decode`](Self::decode) knows. The first is 1; a format that needs no versions stays there.
    fn schema_version(&self) -> u32;

    /// The payload of this value; `None` for a tombstone.
    ///
    /// # Errors
    /// What keeps the value from being written.
    fn encode(&self, value: &Self::Value) -> Result<Option<Bytes>, BoxError>;

    /// The value of a payload that was written by this schema version, which is never above
    /// [`schema_version`](Self::schema_version).
    ///
    /// # Errors
    /// What keeps the payload from being read. It will fail again whatever happens: no I/O here.
    fn decode(&self, payload: Option<&Bytes>, version: u32) -> Result<Self::Value, BoxError>;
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
}

impl Record {
    /// A record of the group `key` with this value, and the schema version in its header.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) if the codec cannot write the value.
    pub fn encode<C: Codec + ?Sized>(
        key: impl Into<GroupKey>,
        value: &C::Value,
        codec: &C,
    ) -> Result<Self, Error> {
        let payload = codec.encode(value).map_err(|cause| {
            Error::new(ErrorKind::Config, format!("encode {}", type_name::<C::Value>()))
                .with_hint("this value cannot be written")
                .caused_by(cause)
        })?;
        let version = codec.schema_version().to_string();
        let headers = Headers::EMPTY.with(SCHEMA_HEADER, Some(version.as_bytes()));
        Ok(Self::from_parts(Some(key.into()), payload, headers, None))
    }

    /// The value of its payload.
    ///
    /// # Errors
    /// [`Version`](ErrorKind::Version) if it was written by a newer schema version than the codec
    /// knows, [`Corrupt`](ErrorKind::Corrupt) if it is no such value.
    pub fn decode<C: Codec + ?Sized>(&self, codec: &C) -> Result<C::Value, Error> {
        let error = |kind, hint| {
            Error::new(kind, format!("decode {}", type_name::<C::Value>())).with_hint(hint)
        };
        let written =
            schema_version(self.headers()).map_err(|hint| error(ErrorKind::Corrupt, hint))?;
        let known = codec.schema_version();
        if written > known {
            let hint =
                format!("written by schema version {written}, this reader knows up to {known}");
            return Err(error(ErrorKind::Version, hint));
        }
        codec.decode(self.payload(), written).map_err(|cause| {
            let what = if self.payload().is_some() { "payload" } else { "tombstone" };
            let hint = format!("the {what}, written by schema version {written}, is no such value");
            error(ErrorKind::Corrupt, hint).caused_by(cause)
        })
    }
}

/// By which version a payload was written, or what is wrong with the header that says so.
fn schema_version(headers: &Headers) -> Result<u32, String> {
    let Some(digits) = headers.get(SCHEMA_HEADER) else { return Ok(1) };
    let version = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
    version.ok_or_else(|| {
        let found = String::from_utf8_lossy(digits);
        format!("its header {SCHEMA_HEADER} is no version: {found:?}")
    })
}

impl Turn {
    /// The value of the head record. See [`typed`] for handlers that are given it.
    ///
    /// ```
    /// # use futures::TryStreamExt;
    /// # use procession_core::*;
    /// # async fn book(cents: u64) -> Result<(), BoxError> { Ok(()) }
    /// # async fn f(builder: ConsumerBuilder, codec: impl Codec<Value = u64>) -> Result<(), Error> {
    /// let codec = &codec;
    /// builder.stream()?.try_for_each_concurrent(64, |delivery| async move {
    ///     let result = match delivery.decode(codec) {
    ///         Ok(cents) => book(cents).await,
    ///         Err(failure) => Err(failure.into()),
    ///     };
    ///     delivery.finish(result)
    /// }).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// A failure of the class [`Corrupt`](crate::Class::Corrupt), caused by the error of
    /// [`Record::decode`].
    pub fn decode<C: Codec + ?Sized>(&self, codec: &C) -> Result<C::Value, Failure> {
        self.record().record.decode(codec).map_err(Failure::corrupt)
    }

    /// The values of its leading records, up to the first that cannot be decoded, and what is to be
    /// returned once *they* are done: `Ok` if they are all, else the failure of that one record.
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
                    let failure = Failure::corrupt(error).after_first(values.len() as u32);
                    return (values, Err(failure));
                }
            }
        }
        (values, Ok(()))
    }
}
