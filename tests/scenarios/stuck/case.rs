//! A case as data: settings, sets of keys that are healthy or stuck, and steps.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) const DEFAULT_BUDGET: u64 = 100_000;
pub(super) const BUDGET_BYTES: u64 = 64 << 20;
pub(super) const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
pub(super) const SHARED_INTERVAL: Duration = Duration::from_secs(2);
pub(super) const TURN_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const TENANT_WAIT: Duration = Duration::from_secs(8);

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Case {
    pub(super) seed: u64,
    pub(super) partitions: u32,
    /// In records.
    pub(super) budget: u64,
    /// The size of each payload, at least 8.
    pub(super) record_bytes: usize,
    /// The most records in a turn.
    pub(super) batch: u32,
    pub(super) concurrency: usize,
    pub(super) tenant_concurrency: Option<usize>,
    pub(super) policy: OnFailure,
    pub(super) settings: BTreeSet<Setting>,
    /// How long a turn takes, unless it hangs.
    pub(super) turn: Duration,
    pub(super) sets: Vec<KeySet>,
    pub(super) steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum OnFailure {
    Stop,
    Block,
    Park,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(super) enum Setting {
    Tenants,
    Breaker,
    /// The breaker gives up after [`GIVE_UP_AFTER`].
    GiveUp,
    ParkWhenFull,
    /// The progress has the size limit of Kafka's commit metadata.
    KafkaLimit,
    Overflow,
    TurnTimeout,
    UnlimitedRetries,
    /// The source is a file log on the simulated disk, in place of a memory log.
    FileLog,
    Retention,
    /// The case follows the production checklist within the documented limits, so no wait is excused.
    NoExcuses,
}

/// Keys that behave alike, divided evenly among some tenants.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct KeySet {
    pub(super) condition: Condition,
    pub(super) tenants: Range<usize>,
    pub(super) keys: usize,
}

/// How a key behaves until the end of the steps. After them, all keys are healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Condition {
    Healthy,
    Hung,
    /// It fails transiently.
    Failing,
    Unavailable,
    Postponed,
    /// It fails permanently, so the policy blocks or parks it.
    Rejected,
    Paused,
    /// Its tenant is paused. Without tenants, the key is.
    TenantPaused,
    /// Its tenant may start one turn per second.
    Throttled,
    /// Its tenant may start one turn per [`SHARED_INTERVAL`], in all members together.
    SharedRate,
    /// It makes its tenant wait for [`TENANT_WAIT`].
    TenantPostponed,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Step {
    /// Sends this many records to each key of these sets.
    Send(Vec<(usize, u32)>, Layout),
    WaitMs(u64),
    /// Starts a member, unless one runs.
    Start,
    Stop,
    Kill,
    /// Starts a member, and waits for the healthy records.
    Settle,
    Resize(u32),
    Trim,
    /// Stops the member. The next ones have this tenant function.
    Deploy(TenantFunction),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Layout {
    /// All records of one key, then those of the next.
    ByKey,
    /// One record of each key, then the next of each.
    Rounds,
    Shuffled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum TenantFunction {
    Original,
    Renamed,
    /// It returns other tenants under the original name.
    Changed,
    Removed,
}

impl Case {
    pub(super) fn has(&self, setting: Setting) -> bool {
        self.settings.contains(&setting)
    }

    /// Whether such a key has transient failures, which a circuit breaker counts.
    pub(super) fn fails(&self, condition: Condition) -> bool {
        match condition {
            Condition::Failing | Condition::Unavailable => true,
            Condition::Hung => self.has(Setting::TurnTimeout),
            _ => false,
        }
    }

    /// All keys, set by set. A key's position is its index everywhere.
    pub(super) fn keys(&self) -> Vec<Key> {
        let mut keys = Vec::new();
        for set in &self.sets {
            keys.extend((0..set.keys).map(|n| Key {
                tenant: set.tenants.start + n * set.tenants.len() / set.keys,
                condition: set.condition,
            }));
        }
        keys
    }

    pub(super) fn indexes_of(&self, set: usize) -> Range<usize> {
        let first = self.sets[..set].iter().map(|it| it.keys).sum();
        first..first + self.sets[set].keys
    }

    pub(super) fn tenants(&self) -> usize {
        self.sets.iter().map(|set| set.tenants.end).max().unwrap_or(0)
    }

    pub(super) fn stuck_keys(&self) -> usize {
        self.sets.iter().filter(|it| it.condition != Condition::Healthy).map(|it| it.keys).sum()
    }

    pub(super) fn records(&self) -> usize {
        let parts = self.steps.iter().flat_map(|step| match step {
            Step::Send(parts, _) => &parts[..],
            _ => &[],
        });
        parts.map(|(set, records)| self.sets[*set].keys * *records as usize).sum()
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Key {
    pub(super) tenant: usize,
    pub(super) condition: Condition,
}

impl Key {
    pub(super) fn name(self, index: usize) -> String {
        format!("t{}/{index}", self.tenant)
    }
}
