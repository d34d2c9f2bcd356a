//! Keeps the order of keys when a log without routing epochs, such as a Kafka topic, gains partitions.
//!
//! ```text
//!            the count grows                          producers have had time to learn it,
//!  steady ────────────────────> changing ───────────> and all earlier records are finished ───> steady
//!  `Fit` checks the keys        `Survey` finds each record's predecessors
//! ```
//!
//! The phase of each partition is stored in its progress, as a [`GrowthMark`]. See `docs/design/growth.md`.

mod fit;
mod origin;
mod stale;
mod survey;

pub(crate) use origin::{Sample, Sibling, inherit};
pub(crate) use survey::{Basis, Survey, SurveyStart, Surveyed};

use std::num::NonZeroU32;
use std::time::Duration;

use self::fit::Fit;
use self::stale::StaleProducers;
use crate::log::Chunk;
use crate::sorted_map::SortedMap;
use crate::types::{GrowthMark, GrowthPhase, LogId, Offset, PartitionId, Progress, Timestamp};

/// How long producers may use the old count. It is three times the default of Kafka's clients.
const SETTLES_AFTER: Duration = Duration::from_mins(15);

/// Empty unless the consumer follows the growth of a log.
#[derive(Default)]
pub(crate) struct Growths {
    claims: SortedMap<PartitionId, Claimed>,
    logs: SortedMap<LogId, Followed>,
    generation: u64,
}

struct Claimed {
    mark: GrowthMark,
    /// The last progress that the store has acknowledged, and its mark.
    durable: (Progress, Option<GrowthMark>),
    given_up: GivenUp,
}

struct Followed {
    fit: Fit,
    /// `None` under an ordering key, and once a change has been seen.
    stale: Option<StaleProducers>,
    /// Changes when what a member has read of the other partitions may no longer hold.
    generation: u64,
}

/// The waits that a claim has dropped, because they formed a cycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GivenUp {
    /// Those for records behind one with a later timestamp.
    pub(crate) doubtful: bool,
    /// Those for the survey of a long backlog.
    pub(crate) unread: bool,
}

/// A change of the partition count that is under way in an owned partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CountChange {
    pub(crate) from: NonZeroU32,
    pub(crate) to: NonZeroU32,
    /// From this time on, all producers use the new count.
    pub(crate) settles_at: Timestamp,
    pub(crate) generation: u64,
}

impl Growths {
    /// `durable` has what the claim found in the store. Under an ordering key, no hash says where a group is.
    pub(super) fn own(
        &mut self,
        id: PartitionId,
        mark: GrowthMark,
        durable: (Progress, Option<GrowthMark>),
        is_by_record_key: bool,
    ) {
        self.claims.insert(id, Claimed { mark, durable, given_up: GivenUp::default() });
        let log = self.logs.get_or_insert_with(id.log, || Followed {
            fit: if is_by_record_key { Fit::new() } else { Fit::none() },
            stale: is_by_record_key.then(StaleProducers::default),
            generation: 0,
        });
        if mark.settled.is_some() {
            log.stale = None;
        }
        if mark.is_changing() {
            self.renew(id.log);
        } else {
            log.fit.adopt(mark.hash);
            self.update_hashes(id.log);
        }
    }

    pub(super) fn release(&mut self, id: PartitionId) {
        if self.claims.remove(&id).is_some() && self.claims_of(id.log).next().is_none() {
            self.logs.remove(&id.log);
        }
    }

    pub(crate) fn mark(&self, id: PartitionId) -> Option<GrowthMark> {
        self.claims.get(&id).map(|claimed| claimed.mark)
    }

    /// The marks of the owned partitions of a log.
    pub(crate) fn marks(&self, log: LogId) -> impl Iterator<Item = (PartitionId, GrowthMark)> {
        self.claims_of(log).map(|(id, claimed)| (*id, claimed.mark))
    }

    pub(crate) fn is_changing(&self, id: PartitionId) -> bool {
        self.mark(id).is_some_and(GrowthMark::is_changing)
    }

    pub(crate) fn generation(&self, log: LogId) -> u64 {
        self.logs.get(&log).map_or(0, |log| log.generation)
    }

    pub(crate) fn change(&self, log: LogId) -> Option<CountChange> {
        let changes = self.marks(log).filter_map(|(_, mark)| match mark.phase {
            GrowthPhase::Changing { to, noticed } => Some((to, noticed, mark.count)),
            _ => None,
        });
        let (to, noticed, from) = changes.max()?;
        let settles_at = noticed.as_millis().saturating_add(SETTLES_AFTER.as_millis() as i64);
        let settles_at = Timestamp::from_millis(settles_at);
        Some(CountChange { from, to, settles_at, generation: self.generation(log) })
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = (LogId, CountChange)> {
        self.logs.keys().filter_map(|log| Some((*log, self.change(*log)?)))
    }

    /// Whether the log has more partitions than this one's mark knows of.
    pub(super) fn has_grown(&self, id: PartitionId, count: NonZeroU32) -> bool {
        self.mark(id).is_some_and(|mark| mark.latest_count() < count)
    }

    /// The log has `count` partitions. Returns whether that starts or extends a change.
    pub(super) fn counted(&mut self, log: LogId, count: NonZeroU32, now: Timestamp) -> bool {
        let mut has_grown = false;
        for claimed in self.claims_of_mut(log) {
            has_grown |= claimed.mark.latest_count() < count;
            claimed.mark = claimed.mark.at_count(count, now);
        }
        if has_grown {
            self.renew(log);
        }
        has_grown
    }

    /// Checks the keys of a steady partition. Returns false if they suggest a growth.
    pub(crate) fn check(&mut self, id: PartitionId, chunk: &Chunk) -> bool {
        let mark = self.mark(id).filter(|mark| !mark.is_changing());
        let Some((mark, log)) = mark.zip(self.logs.get_mut(&id.log)) else { return true };
        let mut fits = log.fit.check(chunk, mark.count);
        if let Some(stale) = log.stale.as_mut().filter(|_| !fits || log.fit.has_failed()) {
            stale.see(chunk, mark.count);
            fits &= stale.found().is_none();
        }
        if log.fit.hash() != mark.hash {
            self.update_hashes(id.log);
        }
        fits
    }

    /// Keys of a steady partition have suggested a growth, and the count is the same. Returns whether they show an
    /// earlier growth, which starts a change.
    pub(super) fn count_is_unchanged(&mut self, id: PartitionId, now: Timestamp) -> bool {
        let is_steady = self.mark(id).is_some_and(|mark| !mark.is_changing());
        let Some(log) = self.logs.get_mut(&id.log).filter(|_| is_steady) else { return false };
        let Some((count, hash)) = log.stale.as_ref().and_then(StaleProducers::found) else {
            log.fit = Fit::none();
            self.update_hashes(id.log);
            return false;
        };
        for Claimed { mark, .. } in self.claims_of_mut(id.log) {
            *mark = GrowthMark::steady(count, Some(hash)).at_count(mark.latest_count(), now);
        }
        self.renew(id.log);
        true
    }

    /// Whether the keys of a steady partition fit a known hash.
    pub(super) fn has_hash(&self, log: LogId) -> bool {
        self.marks(log).any(|(_, mark)| mark.hash.is_some() && !mark.is_changing())
    }

    /// The log still had as many partitions some time after these ends were seen.
    pub(crate) fn set_cuts(&mut self, log: LogId, ends: &[Offset]) {
        for (id, Claimed { mark, .. }) in self.claims.iter_mut().filter(|(id, _)| id.log == log) {
            if mark.hash.is_some() && !mark.is_changing() && mark.count.get() as usize == ends.len()
            {
                mark.cut = ends[id.number() as usize];
            }
        }
    }

    pub(crate) fn given_up(&self, id: PartitionId) -> GivenUp {
        self.claims.get(&id).map(|claimed| claimed.given_up).unwrap_or_default()
    }

    pub(super) fn give_up(&mut self, id: PartitionId, given_up: GivenUp) {
        if let Some(claimed) = self.claims.get_mut(&id) {
            claimed.given_up = given_up;
        }
    }

    /// Ends the change of this generation, because no record below `ends` can be overtaken. Returns whether it did.
    pub(super) fn end(&mut self, log: LogId, generation: u64, ends: &[Offset]) -> bool {
        if self.generation(log) != generation {
            return false;
        }
        for (id, claimed) in self.claims.iter_mut().filter(|(id, _)| id.log == log) {
            if let GrowthPhase::Changing { to, .. } = claimed.mark.phase {
                let settled = ends.get(id.number() as usize).copied();
                claimed.mark = GrowthMark { settled, ..GrowthMark::steady(to, None) };
            }
        }
        if let Some(followed) = self.logs.get_mut(&log) {
            followed.fit.restart();
        }
        self.renew(log);
        true
    }

    /// The durable progress, if it must be committed again for its mark. A new cut or hash waits for other progress.
    pub(super) fn due(&self, id: PartitionId) -> Option<Progress> {
        let Claimed { mark, durable: (progress, stored), .. } = self.claims.get(&id)?;
        let outline = |mark: GrowthMark| (mark.count, mark.latest_count(), mark.is_changing());
        let is_stored = stored.is_some_and(|stored| {
            outline(stored) == outline(*mark) && stored.phase != GrowthPhase::Sought
        });
        (!is_stored).then(|| progress.clone())
    }

    /// The present mark counts as stored if `stored` is `None`, because it did not fit.
    pub(super) fn committed(
        &mut self,
        id: PartitionId,
        progress: &Progress,
        stored: Option<GrowthMark>,
    ) {
        if let Some(claimed) = self.claims.get_mut(&id) {
            claimed.durable = (progress.clone(), stored.or(Some(claimed.mark)));
        }
    }

    fn renew(&mut self, log: LogId) {
        self.generation += 1;
        if let Some(log) = self.logs.get_mut(&log) {
            log.generation = self.generation;
            log.stale = None;
        }
    }

    fn update_hashes(&mut self, log: LogId) {
        let hash = self.logs.get(&log).and_then(|log| log.fit.hash());
        for Claimed { mark, .. } in self.claims_of_mut(log) {
            if !mark.is_changing() && mark.hash != hash {
                mark.hash = hash;
                mark.cut = Offset::ZERO;
            }
        }
    }

    fn claims_of(&self, log: LogId) -> impl Iterator<Item = (&PartitionId, &Claimed)> {
        self.claims.iter().filter(move |(id, _)| id.log == log)
    }

    fn claims_of_mut(&mut self, log: LogId) -> impl Iterator<Item = &mut Claimed> {
        self.claims.iter_mut().filter(move |(id, _)| id.log == log).map(|(_, claimed)| claimed)
    }
}

#[cfg(test)]
mod tests;
