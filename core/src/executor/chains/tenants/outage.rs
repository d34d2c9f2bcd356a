//! Paces the probes that failing tenants share while the consumer's circuit breaker is open.

use crate::executor::chains::timers::Nanos;
use crate::executor::sample_below;

/// Each tenant is probed within this many intervals, so more tenants get more frequent probes.
const ROUND_INTERVALS: u64 = 300;

#[derive(Debug)]
pub(super) struct Outage {
    probe_every: Nanos,
    next_probe: Nanos,
    /// Probes that need not wait for `next_probe`.
    permits: usize,
    samples: u32,
}

impl Outage {
    pub(super) const fn new(probe_every: Nanos, now: Nanos) -> Self {
        Self { probe_every, next_probe: now.saturating_add(probe_every), permits: 0, samples: 0 }
    }

    pub(super) const fn not_before(&self) -> Nanos {
        if self.permits == 0 { self.next_probe } else { 0 }
    }

    /// A probe starts, while this many `tenants` wait for one.
    pub(super) fn started(&mut self, tenants: usize, now: Nanos) {
        if self.permits > 0 {
            self.permits -= 1;
        } else {
            let round = self.probe_every.saturating_mul(ROUND_INTERVALS);
            self.next_probe = now.saturating_add(round / ROUND_INTERVALS.max(tenants as u64));
        }
    }

    /// Chooses one of this many tenants.
    pub(super) const fn sample(&mut self, tenants: usize) -> usize {
        sample_below(tenants as u64, &mut self.samples) as usize
    }

    pub(super) const fn succeeded(&mut self) {
        self.permits += 2;
    }
}
