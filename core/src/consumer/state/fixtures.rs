//! Values for the unit tests of the components.

use std::sync::Arc;

use crate::executor::{Scope, Turn, TurnId};
use crate::log::Chunk;
use crate::store::Key;
use crate::types::{
    Claim, Epoch, LogId, LogUuid, Offset, OneOrMany, Partition, PartitionId, Record, RoutingEpoch,
    Stored, Timestamp,
};

pub(super) const PARTITION: PartitionId = PartitionId::new(LogId::new(0), Partition::new(0));
pub(super) const CLAIM: Claim = Claim { partition: PARTITION, epoch: Epoch::FIRST };

pub(super) fn next_claim() -> Claim {
    Claim { epoch: CLAIM.epoch.next().unwrap(), ..CLAIM }
}

pub(super) fn key() -> Arc<Key> {
    let (log, partition) = (LogUuid::from_u128(1), PARTITION.partition);
    Arc::new(Key { subscription: "test".into(), log, partition })
}

pub(super) fn scope(group: &'static str) -> Scope {
    Scope::new(PARTITION, group)
}

pub(super) fn stored(offset: u64, record: Record) -> Stored {
    let (log_time, routing) = (Timestamp::default(), RoutingEpoch::default());
    Stored { offset: Offset::new(offset), sequence: None, log_time, routing, record }
}

/// One record for each of these groups, from offset `from`.
pub(super) fn chunk(from: u64, groups: impl IntoIterator<Item = impl ToString>) -> Chunk {
    let records = groups.into_iter().map(|group| Record::new(group.to_string(), "body"));
    let records: Vec<_> = (from..).zip(records).map(|(at, record)| stored(at, record)).collect();
    let next = Offset::new(from + records.len() as u64);
    Chunk { partition: PARTITION.partition, records, next }
}

/// The first attempt at one record.
pub(super) fn turn(offset: u64, group: &str) -> Turn {
    let (id, record) =
        (TurnId { index: offset as u32, generation: 0 }, chunk(offset, [group]).records.remove(0));
    Turn::new(id, CLAIM, std::num::NonZeroU32::MIN, OneOrMany::One(record))
}
