//! What a consumer can be told, with the defaults.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::hooks::Hooks;
use super::policy::{Policies, Policy};
use super::retry::Retry;
use crate::executor::Order;
use crate::failure::Classify;
use crate::membership::{OutOfRange, Subscription};
use crate::observe::Observing;
use crate::runtime::Runtime;
use crate::store::Fence;
use crate::types::{Budget, Progress, Timestamp};
use crate::{AbsentKey, Error, ErrorKind};

/// Where a subscription starts in a log that is new to it. Resolved once and stored by the first claim:
/// later runs go on where the subscription stopped, whatever they say here.
///
/// A partition that is added to the log later is read from its first record, whatever was chosen: what was
/// written since the subscription began is not missed. So is any other partition that has no progress while
/// another one of the log has: one that was forgotten, or never committed by whoever had the subscription
/// before. Nobody could tell it from an added one.
///
/// A subscription whose committed offsets are gone is new again. Kafka deletes the offsets of a group that
/// has been empty for `offsets.retention.minutes` (7 days by default); `Earliest` then replays the log, and
/// `Latest` skips the backlog. Every start without a committed offset is logged with its position, and one
/// that skips records is a [`Warning::BacklogSkipped`](crate::Warning::BacklogSkipped).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Start {
    /// At the lowest offset that can be read.
    #[default]
    Earliest,
    /// Above everything that can be read when the first run of the subscription joins, soon after `run` is
    /// called: records sent meanwhile may be seen or not.
    Latest,
    /// At the first record that the log took at or after this time (log time).
    At(Timestamp),
}

pub(crate) struct Options {
    pub(crate) start: Start,
    pub(crate) concurrency: usize,
    pub(crate) retry: Retry,
    pub(crate) policies: Policies,
    pub(crate) budget: Budget,
    pub(crate) progress_bytes_max: Option<usize>,
    pub(crate) commit_every: Duration,
    pub(crate) drain_within: Duration,
    pub(crate) runtime: Option<Arc<dyn Runtime>>,
    pub(crate) workers: Option<usize>,
    pub(crate) classify: Option<Arc<Classify>>,
    pub(crate) absent_key: AbsentKey,
    pub(crate) fences: Vec<Arc<dyn Fence>>,
    pub(crate) hooks: Hooks,
    pub(crate) observing: Observing,
    pub(crate) out_of_range: OutOfRange,
    pub(crate) order: Order,
    pub(crate) global_order: bool,
    pub(crate) batch: (u32, Duration),
    pub(crate) group_interval: Duration,
    pub(crate) turns_per_second: Option<u32>,
    pub(crate) turn_timeout: Option<Duration>,
    pub(crate) until_end: bool,
    pub(crate) seed: Option<u64>,
    /// Groups may wait in logs of letters that no policy has.
    pub(crate) abandons_letters: bool,
    /// Guards under any policy; for tests.
    pub(crate) guarded: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            start: Start::Earliest,
            concurrency: 256,
            retry: Retry::default(),
            policies: Policies::default(),
            budget: Budget::new(100_000, 64 << 20),
            progress_bytes_max: None,
            commit_every: Duration::from_millis(100),
            drain_within: Duration::from_secs(30),
            runtime: None,
            workers: None,
            classify: None,
            absent_key: AbsentKey::Reject,
            fences: Vec::new(),
            hooks: Hooks::default(),
            observing: Observing::default(),
            out_of_range: OutOfRange::Fail,
            order: Order::PerGroup,
            global_order: false,
            batch: (1, Duration::ZERO),
            group_interval: Duration::ZERO,
            turns_per_second: None,
            turn_timeout: None,
            until_end: false,
            seed: None,
            abandons_letters: false,
            guarded: false,
        }
    }
}

impl Options {
    /// Whether records are guarded against that end the process: under a policy that ends the run,
    /// there is nothing to win by it. Who is to forget where groups wait must write that down as well.
    pub(crate) fn guards(&self) -> bool {
        self.guarded
            || self.abandons_letters
            || self.policies.each().any(|policy| !matches!(policy, Policy::Stop))
    }

    /// Whether anything is set that only the default executor knows.
    pub(crate) fn shapes_chains(&self) -> bool {
        let plain = (Order::default(), (1, Duration::ZERO), Duration::ZERO);
        (self.order, self.batch, self.group_interval) != plain
    }

    pub(crate) fn refusal(&self, subscription: &str, hint: &'static str) -> Error {
        let operation = format!("build a consumer of subscription {subscription:?}");
        Error::new(ErrorKind::Config, operation).with_hint(hint)
    }

    pub(crate) fn check(&self, subscription: &Subscription) -> Result<(), Error> {
        let Subscription { name, logs, .. } = subscription;
        let refuse = |hint: &'static str| Err(self.refusal(name, hint));
        let partitions: u64 = logs.iter().map(|log| u64::from(log.info().partitions.get())).sum();
        if self.global_order && partitions > 1 {
            return refuse(
                "a global order exists in one partition only; open the log with one, or ask for \
                 an order per group or per partition",
            );
        }
        let uuids: HashSet<_> = logs.iter().map(|log| log.info().uuid).collect();
        if uuids.len() < logs.len() {
            return refuse("the same log was given twice; each record would run twice");
        }
        for policy in self.policies.each() {
            let Some((kind, log)) = policy.log() else { continue };
            if uuids.contains(&log.info().uuid) {
                return refuse(
                    "records that fail would go into the log that they come from; give the policy a \
                     log of its own",
                );
            }
            if kind.holds() && self.order != Order::PerGroup {
                return refuse(
                    "only a group can wait in a log or follow a record there; `Cascade` and `Park` \
                     need `Order::PerGroup`",
                );
            }
        }
        if self.batch.0 == 0 {
            return refuse("a batch of 0 records would run nothing; it must be at least 1");
        }
        if name.is_empty() || name.len() > 255 {
            return refuse("a subscription's name has 1 to 255 bytes");
        }
        if name.contains('\0') {
            return refuse("a subscription's name has no zero byte: not every store could keep it");
        }
        if self.concurrency == 0 {
            return refuse("concurrency 0 would run nothing; it must be at least 1");
        }
        if self.workers == Some(0) {
            return refuse("0 workers would run nothing; there must be at least 1");
        }
        if self.workers.is_some() && self.runtime.is_none() {
            return refuse("workers are tasks of a runtime; give one with `runtime`");
        }
        if self.turns_per_second == Some(0) {
            return refuse("0 turns per second would run nothing; leave the limit out for none");
        }
        if self.turn_timeout == Some(Duration::ZERO) {
            return refuse("a turn timeout of zero would drop every turn; leave it out for none");
        }
        if self.retry.attempts_max() == 0 {
            return refuse("0 attempts would never run the handler; there must be at least 1");
        }
        if self.order == Order::Unordered && self.observing.get().is_some() {
            return refuse("without an order there is nothing to observe; leave the observer out");
        }
        if self.progress_bytes_max.is_some_and(|bytes| bytes < Progress::bytes_max(0, 0)) {
            return refuse(
                "progress takes up to 12 bytes even when nothing is finished out of turn",
            );
        }
        if self.budget.is_spent() {
            return refuse("a budget of 0 records or 0 bytes would read nothing");
        }
        Ok(())
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("start", &self.start)
            .field("concurrency", &self.concurrency)
            .field("retry", &self.retry)
            .field("policies", &self.policies)
            .field("budget", &self.budget)
            .finish_non_exhaustive()
    }
}
