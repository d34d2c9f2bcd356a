//! The circuit breaker of a consumer or a tenant, by the rules of [`CircuitBreaker`](crate::CircuitBreaker).
//!
//! It decides when a probe may start. Its owner keeps the waiting groups, and chooses among them.

use std::collections::VecDeque;

use super::timeline::Nanos;
use crate::failure::truncate;

/// Two successes this far apart close the breaker, so that it also closes under light traffic.
const RECOVERY: Nanos = 5_000_000_000;
/// If too few groups fail to open the breaker, and none succeeds, each delays the policy by this much.
const GRACE_PER_GROUP: Nanos = 60_000_000_000;
const ERROR_BYTES_MAX: usize = 1024;

/// The settings of a [`Circuit`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CircuitRules {
    /// The failing groups that open it.
    pub(crate) min_groups: usize,
    pub(crate) probe_every: Nanos,
}

#[derive(Debug, Default)]
pub(crate) struct Circuit {
    /// The hashes of distinct groups whose record failed for the first time. Each success removes the oldest.
    evidence: VecDeque<u64>,
    /// When the first record failed after the last success, and how many groups have.
    streak: Option<(Nanos, u64)>,
    open: Option<Box<Open>>,
}

#[derive(Debug, Default)]
struct Open {
    probe_every: Nanos,
    next_probe: Nanos,
    failed_at: Nanos,
    /// Whether the next timed probe takes the oldest untried group instead of the newest.
    oldest_next: bool,
    /// Probes that need not wait for `next_probe`.
    permits: usize,
    successes: usize,
    first_success: Option<Nanos>,
    error: String,
    /// Too few of its groups have failed. It is open only while many tenants fail, or until the grace period ends.
    is_weak: bool,
}

/// A transient failure of a turn.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CircuitFailure<'a> {
    /// The hash of its group, if the failure counts towards opening the breaker.
    pub(crate) evidence: Option<u64>,
    pub(crate) is_unavailable: bool,
    /// Many tenants are failing.
    pub(crate) is_common: bool,
    /// As an attempt, it would be the record's last.
    pub(crate) is_last: bool,
    pub(crate) error: &'a str,
}

impl Circuit {
    /// The latest failure, while it is open.
    pub(crate) fn error(&self) -> Option<&str> {
        self.open.as_ref().map(|open| open.error.as_str())
    }

    pub(crate) fn set_error(&mut self, error: &str) {
        if let Some(open) = &mut self.open {
            truncate(error, ERROR_BYTES_MAX).clone_into(&mut open.error);
        }
    }

    /// By how many the failing groups outnumber the successes, until that opens it.
    pub(crate) fn failing_groups(&self) -> usize {
        self.evidence.len()
    }

    pub(crate) const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether it is open, and the next turn needs a timed probe.
    pub(crate) fn awaits_probe(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.permits == 0)
    }

    pub(crate) fn is_weak(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.is_weak)
    }

    /// Whether the next probe takes the oldest untried group. After a success, the newest is the most likely to be
    /// healthy.
    pub(crate) fn probes_oldest(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.permits == 0 && open.oldest_next)
    }

    /// When the next turn may start.
    pub(crate) fn not_before(&self) -> Nanos {
        self.open.as_ref().filter(|open| open.permits == 0).map_or(0, |open| open.next_probe)
    }

    /// Until when an idle tenant must be remembered. Between two attempts of a redrive, it has no chain and no turn.
    pub(crate) fn needed_until(&self) -> Nanos {
        let until =
            |open: &Open| open.next_probe.max(open.failed_at).saturating_add(open.probe_every);
        self.open.as_deref().map_or(0, until)
    }

    pub(crate) fn started(&mut self, now: Nanos) {
        match &mut self.open {
            Some(open) if open.permits > 0 => open.permits -= 1,
            Some(open) => {
                open.next_probe = now.saturating_add(open.probe_every);
                open.oldest_next = !open.oldest_next;
            }
            None => {}
        }
    }

    pub(crate) fn failed(
        &mut self,
        CircuitFailure { evidence, is_unavailable, is_common, is_last, error }: CircuitFailure<'_>,
        CircuitRules { min_groups, probe_every }: CircuitRules,
        now: Nanos,
    ) {
        let mut is_own = self.open.as_ref().is_some_and(|open| !open.is_weak);
        if !is_own {
            self.evidence.extend(evidence.filter(|group| !self.evidence.contains(group)));
            if evidence.is_some() {
                let (_, groups) = self.streak.get_or_insert((now, 0));
                *groups = (*groups + 1).min(self.evidence.len() as u64);
            }
            is_own = is_unavailable || self.evidence.len() >= min_groups;
        }
        let is_early =
            |(since, groups): (Nanos, u64)| now.saturating_sub(since) < groups * GRACE_PER_GROUP;
        let has_grace = (is_last || self.is_open()) && self.streak.is_some_and(is_early);
        if is_own {
            self.evidence = VecDeque::new();
        } else if !is_common && !has_grace {
            self.open = None;
            return;
        }
        let next_probe = now.saturating_add(probe_every);
        let new = || Box::new(Open { probe_every, next_probe, ..Open::default() });
        let open = self.open.get_or_insert_with(new);
        (open.is_weak, open.failed_at) = (!is_own, now);
        self.set_error(error);
    }

    /// Returns true if the success has closed the breaker. `enough` successes do.
    #[inline]
    pub(crate) fn succeeded(&mut self, enough: usize, now: Nanos) -> bool {
        self.streak = None;
        let Some(open) = &mut self.open else {
            self.evidence.pop_front();
            return false;
        };
        // As in TCP slow start, the number of running turns doubles while they succeed.
        (open.permits, open.successes) = (open.permits + 2, open.successes + 1);
        let recovered = open.successes >= enough
            || now.saturating_sub(*open.first_success.get_or_insert(now)) >= RECOVERY;
        self.open.take_if(|_| recovered).is_some()
    }
}
