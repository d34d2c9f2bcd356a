//! Values for the unit and interleaving tests of the consumer.

use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;

use crate::Error;
use crate::executor::{Scope, Turn, TurnId};
use crate::log::Chunk;
use crate::membership::Seat;
use crate::store::Key;
use crate::types::{
    Budget, Claim, Epoch, LogId, LogUuid, Offset, OneOrMany, Partition, PartitionId, Record,
    RoutingEpoch, Stored, Timestamp,
};

pub(crate) const PARTITION: PartitionId = PartitionId::new(LogId::new(0), Partition::new(0));
pub(crate) const CLAIM: Claim = Claim { partition: PARTITION, epoch: Epoch::FIRST };

pub(crate) fn next_claim() -> Claim {
    Claim { epoch: CLAIM.epoch.next().unwrap(), ..CLAIM }
}

pub(crate) fn key() -> Arc<Key> {
    let (log, partition) = (LogUuid::from_u128(1), PARTITION.partition);
    Arc::new(Key { subscription: "test".into(), log, partition })
}

pub(crate) fn scope(group: &'static str) -> Scope {
    Scope::new(PARTITION, group)
}

pub(crate) fn stored(offset: u64, record: Record) -> Stored {
    let (log_time, routing) = (Timestamp::default(), RoutingEpoch::default());
    Stored { offset: Offset::new(offset), sequence: None, log_time, routing, record }
}

/// One record for each of these groups, from offset `from`.
pub(crate) fn chunk(from: u64, groups: impl IntoIterator<Item = impl ToString>) -> Chunk {
    let records = groups.into_iter().map(|group| Record::new(group.to_string(), "body"));
    let records: Vec<_> = (from..).zip(records).map(|(at, record)| stored(at, record)).collect();
    let next = Offset::new(from + records.len() as u64);
    Chunk { partition: PARTITION.partition, records, next }
}

/// The first attempt at one record.
pub(crate) fn turn(offset: u64, group: &str) -> Turn {
    let (id, record) =
        (TurnId { index: offset as u32, generation: 0 }, chunk(offset, [group]).records.remove(0));
    Turn::new(id, CLAIM, std::num::NonZeroU32::MIN, OneOrMany::One(record))
}

/// A seat that is always live and reads nothing.
pub(crate) struct LiveSeat;

#[async_trait]
impl Seat for LiveSeat {
    fn start(&self, _: Claim, _: Offset) {}
    fn credit(&self, _: Claim, _: Budget) {}
    fn live(&self) -> bool {
        true
    }
    async fn drive(&self) -> Error {
        std::future::pending().await
    }
    async fn leave(&self, _: Instant) -> Result<(), Error> {
        Ok(())
    }
}
