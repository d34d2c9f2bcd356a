//! Replaces the key of a record with an ordering key, and restores it.
//!
//! The original key travels in a header, so it passes through any executor and any dead-letter log.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use siphasher::sip::SipHasher13;

use super::{GroupKey, Record, Stored};
use crate::failure::panic_message;

/// The group of the records for which the [key extractor](crate::ConsumerBuilder::ordering_key) returned no key
/// or panicked. Pass it to [`Handle::explain_group`](crate::Handle::explain_group) or
/// [`Letters::redrive`](crate::Letters::redrive) like any other key.
pub const UNKEYED_GROUP: &str = "procession-unkeyed";

/// Follows the record's own headers.
const RECORD_KEY_HEADER: &str = "procession-record-key";
/// Follows [`RECORD_KEY_HEADER`] in the [`UNKEYED_GROUP`].
const KEY_ERROR_HEADER: &str = "procession-key-error";
/// Longer errors are truncated, so that the dead letter fits its log.
const ERROR_CHARS_MAX: usize = 256;

type Extract = dyn Fn(&Record) -> Option<GroupKey> + Send + Sync;

/// The user's function from a record to its ordering key. It must not be called under the engine lock.
#[derive(Clone)]
pub(crate) struct KeyExtractor {
    name: Arc<str>,
    extract: Arc<Extract>,
}

impl KeyExtractor {
    pub(crate) fn new(name: Arc<str>, extract: Arc<Extract>) -> Self {
        Self { name, extract }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// A stable hash of the name, in 30 bits. Never 0, which stands for no extractor.
    pub(crate) fn id(&self) -> u32 {
        (SipHasher13::new().hash(self.name.as_bytes()) as u32 >> 2).max(1)
    }

    /// Returns a copy of the record with its ordering key. The copy is always larger. Unless the consumer
    /// `accepts_absent` keys, a record without one goes to the [`UNKEYED_GROUP`].
    pub(crate) fn rekey(&self, record: &Record, accepts_absent: bool) -> Record {
        let mut headers = record.headers().with(RECORD_KEY_HEADER, record.key().map(AsRef::as_ref));
        let key = self.key_of(record, accepts_absent).unwrap_or_else(|cause| {
            let cause: String = cause.chars().take(ERROR_CHARS_MAX).collect();
            let error = format!("key extractor {:?} {cause}", self.name);
            headers = headers.with(KEY_ERROR_HEADER, Some(error.as_bytes()));
            Some(UNKEYED_GROUP.into())
        });
        Record::from_parts(key, record.payload().cloned(), headers, record.timestamp())
    }

    pub(crate) fn key_of(
        &self,
        record: &Record,
        accepts_absent: bool,
    ) -> Result<Option<GroupKey>, String> {
        match catch_unwind(AssertUnwindSafe(|| (self.extract)(record))) {
            Ok(None) if !accepts_absent => Err("found no key in the record".to_owned()),
            Ok(Some(key)) if key == UNKEYED_GROUP => {
                Err(format!("returned the reserved key {key}"))
            }
            Ok(key) => Ok(key),
            Err(panic) => Err(format!("panicked: {}", panic_message(&*panic))),
        }
    }

    /// Why a rekeyed record has no ordering key, if it is in the [`UNKEYED_GROUP`].
    pub(crate) fn error_of(stored: &Stored) -> Option<String> {
        stored.key().filter(|key| **key == UNKEYED_GROUP)?;
        let error = stored.headers().get(KEY_ERROR_HEADER).unwrap_or_default();
        Some(String::from_utf8_lossy(error).into_owned())
    }
}

impl Stored {
    /// The record as its producer wrote it, before a [key extractor](crate::ConsumerBuilder::ordering_key)
    /// replaced its key and appended the header `procession-record-key`. Without that header, it is a copy of
    /// [`record`](Self::record). Use it to read the producer's key, or to send the record to another log.
    #[must_use]
    pub fn original(&self) -> Record {
        let record = &self.record;
        let Some((own, mut added)) = record.headers().split_at_last(RECORD_KEY_HEADER) else {
            return record.clone();
        };
        let key = added.next().and_then(|(_, key)| key);
        let key = key.map(|key| record.headers().encoded().slice_ref(key).into());
        Record::from_parts(key, record.payload().cloned(), own, record.timestamp())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Headers, Offset, RoutingEpoch, Timestamp};

    fn rekey(record: &Record, accepts_absent: bool) -> Stored {
        let extract = |record: &Record| {
            let payload = record.payload()?;
            assert!(!payload.starts_with(b"!"), "{}", "é".repeat(1000));
            Some(payload.clone().into())
        };
        let record =
            KeyExtractor::new("id".into(), Arc::new(extract)).rekey(record, accepts_absent);
        let (log_time, routing) = (Timestamp::default(), RoutingEpoch::new(1));
        Stored { offset: Offset::ZERO, sequence: None, log_time, routing, record }
    }

    #[test]
    fn the_original_is_restored_whatever_its_key_and_headers() {
        let forwarded = rekey(&Record::new("first", "!"), false).record;
        let headers = [Headers::EMPTY, Headers::EMPTY.with("a", None), forwarded.headers().clone()];
        for key in [None, Some(""), Some("key")] {
            for (headers, payload) in headers.iter().flat_map(|it| [(it, "id"), (it, "!")]) {
                let (key, payload) = (key.map(GroupKey::from), Some(payload.into()));
                let record = Record::from_parts(key, payload, headers.clone(), None);
                let stored = rekey(&record, false);
                assert_eq!(stored.original(), record);
                assert_eq!(KeyExtractor::error_of(&stored).is_some(), stored.payload() == b"!");
                assert!(stored.record.size_bytes() > record.size_bytes());
            }
        }
    }

    #[test]
    fn the_id_is_stable() {
        assert_eq!(KeyExtractor::new("account".into(), Arc::new(|_| None)).id(), 685_379_672);
    }

    #[test]
    fn only_a_missing_key_can_be_accepted() {
        let error = |payload: Option<&'static str>, accepts_absent| {
            let record = Record::new("key", "").with_payload(payload.map(Into::into));
            KeyExtractor::error_of(&rekey(&record, accepts_absent))
        };
        assert_eq!(error(None, true), None);
        assert_eq!(error(None, false).unwrap(), "key extractor \"id\" found no key in the record");
        assert!(error(Some(UNKEYED_GROUP), true).unwrap().contains("reserved key"));
        let panic = error(Some("!"), true).unwrap();
        assert!(panic.contains("panicked: é") && panic.len() < 600, "{panic}");
    }
}
