//! Collects the records of all scopes for a count or a time, and then starts their turns together.
//!
//! The first record that is admitted opens the window, and chains linger until it closes. Closing fixes the *end* of
//! each claim: a turn takes the chain's records below it, and later records wait for the next window. So the turns of a
//! window have exactly the records that it has counted.

use std::time::{Duration, Instant};

use super::Chains;
use super::chain::{Chain, State};
use super::live_claim::LiveClaim;
use super::progress_limit::ahead_min;
use super::read_ahead::ReadAhead;
use super::timers::{Nanos, Timeline};

/// The time to read the backlog of a new claim. If it waited for a whole window, frequent handoffs would write nothing.
const BACKLOG_WAIT: Nanos = 1_000_000_000;
/// A call that takes longer makes its groups lag.
const CALL_MAX: Nanos = 30_000_000_000;
/// A finished range usually takes two bytes of the progress.
const RANGE_BYTES: usize = 3;

#[derive(Debug, Default)]
pub(super) struct BulkWindow {
    /// `None` while it has no record.
    closes_at: Option<Nanos>,
    records: u32,
    /// The chains that have begun to linger for it. Some may have stopped since.
    lingering: Vec<u32>,
}

impl BulkWindow {
    pub(super) const fn closes_at(&self) -> Option<Nanos> {
        self.closes_at
    }

    pub(super) fn add_lingering(&mut self, chain: u32) {
        self.lingering.push(chain);
    }
}

impl Chains {
    /// Makes turns wait for windows. Call it before the first claim.
    pub(crate) fn set_window(&mut self, records_max: u32, time: Duration) {
        (self.turn_records_max, self.linger) = (records_max, Timeline::span(time).max(1));
        self.ahead_min = ahead_min(self.progress_bytes_max, records_max);
        self.claims.pool_mut().set_turn_records_max(records_max);
        // The records of a window mostly finish together, so its turns are not set aside for the ranges that they could
        // add. Instead, reading stops when the progress is nearly full.
        self.claims.limit_ranges(self.progress_bytes_max / RANGE_BYTES);
        self.read_ahead = ReadAhead::new(false);
        self.bulk_window = Some(Box::default());
    }

    pub(crate) const fn has_window(&self) -> bool {
        self.bulk_window.is_some()
    }

    /// Starts the turns of the open window, because no more records will come.
    pub(crate) fn end_window(&mut self, now: Instant) {
        let now = self.time.observe(now);
        self.close_window(now);
    }

    /// Counts a record that is about to join its chain. Returns true if the window must close after that.
    pub(super) fn collect(&mut self, slot: u32, bytes: u64, now: Nanos) -> bool {
        let (Some(window), Some(live)) = (&mut self.bulk_window, self.claims.live_mut(slot)) else {
            return false;
        };
        let is_backlog = live.collected.add(bytes, now);
        let wait = if is_backlog { self.linger.min(BACKLOG_WAIT) } else { self.linger };
        let latest = now.saturating_add(wait);
        window.closes_at = Some(window.closes_at.map_or(latest, |at| at.min(latest)));
        window.records += 1;
        window.records >= self.turn_records_max
    }

    /// Whether the head of a chain belongs to the open window.
    pub(super) fn is_in_open_window(&self, chain: &Chain) -> bool {
        self.claims.live(chain.slot).is_some_and(|live| {
            live.collected.end_for(live.window.offset(live.entries.first(chain.tail))).is_none()
        })
    }

    /// Whether the chain waits for the window, and so is neither slow nor stuck.
    pub(super) fn awaits_window(&self, chain: u32) -> bool {
        self.bulk_window.is_some() && self.groups.get(chain).state == State::Lingering
    }

    /// Whether the chain waits for a window or a call, or is in one. A backlog of such chains fills the claim, but
    /// isolating some would gain nothing, because they all advance together.
    pub(super) fn keeps_up_with_windows(&self, live: &LiveClaim, chain: u32, now: Nanos) -> bool {
        let it = self.groups.get(chain);
        let is_served = match it.state {
            State::Lingering | State::Ready => true,
            State::Running => !it.is_deferred() && now.saturating_sub(it.since) < CALL_MAX,
            _ => false,
        };
        self.bulk_window.is_some() && is_served && live.head(it).attempts() == 0
    }

    /// Closes the window if its time has passed.
    pub(super) fn close_window_if_due(&mut self, now: Nanos) {
        if self.bulk_window.as_ref().and_then(|it| it.closes_at).is_some_and(|at| at <= now) {
            self.close_window(now);
        }
    }

    /// Closes the window if a claim has collected as much as it has room left, and no turn will make more. Otherwise
    /// the claim would stop reading, or isolate groups. Returns whether it has closed.
    pub(super) fn close_window_if_short(&mut self, now: Nanos) -> bool {
        let is_short = |live: &LiveClaim| {
            let room = live.ceiling(self.claims.pool()).minus(live.main_held());
            live.collected.held().records > 0
                && live.open == live.deferred
                && room.minus(live.collected.held()).is_spent()
        };
        let closes = self.bulk_window.as_ref().is_some_and(|it| it.closes_at.is_some())
            && (0..self.claims.len()).filter_map(|slot| self.claims.live(slot)).any(is_short);
        if closes {
            self.close_window(now);
        }
        closes
    }

    pub(super) fn close_window(&mut self, now: Nanos) {
        let Some(window) = &mut self.bulk_window else { return };
        let lingering = std::mem::take(&mut **window).lingering;
        for slot in 0..self.claims.len() {
            if let Some(live) = self.claims.live_mut(slot) {
                live.collected.close(live.window.fetch_position());
            }
        }
        for chain in lingering {
            if self.groups.get(chain).state == State::Lingering {
                self.end_linger(chain, now);
            }
        }
    }
}
