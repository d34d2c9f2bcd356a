//! The circuit breaker of one tenant. It follows the rules of [`CircuitBreaker`](crate::CircuitBreaker), but holds
//! no turns: the tenant's groups wait in its ready queue, and are probed in rotation.

use std::collections::VecDeque;

use crate::executor::chains::timers::Nanos;
use crate::failure::truncate;

/// Two successes this far apart close the breaker.
const RECOVERY: Nanos = 5_000_000_000;
const ERROR_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Circuit {
    /// The hashes of distinct groups whose record failed for the first time. Each success removes the oldest.
    evidence: VecDeque<u64>,
    open: Option<Box<Open>>,
}

#[derive(Debug, Default)]
struct Open {
    probe_every: Nanos,
    next_probe: Nanos,
    failed_at: Nanos,
    /// Probes that need not wait for `next_probe`.
    permits: usize,
    successes: usize,
    first_success: Option<Nanos>,
    error: String,
    /// Only the failures of other tenants have opened it, so it closes when they end.
    is_common: bool,
}

/// A transient failure of one of a tenant's turns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TenantFailure<'a> {
    /// The hash of its group, if the failure counts towards opening the breaker.
    pub(crate) evidence: Option<u64>,
    pub(crate) is_unavailable: bool,
    /// Many tenants are failing.
    pub(crate) is_common: bool,
    pub(crate) error: &'a str,
}

impl Circuit {
    /// The latest failure, while it is open.
    pub(super) fn error(&self) -> Option<&str> {
        self.open.as_ref().map(|open| open.error.as_str())
    }

    pub(super) const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// When the next turn may start.
    pub(super) fn not_before(&self) -> Nanos {
        self.open.as_ref().filter(|open| open.permits == 0).map_or(0, |open| open.next_probe)
    }

    /// Until when an idle tenant must be remembered. Between two attempts of a redrive, it has no chain and no turn.
    pub(super) fn needed_until(&self) -> Nanos {
        let until =
            |open: &Open| open.next_probe.max(open.failed_at).saturating_add(open.probe_every);
        self.open.as_deref().map_or(0, until)
    }

    pub(super) fn started(&mut self, now: Nanos) {
        match &mut self.open {
            Some(open) if open.permits > 0 => open.permits -= 1,
            Some(open) => open.next_probe = now.saturating_add(open.probe_every),
            None => {}
        }
    }

    pub(super) fn failed(
        &mut self,
        TenantFailure { evidence, is_unavailable, is_common, error }: TenantFailure<'_>,
        (min_groups, probe_every): (usize, Nanos),
        now: Nanos,
    ) {
        let mut is_own = self.open.as_ref().is_some_and(|open| !open.is_common);
        if !is_own {
            self.evidence.extend(evidence.filter(|group| !self.evidence.contains(group)));
            is_own = is_unavailable || self.evidence.len() >= min_groups;
        }
        if is_own {
            self.evidence = VecDeque::new();
        } else if !is_common {
            self.open = None;
            return;
        }
        let next_probe = now.saturating_add(probe_every);
        let new = || Box::new(Open { probe_every, next_probe, ..Open::default() });
        let open = self.open.get_or_insert_with(new);
        (open.is_common, open.failed_at) = (!is_own, now);
        truncate(error, ERROR_BYTES_MAX).clone_into(&mut open.error);
    }

    /// Returns true if the success has closed the breaker. `enough` successes do.
    pub(super) fn succeeded(&mut self, enough: usize, now: Nanos) -> bool {
        let Some(open) = &mut self.open else {
            self.evidence.pop_front();
            return false;
        };
        (open.permits, open.successes) = (open.permits + 2, open.successes + 1);
        let recovered =
            open.successes >= enough || now - *open.first_success.get_or_insert(now) >= RECOVERY;
        self.open.take_if(|_| recovered).is_some()
    }
}
