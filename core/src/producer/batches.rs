//! Divides the records of `send_many` into batches.

use std::time::SystemTime;

use super::queue::Caller;
use super::tracking::Tracking;
use super::{Producer, SendingMany, bytes_in_flight};
use crate::log::Batch;
use crate::types::{AbsentKey, Budget, OneOrMany, Partition, Record, Timestamp};

/// `send_many` appends batches of at most this many bytes and records. A log can then write one while the
/// next is prepared, and other senders wait only briefly for its lock.
const BATCH_BYTES_MAX: u64 = 256 << 10;
const BATCH_RECORDS_MAX: u64 = 1024;

/// The records of `send_many` that are not routed and appended yet.
#[derive(Default)]
struct OpenBatch {
    records: Vec<(Partition, Record)>,
    tracking: Vec<Tracking>,
    bytes: u64,
    /// The timestamp of those that had none.
    time: Option<Timestamp>,
}

impl Producer {
    /// Only the last append may block, so that the log writes the earlier ones meanwhile.
    pub(super) fn send_batches(
        &self,
        records: &mut dyn Iterator<Item = Record>,
        last: Caller,
    ) -> SendingMany {
        let bytes_max = self.shared.queue.bytes_max().min(BATCH_BYTES_MAX);
        self.send_in_batches_of(Budget::new(BATCH_RECORDS_MAX, bytes_max), records, last)
    }

    /// Sends a batch of a [`Page`](crate::Page) in one append.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub fn send_undivided(&self, records: impl IntoIterator<Item = Record>) -> SendingMany {
        self.send_in_batches_of(Budget::MAX, &mut records.into_iter(), Caller::Async)
    }

    /// Whether one such append leaves no gap among records with the key of this one.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn sends_without_gaps(&self, record: &Record) -> bool {
        (record.key().is_some() || self.shared.absent_key == AbsentKey::Serial)
            && self.shared.log.appends_without_gaps()
            && !self.sends_singly()
    }

    fn send_in_batches_of(
        &self,
        max: Budget,
        records: &mut dyn Iterator<Item = Record>,
        last: Caller,
    ) -> SendingMany {
        let (mut sending, mut batch) = (SendingMany::new(), OpenBatch::default());
        let singly = self.sends_singly();
        while let Some(record) = records.next() {
            if singly || self.is_refused(&record) {
                self.append_batch(&mut batch, Caller::Async, &mut sending);
                sending.push_one(self.send(record));
                continue;
            }
            let (record, tracking) = self.track(record);
            let bytes = bytes_in_flight(&record);
            if batch.bytes + bytes > max.bytes || batch.records.len() as u64 == max.records {
                self.append_batch(&mut batch, Caller::Async, &mut sending);
            }
            if batch.records.is_empty() {
                let expected = (records.size_hint().0 as u64).min(max.bytes / bytes);
                batch.records.reserve(expected.min(max.records) as usize + 1);
            }
            let now = || *batch.time.get_or_insert_with(|| SystemTime::now().into());
            let record = self.prepare(record, now);
            batch.records.push((Partition::new(0), record));
            batch.tracking.push(tracking);
            batch.bytes += bytes;
        }
        self.append_batch(&mut batch, last, &mut sending);
        sending
    }

    fn sends_singly(&self) -> bool {
        // In a stamped batch, a refused record would leave a gap in the numbers of the later ones.
        let singly = self.shared.enlisted.is_some();
        #[cfg(feature = "record")]
        let singly = singly || self.shared.observing.get().is_some();
        singly
    }

    fn append_batch(&self, batch: &mut OpenBatch, caller: Caller, sending: &mut SendingMany) {
        let OpenBatch { mut records, tracking, bytes, .. } = std::mem::take(batch);
        if records.is_empty() {
            return;
        }
        // Routed only now, because the log may be resized while a slow iterator runs.
        let info = self.shared.log.info();
        for (partition, record) in &mut records {
            *partition = self.route(&info, record);
        }
        let (records, durability) = (OneOrMany::Many(records), self.shared.durability);
        let batch = Batch { records, durability, stamp: None, permit: None };
        sending
            .push_batch(self.shared.queue.submit(&self.shared.log, batch, bytes, caller), tracking);
    }
}
