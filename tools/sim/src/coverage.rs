//! Counts the events that runs exercised.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

macro_rules! coverage {
    ($($(#[doc = $doc:literal])+ $name:ident,)*) => {
        /// Event counts of one or more runs.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct Coverage {
            $($(#[doc = $doc])+ pub $name: u64,)*
        }

        impl Coverage {
            /// Adds another run's.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
            }

            /// Every counter, with its name.
            #[must_use]
            pub fn all(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }
        }
    };
}

coverage! {
    /// Runs.
    seeds,
    /// Turns started, according to the history.
    turns,
    /// Member crashes, according to the history.
    crashes,
    /// Times that the process or the machine died with something written and not synced.
    crashes_in_write,
    /// Processes killed.
    kills,
    /// Power cuts.
    power_cuts,
    /// Partition handoffs, according to the history.
    handoffs,
    /// Handoffs that were forced.
    forced,
    /// Attempts after the first.
    retries,
    /// Turns of records that had already succeeded.
    replays,
    /// Turns that started while another record of their group waited, and so could have overlapped.
    overlap_opportunities,
    /// Turns that ran beside a newer owner.
    zombies,
    /// Effects that the sink refused.
    fenced_effects,
    /// Effects that the sink had already applied.
    duplicate_effects,
    /// Commits that the store refused.
    fenced_commits,
    /// Bytes cut or rewritten by a recovery.
    torn_tails,
    /// Recoveries.
    recoveries,
    /// Sends refused because the disk was full.
    full_disk_refusals,
    /// Sends with an unknown outcome.
    unknown_sends,
    /// Logs that stopped at a failed write or sync.
    poisoned,
    /// Member stalls.
    stalls,
    /// Stalls that outlasted the session.
    expiries,
    /// Times that a member was cut off from its coordinator.
    cuts,
    /// Turns that a member cancelled while it was cut off, shortly before its lease ended.
    cancelled_by_cuts,
    /// Turns longer than a lease that began while the servers were slow.
    long_turns,
    /// Those of them that finished.
    long_turns_finished,
    /// Turns that panicked.
    panics,
    /// Turns that blocked their thread.
    blocks,
    /// Members that stopped at a permanently failed record.
    exhausted,
    /// Permanently failed records that were skipped or moved to a log.
    removed,
    /// Requests to redrive all records.
    redrives,
    /// Records redriven.
    redriven,
    /// Failed requests to the offset store.
    store_troubles,
    /// Jumps of either clock.
    clock_jumps,
    /// Segments created.
    rolls,
    /// Bits flipped on disk.
    flips,
    /// Syncs that succeeded without making data durable.
    lost_syncs,
    /// Groups isolated.
    isolations,
    /// Isolated groups that caught up and rejoined.
    rejoins,
    /// Claims whose progress had cursors.
    claims_with_cursors,
    /// Claims whose cursors the store had dropped.
    cursors_dropped,
    /// Runs in which all other groups were committed while one hung.
    stuck_groups_passed,
    /// Failed reads of a consumer.
    read_errors,
    /// Times that a circuit breaker opened.
    circuit_opens,
    /// Pauses of a member, a partition or a group through the handle.
    pauses,
    /// Steps of the scheduler.
    steps,
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (name, count)) in self.all().into_iter().enumerate() {
            write!(f, "{}{name}={count}", if at == 0 { "" } else { " " })?;
        }
        Ok(())
    }
}

/// The counters of a run, shared by all that count.
#[derive(Clone, Default)]
pub(crate) struct Counters(Arc<Mutex<Coverage>>);

impl Counters {
    pub(crate) fn count(&self, change: impl FnOnce(&mut Coverage)) {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }

    pub(crate) fn get(&self) -> Coverage {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
