//! Reports turns that exceed the turn timeout and cannot be cancelled, because a worker is blocked in their
//! poll or the user holds them as a delivery. Each is reported once.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use crate::consumer::attempt::Running;
use crate::consumer::report::Warning;
use crate::executor::TurnId;
use crate::runtime::later;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{Mutex, lock};
use crate::types::{GroupKey, Offset, PartitionId};

#[derive(Default)]
pub(super) struct Watchdog {
    /// The driver has a timer for the oldest watched turn.
    armed: AtomicBool,
    /// The turn that each worker is polling.
    polls: OnceLock<Box<[Mutex<Option<Watched>>]>>,
    /// Oldest first.
    deliveries: Mutex<BTreeMap<(Instant, TurnId), Watched>>,
}

struct Watched {
    since: Instant,
    partition: PartitionId,
    offset: Offset,
    group: Option<GroupKey>,
}

impl Watchdog {
    /// Watches the poll of one of `workers`, or a delivery. Returns true if the driver must set its timer.
    pub(super) fn watch(
        &self,
        worker: Option<usize>,
        workers: usize,
        running: &Running,
        since: Instant,
    ) -> bool {
        let Running { id, claim, offset, ref group, .. } = *running;
        let watched = Watched { since, partition: claim.partition, offset, group: group.clone() };
        if let Some(worker) = worker {
            let polls = self.polls.get_or_init(|| (0..workers).map(|_| Mutex::default()).collect());
            *lock(&polls[worker]) = Some(watched);
        } else {
            lock(&self.deliveries).insert((since, id), watched);
        }
        !self.armed.load(Ordering::SeqCst) && !self.armed.swap(true, Ordering::SeqCst)
    }

    /// Returns a warning if the poll took too long and was not reported yet.
    pub(super) fn unwatch_poll(
        &self,
        worker: usize,
        now: Instant,
        limit: Duration,
    ) -> Option<Warning> {
        let watched = lock(&self.polls.get()?[worker]).take()?;
        watched.is_overdue(now, limit).then(|| watched.into_warning(now))
    }

    pub(super) fn unwatch_delivery(&self, id: TurnId, since: Instant) {
        lock(&self.deliveries).remove(&(since, id));
    }

    /// Returns warnings for the overdue turns, and when the next turn will be overdue.
    pub(super) fn check(&self, now: Instant, limit: Duration) -> (Vec<Warning>, Option<Instant>) {
        // Cleared before the scan, so that a turn watched after it notifies the driver.
        self.armed.store(false, Ordering::SeqCst);
        let (mut overdue, mut starts) = (Vec::new(), Vec::new());
        for poll in self.polls.get().into_iter().flatten() {
            let mut poll = lock(poll);
            overdue.extend(poll.take_if(|watched| watched.is_overdue(now, limit)));
            starts.extend(poll.as_ref().map(|watched| watched.since));
        }
        let mut deliveries = lock(&self.deliveries);
        while let Some(first) =
            deliveries.first_entry().filter(|it| it.get().is_overdue(now, limit))
        {
            overdue.push(first.remove());
        }
        starts.extend(deliveries.values().next().map(|watched| watched.since));
        // A turn that starts meanwhile is younger, so it is not due before the oldest.
        let next = starts.into_iter().min().map(|since| later(since, limit));
        if next.is_some() {
            self.armed.store(true, Ordering::SeqCst);
        }
        (overdue.into_iter().map(|watched| watched.into_warning(now)).collect(), next)
    }
}

impl Watched {
    fn is_overdue(&self, now: Instant, limit: Duration) -> bool {
        now.saturating_duration_since(self.since) >= limit
    }

    fn into_warning(self, now: Instant) -> Warning {
        let Self { since, partition, offset, group } = self;
        let for_how_long = now.saturating_duration_since(since);
        Warning::TurnStuck { partition, offset, group, for_how_long }
    }
}
