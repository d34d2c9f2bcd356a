//! Copies fetched records into the read-ahead buffer of their partition.

use procession_core::{Offset, PartitionId, RoutingEpoch, Stored};

use crate::group::state::FetchBuffers;
use crate::native::Message;
use crate::support::buffers::BufferPool;
use crate::support::partition_id;

#[derive(Debug)]
pub(super) struct RecordIntake {
    /// Caches the log index for each address of a librdkafka topic handle.
    topic_ids: Vec<(usize, usize)>,
    pool: BufferPool,
}

impl RecordIntake {
    pub(super) fn new() -> Self {
        Self { topic_ids: Vec::new(), pool: BufferPool::new(4 << 20) }
    }

    /// Buffers a record if its partition wants it. `topics` is indexed by log. Returns the place of a
    /// record that shows that the log was truncated.
    pub(super) fn take(
        &mut self,
        message: Message<'_>,
        topics: &[String],
        buffers: &mut FetchBuffers,
    ) -> Option<(PartitionId, Offset)> {
        let log = self.log_of(message, topics)?;
        let partition = partition_id(log, message.partition());
        // Offsets of records are never negative.
        let offset = Offset::new(message.offset().unsigned_abs());
        let leader_epoch = message.leader_epoch();
        if !buffers.epochs(partition)?.observe(offset, leader_epoch) {
            return Some((partition, offset));
        }
        if buffers.wants(partition, offset) {
            let (record, log_time) = message.copy(|key, payload| self.pool.join(key, payload));
            let routing = RoutingEpoch::new(1);
            let stored = Stored { offset, sequence: None, log_time, routing, record };
            buffers.push(partition, stored, leader_epoch);
        }
        None
    }

    /// Clears the cache, because librdkafka may reuse an address for another topic.
    pub(super) fn forget_topic_ids(&mut self) {
        self.topic_ids.clear();
    }

    fn log_of(&mut self, message: Message<'_>, topics: &[String]) -> Option<usize> {
        let id = message.topic_id();
        if let Some((_, log)) = self.topic_ids.iter().find(|(known, _)| *known == id) {
            return Some(*log);
        }
        let log = topics.iter().position(|topic| topic == message.topic())?;
        self.topic_ids.push((id, log));
        Some(log)
    }
}
