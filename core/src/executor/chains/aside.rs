//! Sets chains aside while their turns could push progress over its size limit, and resumes them.

use super::Chains;
use super::chain::{Groups, State};
use super::claims::Live;
use super::entries::NIL;
use super::timers::Nanos;
use crate::executor::window::Effect;
use crate::types::Progress;

/// The size limit of one claim's progress.
///
/// A started turn cannot be undone, so the limit is checked for the worst case beforehand: every
/// running record finishes without its neighbours and adds a range.
#[derive(Debug)]
pub(super) struct Room {
    /// The bytes available, after marks and the reserve for a gap.
    bytes: usize,
    /// This many ranges fit at any offsets.
    plenty: usize,
}

/// The last range extends to the next record read, across a gap of any length. One varint can
/// therefore grow from one byte to ten after the check.
const GAP_BYTES: usize = 9;
/// The maximum encoded size of one range, and of everything other than ranges.
const RANGE_BYTES: usize = 20;
const HEAD_BYTES: usize = 21;

/// The maximum number of records in one divert. They share one durable write.
const DIVERTED_MAX: u32 = 64;

/// Records read far ahead run far ahead, and each may add a range. With a progress limit, a claim
/// holds this many turns' worth of records, and more only while nothing is ready to run.
const TURNS_AHEAD: u64 = 512;

/// The number of records that a claim may always hold.
pub(super) fn ahead_min(progress_bytes_max: usize, turn_records_max: u32) -> u64 {
    match progress_bytes_max {
        usize::MAX => u64::MAX,
        _ => TURNS_AHEAD * u64::from(turn_records_max),
    }
}

impl Room {
    /// `marks` bytes of `bytes_max` are always taken.
    pub(super) fn new(bytes_max: usize, marks: usize) -> Self {
        if bytes_max == usize::MAX {
            return Self { bytes: usize::MAX, plenty: usize::MAX };
        }
        let bytes = bytes_max.saturating_sub(marks + GAP_BYTES);
        Self { bytes, plenty: bytes.saturating_sub(HEAD_BYTES) / RANGE_BYTES }
    }

    const fn fits(&self, ranges: usize, span: u64) -> bool {
        ranges <= self.plenty || Progress::bytes_max(ranges, span) <= self.bytes
    }
}

impl Chains {
    /// How many records the chain's next turn may have; 0 if it must be set aside.
    #[inline]
    pub(super) fn room_for(&self, chain: u32) -> u32 {
        let it = self.groups.get(chain);
        let records_max = if it.is_diverted() { DIVERTED_MAX } else { self.turn_records_max };
        if self.progress_bytes_max == usize::MAX {
            return records_max;
        }
        self.limited_room_for(chain, records_max)
    }

    fn limited_room_for(&self, chain: u32, records_max: u32) -> u32 {
        let it = self.groups.get(chain);
        let records = it.len.min(records_max);
        match self.claims.live(it.slot) {
            Some(live) if live.ranges_worst() + records as usize > live.room.plenty => {
                live.tight_room(&self.groups, chain, records)
            }
            _ => records,
        }
    }

    /// Queues a runnable chain until its turn fits the progress limit.
    #[cold]
    pub(super) fn set_aside(&mut self, chain: u32, now: Nanos) {
        let it = self.groups.get_mut(chain);
        (it.state, it.since) = (State::Aside, now);
        if let Some(live) = self.claims.live_mut(it.slot) {
            live.aside.push(&mut self.groups, chain);
            self.aside += 1;
        }
    }

    /// Removes a chain from the set-aside queue. The caller sets its new state.
    pub(super) fn take_back(&mut self, chain: u32) {
        let slot = self.groups.get(chain).slot;
        if let Some(live) = self.claims.live_mut(slot) {
            live.aside.remove(&mut self.groups, chain);
            self.aside -= 1;
        }
    }

    /// Resumes the claim's set-aside chains that fit now. Checks only those next to a finished
    /// record and the first in the queue. The next is checked when that one starts, which bounds
    /// the work per step.
    #[cold]
    pub(super) fn recall(&mut self, slot: u32, now: Nanos) -> bool {
        let mut runnable = false;
        while let Some(place) = self.beside.pop() {
            let Some(live) = self.claims.live(slot) else { continue };
            let chain = live.entries.chain_of(place);
            if chain != NIL && live.entries.first(self.groups.get(chain).tail) == place {
                runnable |= self.recall_one(chain, now);
            }
        }
        match self.claims.live(slot).map_or(NIL, |live| live.aside.first) {
            NIL => runnable,
            first => self.recall_one(first, now) | runnable,
        }
    }

    fn recall_one(&mut self, chain: u32, now: Nanos) -> bool {
        if self.groups.get(chain).state != State::Aside || self.room_for(chain) == 0 {
            return false;
        }
        self.take_back(chain);
        self.make_ready(chain, now)
    }
}

impl Live {
    /// The number of ranges if every running record adds one.
    #[inline]
    fn ranges_worst(&self) -> usize {
        self.window.ranges() + self.running
    }

    /// Whether chains are set aside because of finished ranges, which fill over seven eighths of
    /// the limit, and not just because of running turns.
    pub(super) fn lacks_room(&self) -> bool {
        let ranges = self.window.ranges();
        !self.aside.is_empty() && !self.room.fits(ranges + ranges / 7 + 1, self.window.span())
    }

    #[cold]
    fn tight_room(&self, groups: &Groups, chain: u32, records: u32) -> u32 {
        // The first unfinished record never adds a range, but is counted if it is running.
        let first = self.window.slots().next().map_or(NIL, |place| self.entries.chain_of(place));
        let first_runs = first != NIL && groups.get(first).state == State::Running;
        let worst = self.ranges_worst() - usize::from(first_runs);
        let span = self.window.span();
        if self.room.fits(worst + records as usize, span) {
            return records;
        }
        let head = self.entries.first(groups.get(chain).tail);
        let fits = match self.window.effect(head) {
            Effect::Shrinks => true,
            Effect::Extends => self.room.fits(worst, span),
            Effect::Adds => self.room.fits(worst + 1, span),
        };
        u32::from(fits)
    }

    /// Collects the neighbours of the chain's first `records` records, which are about to finish.
    #[cold]
    pub(super) fn note_beside(&self, tail: u32, records: u32, beside: &mut Vec<u32>) {
        let mut place = tail;
        for _ in 0..records {
            place = self.entries.next_of(place);
            beside.extend(self.window.beside(place));
        }
    }
}
