//! Keeps dead letters valid when their source log gets another identity; see [`Log::former_uuid`].
//!
//! Readers replace the former identity in each record with the current one. A consumer knows both from its source log,
//! and adds the former one to its `claimed` records for readers that have only the dead-letter log.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use async_trait::async_trait;

use super::letter::{LETTER_HEADER, log_of, text_of};
use crate::Error;
use crate::log::{Appending, Batch, Chunk, CleanupPolicy, Log, LogInfo, Position, Version, Want};
use crate::store::OffsetStore;
use crate::sync::{Mutex, lock};
use crate::types::{Budget, Headers, LogUuid, Offset, Partition, Record, Stored};

const FORMER_HEADER: &str = "procession-former-log";
/// A [`LogUuid`] in a header has this many hexadecimal digits.
const DIGITS: usize = 32;

/// The current identities of source logs, by their former ones. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Renames(Arc<Mutex<HashMap<LogUuid, LogUuid>>>);

impl Renames {
    /// Adds the former identity of `source`, if it has one, to the control record of a claim.
    pub(crate) fn announce(claimed: Record, source: &dyn Log) -> Record {
        match source.former_uuid() {
            Some(former) => claimed.with_header(FORMER_HEADER, former.to_string()),
            None => claimed,
        }
    }

    pub(crate) fn note_source(&self, source: &dyn Log) {
        if let Some(former) = source.former_uuid() {
            let current = source.info().uuid;
            lock(&self.0).insert(former, current);
        }
    }

    /// Takes a control record whose source log is `current`.
    pub(super) fn note_control(&self, stored: &Stored, current: LogUuid) {
        if let Some(former) = text_of(stored, FORMER_HEADER).and_then(log_of) {
            lock(&self.0).insert(former, current);
        }
    }

    pub(super) fn is_former(&self, log: LogUuid) -> bool {
        lock(&self.0).contains_key(&log)
    }

    /// A view of a dead-letter log whose records name their sources by the current identities.
    pub(crate) fn apply_to(&self, log: Arc<dyn Log>) -> Arc<dyn Log> {
        Arc::new(Renamed { log, renames: self.clone() })
    }

    fn rename(&self, records: &mut [Stored]) {
        let current = lock(&self.0);
        if !current.is_empty() {
            for stored in records {
                if let Some(record) = renamed(stored, &current) {
                    stored.record = record;
                }
            }
        }
    }
}

/// `None` unless the record names a source by its former identity.
fn renamed(stored: &Stored, current: &HashMap<LogUuid, LogUuid>) -> Option<Record> {
    let digits = text_of(stored, LETTER_HEADER)?.split_once(" log=")?.1.get(..DIGITS)?;
    let log = current.get(&log_of(digits)?)?.to_string();
    let (record, encoded) = (&stored.record, stored.headers().encoded());
    let start = digits.as_ptr().addr() - encoded.as_ptr().addr();
    let headers = [&encoded[..start], log.as_bytes(), &encoded[start + DIGITS..]].concat();
    let (key, payload) = (record.key().cloned(), record.payload().cloned());
    Some(Record::from_parts(
        key,
        payload,
        Headers::decode(headers.into()).ok()?,
        record.timestamp(),
    ))
}

/// Forwards what the users of a dead-letter log call.
struct Renamed {
    log: Arc<dyn Log>,
    renames: Renames,
}

#[async_trait]
impl Log for Renamed {
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let mut chunks = self.log.read(wants, max).await?;
        chunks.iter_mut().for_each(|chunk| self.renames.rename(&mut chunk.records));
        Ok(chunks)
    }

    fn info(&self) -> Arc<LogInfo> {
        self.log.info()
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        self.log.cleanup_policy()
    }

    fn own_store(&self) -> Option<Arc<dyn OffsetStore>> {
        self.log.own_store()
    }

    fn uncommitted(&self) -> Option<Arc<dyn Log>> {
        self.log.uncommitted().map(|view| self.renames.apply_to(view))
    }

    fn former_uuid(&self) -> Option<LogUuid> {
        self.log.former_uuid()
    }

    fn appends_without_gaps(&self) -> bool {
        self.log.appends_without_gaps()
    }

    fn append(&self, batch: Batch) -> Appending {
        self.log.append(batch)
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.log.ends(at).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        self.log.end(partition, at).await
    }

    fn readable_partitions(&self) -> NonZeroU32 {
        self.log.readable_partitions()
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.log.changed(seen).await
    }
}
