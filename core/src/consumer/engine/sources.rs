//! The source logs of a consumer, which a membership may add and remove while it runs.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Engine;
use crate::consumer::report::Warning;
use crate::log::Log;
use crate::offsets::SubscriptionOffsets;
use crate::runtime::later;
use crate::sync::lock;
use crate::types::{KnownName, LogId, LogUuid, PartitionId};
use crate::{Error, ErrorKind};

/// The id of a removed log is reused only after this many later removals, so that late results for it cannot be
/// taken for another log's.
const REMOVED_MAX: usize = 256;
/// The dead-letter state has 16 bits for an id.
const LOGS_MAX: usize = 1 << 16;
/// A member that gets none of the added partitions is not told of them, so it counts this often while it runs turns.
const COUNT_EVERY: Duration = Duration::from_millis(100);

/// Indexed by [`LogId`]. A removed log stays until its id is reused.
pub(super) struct Sources {
    slots: Vec<Slot>,
    /// Oldest first.
    removed: VecDeque<LogId>,
    count_at: Option<Instant>,
}

struct Slot {
    log: Arc<dyn Log>,
    uuid: LogUuid,
    /// The partition count when it was added.
    partitions: u32,
    is_removed: bool,
    _name: KnownName,
}

impl Slot {
    fn new(log: Arc<dyn Log>) -> Self {
        let info = log.info();
        let (uuid, partitions) = (info.uuid, info.partitions.get());
        Self { log, uuid, partitions, is_removed: false, _name: KnownName::new(uuid, &info.name) }
    }
}

impl Sources {
    pub(super) fn new(logs: Vec<Arc<dyn Log>>) -> Self {
        Self {
            slots: logs.into_iter().map(Slot::new).collect(),
            removed: VecDeque::new(),
            count_at: None,
        }
    }

    /// The id for a log, and whether it was another log's. One that returns gets its old id, so that the executor keeps
    /// its groups behind their running turns.
    fn choose_id(&self, uuid: LogUuid, busy: &HashSet<LogId>) -> (LogId, bool) {
        if let Some(index) = self.slots.iter().position(|slot| slot.uuid == uuid) {
            return (LogId::new(index as u32), false);
        }
        let mut reusable = self.removed.iter().take(self.removed.len().saturating_sub(REMOVED_MAX));
        let reused = reusable.find(|id| !busy.contains(id));
        reused.map_or_else(|| (LogId::new(self.slots.len() as u32), false), |id| (*id, true))
    }

    /// Returns the slot that it replaces.
    fn put(&mut self, id: LogId, slot: Slot) -> Option<Slot> {
        self.removed.retain(|removed| *removed != id);
        if let Some(old) = self.slots.get_mut(id.get() as usize) {
            return Some(std::mem::replace(old, slot));
        }
        self.slots.push(slot);
        None
    }

    /// Returns the log, unless it was removed before.
    fn remove(&mut self, id: LogId) -> Option<Arc<dyn Log>> {
        let slot = self.slots.get_mut(id.get() as usize).filter(|slot| !slot.is_removed)?;
        slot.is_removed = true;
        self.removed.push_back(id);
        Some(Arc::clone(&slot.log))
    }
}

impl Engine {
    /// The source log of a partition, also if it was removed.
    pub(crate) fn log(&self, partition: PartitionId) -> Arc<dyn Log> {
        Arc::clone(&lock(&self.sources).slots[partition.log.get() as usize].log)
    }

    /// The present source logs, by ascending id.
    pub(crate) fn logs(&self) -> Vec<(LogId, Arc<dyn Log>)> {
        let sources = lock(&self.sources);
        let present = (0..).map(LogId::new).zip(&sources.slots).filter(|(_, it)| !it.is_removed);
        present.map(|(id, slot)| (id, Arc::clone(&slot.log))).collect()
    }

    pub(crate) fn log_count(&self) -> usize {
        lock(&self.sources).slots.len()
    }

    /// Counts the partitions by which shared rates are divided, if that is due.
    #[inline]
    pub(super) fn recount_partitions(&self, now: Instant) {
        if self.options().tenant.is_some() && self.is_count_due(now) {
            self.count_partitions(now);
        }
    }

    #[inline(never)]
    fn is_count_due(&self, now: Instant) -> bool {
        lock(&self.sources).count_at.is_none_or(|at| at <= now)
    }

    #[cold]
    pub(super) fn count_partitions(&self, now: Instant) {
        lock(&self.sources).count_at = Some(later(now, COUNT_EVERY));
        let total =
            self.logs().iter().map(|(_, log)| u64::from(log.readable_partitions().get())).sum();
        self.update(|state, effects| state.set_partitions_total(total, now, effects));
    }

    /// The rules for changing the progress in one log.
    pub(crate) fn offsets(&self, log: LogId) -> SubscriptionOffsets {
        let log = Arc::clone(&lock(&self.sources).slots[log.get() as usize].log);
        SubscriptionOffsets::new(
            Arc::clone(&self.config.subscription),
            log,
            Arc::clone(&self.store),
        )
        .progress_bytes_max(self.options().progress_bytes_max.unwrap_or(usize::MAX))
    }

    /// The partition count of a log when the consumer got it.
    pub(crate) fn original_partitions(&self, log: LogId) -> u32 {
        lock(&self.sources).slots[log.get() as usize].partitions
    }

    /// See [`Inlet::add_log`](crate::Inlet::add_log).
    pub(crate) fn add_log(&self, log: Arc<dyn Log>) -> Result<Option<LogId>, Error> {
        let refuse = |hint| Err(self.config.error(ErrorKind::Config).with_hint(hint));
        if !self.options().adds_logs {
            return refuse(
                "cannot add a log; build the consumer with `ConsumerBuilder::following`",
            );
        }
        if self.options().writes_to(&*log) {
            return Ok(None);
        }
        let (info, slot) = (log.info(), Slot::new(log));
        let busy = self.locked(|state| state.busy_logs());
        let mut sources = lock(&self.sources);
        let (id, is_reused) = sources.choose_id(info.uuid, &busy);
        if id.get() as usize >= LOGS_MAX {
            return refuse("a subscription cannot have more than 65,536 logs; split it");
        }
        // First, so that every listed log has a name.
        self.config.set_log(id, &info.name, info.uuid);
        let replaced = sources.put(id, slot);
        drop(sources);
        drop(replaced);
        if is_reused {
            self.locked(|state| state.admission().forget_log(id));
        }
        self.logs_changed.notify();
        let subscription = &*self.config.subscription;
        tracing::info!(subscription, log = info.name, "log added");
        Ok(Some(id))
    }

    /// See [`Inlet::remove_log`](crate::Inlet::remove_log).
    pub(crate) fn remove_log(&self, id: LogId) {
        let Some(log) = lock(&self.sources).remove(id) else { return };
        let now = self.runtime.now();
        self.update(|state, effects| {
            let partitions: Vec<_> =
                state.assignment().owned_and_pending().filter(|it| it.log == id).collect();
            state.release(&partitions, now, effects)
        });
        self.notify_cancelled();
        self.logs_changed.notify();
        self.warn(&Warning::LogRemoved { log: log.info().name.clone() });
    }
}
