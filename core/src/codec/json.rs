//! JSON, by serde.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Codec;
use crate::failure::BoxError;
use crate::{Error, ErrorKind};

/// Values as JSON, with upgrades for what older programs wrote.
///
/// ```
/// use procession_core::{Json, Record};
/// use serde::{Deserialize, Serialize};
/// use serde_json::{Value, json};
///
/// #[derive(Debug, PartialEq, Serialize, Deserialize)]
/// struct Order { items: Vec<String>, currency: String }
///
/// // What the second version looked like.
/// #[derive(Serialize, Deserialize)]
/// struct OrderV2 { item: String, currency: String }
///
/// let orders = Json::<Order>::version(3)
///     .upgrade(1, |mut old: Value| {
///         old["currency"] = json!("EUR");
///         Ok(old)
///     })
///     .upgrade(2, |old: OrderV2| Ok(Order { items: vec![old.item], currency: old.currency }));
///
/// // From before there were versions.
/// let old = Record::new("order-7", r#"{"item": "lamp"}"#);
/// let order = Order { items: vec!["lamp".into()], currency: "EUR".into() };
/// assert_eq!(old.decode(&orders)?, order);
///
/// let new = Record::encode("order-8", &order, &orders)?;
/// assert_eq!(new.headers().get("procession-schema"), Some(&b"3"[..]));
/// # Ok::<_, procession_core::Error>(())
/// ```
///
/// A change that old payloads can be read with as they are (a field with `#[serde(default)]`) needs no
/// new version, unless old programs must not read the new ones.
///
/// # Absent payloads
/// A record without a payload reads as JSON's `null`, and a value that is `null` is written as a record
/// without a payload. So `Json<Option<Order>>` sends and reads tombstones as `None`, and for
/// `Json<Order>` a tombstone is no order. No upgrade is given `null`.
pub struct Json<T> {
    version: u32,
    upgrades: BTreeMap<u32, Arc<Upgrade>>,
    value: PhantomData<fn() -> T>,
}

/// From one version to the next.
type Upgrade = dyn Fn(Value) -> Result<Value, BoxError> + Send + Sync;

impl<T> Json<T> {
    /// The first schema version: what a record without the header is taken for.
    #[must_use]
    pub const fn new() -> Self {
        Self::version(1)
    }

    /// Writes this schema version, and reads it. Older ones need an [`upgrade`](Self::upgrade) each;
    /// newer ones are refused.
    #[must_use]
    pub const fn version(version: u32) -> Self {
        Self { version, upgrades: BTreeMap::new(), value: PhantomData }
    }

    /// Brings payloads of the version `from` to the one after it. An old payload goes through all
    /// steps from its own version on; one whose next step is missing is refused.
    ///
    /// A step takes and gives what serde can read and write: a [`Value`], or types that are kept for
    /// what the versions looked like. An error in it is no transient one: the record counts as corrupt.
    ///
    /// # Panics
    /// If `from` is not an older version than this codec's, or has its step already.
    #[must_use]
    pub fn upgrade<A, B, F>(mut self, from: u32, step: F) -> Self
    where
        A: DeserializeOwned,
        B: Serialize,
        F: Fn(A) -> Result<B, BoxError> + Send + Sync + 'static,
    {
        let version = self.version;
        assert!(from < version, "an upgrade from schema version {from}, in a codec of {version}");
        let step = move |old| Ok(serde_json::to_value(step(serde_json::from_value(old)?)?)?);
        let before = self.upgrades.insert(from, Arc::new(step));
        assert!(before.is_none(), "two upgrades from schema version {from}");
        self
    }

    fn apply_upgrades(&self, mut value: Value, written: u32) -> Result<Value, BoxError> {
        for from in written..self.version {
            let Some(step) = self.upgrades.get(&from) else {
                return Err(format!("there is no upgrade from schema version {from}").into());
            };
            value = step(value).map_err(|cause| {
                let operation = format!("upgrade from schema version {from}");
                Error::new(ErrorKind::Corrupt, operation)
                    .with_hint("the payload is not what this step expects")
                    .caused_by(cause)
            })?;
        }
        Ok(value)
    }
}

impl<T: Serialize + DeserializeOwned> Codec for Json<T> {
    type Value = T;

    fn schema_version(&self) -> u32 {
        self.version
    }

    fn encode(&self, value: &T) -> Result<Option<Bytes>, BoxError> {
        let json = serde_json::to_vec(value)?;
        Ok((json != b"null").then(|| json.into()))
    }

    fn decode(&self, payload: Option<&Bytes>, version: u32) -> Result<T, BoxError> {
        let Some(payload) = payload else { return Ok(serde_json::from_value(Value::Null)?) };
        // Windows tools write a UTF-8 byte order mark, which RFC 8259 lets a parser ignore.
        let payload = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
        if version == self.version {
            return Ok(serde_json::from_slice(payload)?);
        }
        let old: Value = serde_json::from_slice(payload)?;
        let value = if old.is_null() { old } else { self.apply_upgrades(old, version)? };
        Ok(serde_json::from_value(value)?)
    }
}

impl<T> Default for Json<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Clone for Json<T> {
    fn clone(&self) -> Self {
        Self { version: self.version, upgrades: self.upgrades.clone(), value: PhantomData }
    }
}

impl<T> fmt::Debug for Json<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Json")
            .field("version", &self.version)
            .field("upgrades_from", &self.upgrades.keys())
            .finish()
    }
}
