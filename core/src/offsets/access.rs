//! Reads, claims and commits the progress of one subscription from outside its consumers.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use super::elsewhere::is_elsewhere;
use crate::log::Log;
use crate::membership::LocalMembership;
use crate::store::{Commit, Committed, Key, OffsetStore};
use crate::types::{Epoch, LogId, Offset, Partition, PartitionId, Progress};
use crate::{Error, ErrorKind};

#[derive(Clone)]
pub(super) struct Access {
    pub(super) subscription: Arc<str>,
    pub(super) log: Arc<dyn Log>,
    pub(super) store: Arc<dyn OffsetStore>,
    pub(super) membership: Option<LocalMembership>,
    pub(super) is_own_store: bool,
    pub(super) progress_bytes_max: usize,
}

/// New progress for a claimed partition.
pub(super) type Change = (Partition, Epoch, Progress);

impl Access {
    pub(super) async fn read(&self, partition: Partition) -> Result<Option<Progress>, Error> {
        self.store.read(&self.key(partition)).await
    }

    pub(super) async fn read_many(
        &self,
        partitions: &[Partition],
    ) -> Result<Vec<Option<Progress>>, Error> {
        let keys: Vec<_> = partitions.iter().map(|partition| self.key(*partition)).collect();
        self.store.read_many(&keys).await
    }

    /// Whether the subscription has no progress in any partition of the log.
    pub(super) async fn is_new(&self) -> Result<bool, Error> {
        let info = self.log.info();
        let keys = self.store.list_of(&self.subscription, std::slice::from_ref(&info)).await?;
        Ok(keys.iter().all(|key| key.log != info.uuid))
    }

    /// Refuses a change that the subscription would not see.
    pub(super) async fn check_store(&self, action: &str) -> Result<(), Error> {
        let partitions = (0..self.log.readable_partitions().get()).map(Partition::new);
        let keys: Vec<_> = partitions.map(|partition| self.key(partition)).collect();
        if self.is_own_store && is_elsewhere(&*self.store, &keys).await? {
            return Err(self.error(ErrorKind::Unsupported, action).with_hint(
                "it last ran with a custom store, and would not see a change of the log's own; use `procession \
                 admin` while it runs, or in Rust call `SubscriptionOffsets::new(name, log, store)` with the store \
                 that it will use",
            ));
        }
        Ok(())
    }

    /// Raises the epoch, so that a member that was missed cannot overwrite the change.
    pub(super) async fn claim(
        &self,
        action: &str,
        partition: Partition,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let members = self.membership.as_ref().map_or(0, |it| it.members(&self.subscription));
        if members > 0 {
            return Err(self.error(ErrorKind::Locked, action).with_hint(
                "the subscription has active members, which would overwrite the change; stop them first",
            ));
        }
        self.store.claim(&self.key(partition), Epoch::FIRST, start).await
    }

    pub(super) async fn commit(&self, action: &str, changes: &[Change]) -> Result<(), Error> {
        let keys: Vec<_> = changes.iter().map(|(partition, ..)| self.key(*partition)).collect();
        let commits = keys.iter().zip(changes);
        let commits: Vec<_> = commits
            .map(|(key, (_, epoch, progress))| Commit { key, epoch: *epoch, progress })
            .collect();
        for (key, result) in keys.iter().zip(self.store.commit(&commits).await?) {
            match result {
                Committed::Done => {}
                Committed::Fenced(_) => {
                    return Err(self.error_in(ErrorKind::Locked, action, key.partition).with_hint(
                        "a member claimed the partition during the change; stop all members and repeat it",
                    ));
                }
                failed => failed.into_error().map_or(Ok(()), Err)?,
            }
        }
        Ok(())
    }

    /// Refuses an offset outside `valid`, which starts at the partition's earliest offset.
    pub(super) fn check_offset(
        &self,
        action: &str,
        (partition, offset): (Partition, Offset),
        Range { start, end }: Range<Offset>,
    ) -> Result<(), Error> {
        let (kind, hint) = if offset < start {
            (
                ErrorKind::Trimmed,
                format!("retention has deleted it; the earliest offset is {start}"),
            )
        } else if offset >= end {
            let hint = match end.get().checked_sub(1).filter(|_| start < end) {
                Some(last) => format!("it is beyond the end; use an offset from {start} to {last}"),
                None => "the partition has no records".to_owned(),
            };
            (ErrorKind::NotYetWritten, hint)
        } else {
            return Ok(());
        };
        Err(self.error_in(kind, action, partition).at_offset(offset).with_hint(hint))
    }

    pub(super) fn no_partition(&self, action: &str, partition: Partition) -> Error {
        let last = self.log.readable_partitions().get() - 1;
        self.error_in(ErrorKind::NotFound, action, partition)
            .with_hint(format!("the partition does not exist; use one from 0 to {last}"))
    }

    pub(super) fn error_in(&self, kind: ErrorKind, action: &str, partition: Partition) -> Error {
        self.error(kind, action).in_partition(PartitionId::new(LogId::new(0), partition))
    }

    fn error(&self, kind: ErrorKind, action: &str) -> Error {
        let (name, log) = (&self.subscription, &self.log.info().name);
        Error::new(kind, format!("{action} subscription \"{name}\" of log \"{log}\""))
    }

    pub(super) fn key(&self, partition: Partition) -> Key {
        Key { subscription: Arc::clone(&self.subscription), log: self.log.info().uuid, partition }
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "subscription {:?} of log {:?}", self.subscription, self.log.info().name)
    }
}
