//! A JSON codec based on serde.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::Codec;
use super::json_numbers::keep_numbers;
use crate::failure::BoxError;
use crate::{Error, ErrorKind};

/// A [`Codec`] that stores values as JSON and upgrades payloads of older schema versions.
///
/// ```
/// use procession_core::{Json, Record};
/// use serde::{Deserialize, Serialize};
/// use serde_json::{Value, json};
///
/// #[derive(Debug, PartialEq, Serialize, Deserialize)]
/// struct Order { items: Vec<String>, currency: String }
///
/// // Version 2 of the schema.
/// #[derive(Serialize, Deserialize)]
/// struct OrderV2 { item: String, currency: String }
///
/// let orders = Json::<Order>::version(3)
///     .wait_for_newer()
///     .upgrade(1, |mut old: Value| {
///         old["currency"] = json!("EUR");
///         Ok(old)
///     })
///     .upgrade(2, |old: OrderV2| Ok(Order { items: vec![old.item], currency: old.currency }));
///
/// // A record without the header has version 1.
/// let old = Record::new("order-7", r#"{"item": "lamp"}"#);
/// let order = Order { items: vec!["lamp".into()], currency: "EUR".into() };
/// assert_eq!(old.decode(&orders)?, order);
///
/// let new = Record::encode("order-8", &order, &orders)?;
/// assert_eq!(new.headers().get("procession-schema"), Some(&b"3"[..]));
/// # Ok::<_, procession_core::Error>(())
/// ```
///
/// A backward-compatible change, such as a new field with `#[serde(default)]`, needs no new version
/// unless old programs must reject the new payloads.
///
/// # Absent payloads
/// A tombstone decodes as JSON `null`, and `null` encodes as a tombstone. So `Json<Option<Order>>`
/// maps tombstones to `None`, while `Json<Order>` fails to decode them. Upgrades are not applied to
/// `null`.
pub struct Json<T> {
    version: u32,
    upgrades: BTreeMap<u32, Arc<Upgrade>>,
    waits_for_newer: bool,
    /// `None` if `T` need not implement `Serialize`.
    encode: Option<Encode<T>>,
}

type Encode<T> = fn(&T) -> serde_json::Result<Vec<u8>>;

/// Converts a JSON text to the next schema version.
type Upgrade = dyn Fn(&str) -> Result<String, BoxError> + Send + Sync;

impl<T: Serialize> Json<T> {
    /// Creates a codec for schema version 1, which is also the version of records without the
    /// header. For a type without `Serialize`, use [`read_only`](Self::read_only).
    #[must_use]
    pub const fn new() -> Self {
        Self::version(1)
    }

    /// Creates a codec for this schema version. Each older version needs an
    /// [`upgrade`](Self::upgrade); newer versions are rejected.
    #[must_use]
    pub const fn version(version: u32) -> Self {
        let encode: Encode<T> = serde_json::to_vec;
        Self { version, upgrades: BTreeMap::new(), waits_for_newer: false, encode: Some(encode) }
    }
}

impl<T> Json<T> {
    /// Like [`version`](Self::version), for a type that only implements `Deserialize`. Encoding fails. Records without
    /// the header have version 1.
    ///
    /// ```
    /// # use procession_core::{Json, Record};
    /// #[derive(serde::Deserialize)]
    /// struct Deposit { cents: u64 }
    ///
    /// let deposit: Deposit = Record::new("account-7", r#"{"cents": 950}"#).decode(&Json::read_only(1))?;
    /// assert_eq!(deposit.cents, 950);
    /// # Ok::<_, procession_core::Error>(())
    /// ```
    #[must_use]
    pub const fn read_only(version: u32) -> Self {
        Self { version, upgrades: BTreeMap::new(), waits_for_newer: false, encode: None }
    }

    /// Lets a record with a newer schema version wait for a reader that knows it, instead of failing as
    /// [`Corrupt`](crate::Class::Corrupt). Set it if a rolling deploy can raise the version, starting with the release
    /// before.
    ///
    /// The turn is [postponed](crate::Failure::postpone): it spends no attempt, and only the later records of its key
    /// wait. [`explain_group`](crate::Handle::explain_group) names both versions. There is no time limit, so a
    /// consumer with [`until_end`](crate::ConsumerBuilder::until_end) waits too.
    #[must_use]
    pub const fn wait_for_newer(mut self) -> Self {
        self.waits_for_newer = true;
        self
    }

    /// Adds a step that converts payloads from version `from` to `from + 1`. An old payload passes
    /// through every step from its own version, and is rejected if one is missing.
    ///
    /// A step takes and returns any serde types: a [`Value`], or structs that describe the two
    /// versions. If it fails, the record counts as corrupt and is not retried.
    ///
    /// A number that the step passes on keeps all its digits, also if a `Value` or an `f64` cannot hold them. To find
    /// such numbers in the result, the step is called a second time with slightly different ones.
    ///
    /// # Panics
    /// If `from` is not below the codec's version, or already has a step.
    #[must_use]
    pub fn upgrade<A, B, F>(mut self, from: u32, step: F) -> Self
    where
        A: DeserializeOwned,
        B: Serialize,
        F: Fn(A) -> Result<B, BoxError> + Send + Sync + 'static,
    {
        let version = self.version;
        assert!(
            from < version,
            "cannot upgrade from schema version {from}: the codec has version {version}"
        );
        let step = move |old: &str| Ok(serde_json::to_string(&step(serde_json::from_str(old)?)?)?);
        let before = self.upgrades.insert(from, Arc::new(step));
        assert!(before.is_none(), "duplicate upgrade from schema version {from}");
        self
    }

    fn apply_upgrades(&self, mut json: String, written: u32) -> Result<String, BoxError> {
        for from in written..self.version {
            let Some(step) = self.upgrades.get(&from) else {
                return Err(format!(
                    "no upgrade from schema version {from}; add one with `Json::upgrade`"
                )
                .into());
            };
            json = keep_numbers(&json, &**step).map_err(|cause| {
                let operation = format!("upgrade from schema version {from}");
                Error::new(ErrorKind::Corrupt, operation)
                    .with_hint("the upgrade step rejected the payload")
                    .caused_by(super::json_errors::without_value(cause))
            })?;
        }
        Ok(json)
    }
}

impl<T: DeserializeOwned> Codec for Json<T> {
    type Value = T;

    fn schema_version(&self) -> u32 {
        self.version
    }

    fn waits_for_newer(&self) -> bool {
        self.waits_for_newer
    }

    fn encode(&self, value: &T) -> Result<Option<Bytes>, BoxError> {
        let encode = self.encode.ok_or("the codec is read-only; create it with `Json::version`")?;
        let json = encode(value)?;
        Ok((json != b"null").then(|| json.into()))
    }

    fn decode(&self, payload: Option<&Bytes>, version: u32) -> Result<T, BoxError> {
        let Some(payload) = payload else { return Ok(serde_json::from_value(Value::Null)?) };
        // Windows tools write a UTF-8 byte order mark, which RFC 8259 lets a parser ignore.
        let payload = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
        if version == self.version {
            return Ok(serde_json::from_slice(payload)?);
        }
        if serde_json::from_slice::<Option<IgnoredAny>>(payload)?.is_none() {
            return Ok(serde_json::from_value(Value::Null)?);
        }
        let json = self.apply_upgrades(str::from_utf8(payload)?.to_owned(), version)?;
        Ok(serde_json::from_str(&json)?)
    }
}

impl<T: Serialize> Default for Json<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Clone for Json<T> {
    fn clone(&self) -> Self {
        Self { upgrades: self.upgrades.clone(), ..*self }
    }
}

impl<T> fmt::Debug for Json<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Json")
            .field("version", &self.version)
            .field("upgrades_from", &self.upgrades.keys())
            .field("waits_for_newer", &self.waits_for_newer)
            .finish()
    }
}
