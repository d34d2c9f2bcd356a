//! The observer is told, in its own words.

use super::Engine;
use super::book::is_back;
use super::commit::Snapshot;
use super::work::Ended;
use crate::consumer::judge::Running;
use crate::log::Chunk;
use crate::observe::{Asked, CommitEnd, Holding, NUMBER_HEADER, Observed, Observer, Spot, TurnEnd};
use crate::types::LetterKind;
use crate::types::{Claim, GroupKey, LogUuid, Offset, PartitionId, Stored};

impl Engine {
    fn observer(&self) -> Option<&dyn Observer> {
        self.options.observing.get()
    }

    /// A mark for what is asked of a store from here on.
    pub(crate) fn asking(&self) -> Asked {
        self.observer().map_or_else(Asked::default, Observer::asking)
    }

    pub(super) fn tell_owned(&self, claim: Claim, asked: Asked) {
        if let Some(observer) = self.observer() {
            observer.observe(&Observed::Owned { holding: self.holding(claim), asked });
        }
    }

    pub(super) fn tell_dropped(&self, claim: Claim, drained: bool) {
        if let Some(observer) = self.observer() {
            observer.observe(&Observed::Dropped { holding: self.holding(claim), drained });
        }
    }

    pub(crate) fn tell_moved(&self, claim: Claim, to: Offset) {
        if let Some(observer) = self.observer() {
            observer.observe(&Observed::Moved { holding: self.holding(claim), to });
        }
    }

    pub(super) fn tell_stored(&self, partition: PartitionId, chunk: &Chunk) {
        let Some(observer) = self.observer() else { return };
        for stored in chunk.records.iter() {
            let spot = self.spot(partition, stored.offset, stored.key());
            observer.observe(&Observed::Stored { spot, number: number_of(stored) });
        }
    }

    /// Before the handler is called, or the delivery given out.
    pub(crate) fn tell_began(&self, running: &Running) {
        let Some(observer) = self.observer() else { return };
        let spot = self.spot(running.claim.partition, running.offset, running.group.as_ref());
        let (holding, attempt) = (self.holding(running.claim), running.attempt);
        if is_back(running.id) && attempt == 1 {
            observer.observe(&Observed::Returned { holding, spot });
        }
        observer.observe(&Observed::Began { holding, spot, attempt });
    }

    /// Before the executor knows. The records of a batch begin and end one after the other, up to
    /// the first that is not done.
    pub(crate) fn tell_ended(&self, running: &Running, ended: &Ended) {
        let Some(observer) = self.observer() else { return };
        let holding = self.holding(running.claim);
        let spot = |offset| self.spot(running.claim.partition, offset, running.group.as_ref());
        let (mut offset, mut attempt) = (running.offset, running.attempt);
        for at in 0..=running.behind.len() {
            if at > 0 {
                (offset, attempt) = (running.behind[at - 1], 1);
                observer.observe(&Observed::Began { holding, spot: spot(offset), attempt });
            }
            let done = (at as u32) < ended.verdict.terminal;
            let end = if done { TurnEnd::Done } else { ended.end };
            observer.observe(&Observed::Ended { holding, spot: spot(offset), attempt, end });
            if !done {
                return;
            }
        }
    }

    pub(super) fn tell_gone(&self, claim: Claim, offset: Offset) {
        let Some(observer) = self.observer() else { return };
        let (holding, spot) = (self.holding(claim), self.spot(claim.partition, offset, None));
        observer.observe(&Observed::Skipped { holding, spot, why: "removed from the log" });
    }

    pub(super) fn tell_skipped(
        &self,
        claim: Claim,
        offset: Offset,
        group: Option<&GroupKey>,
        why: &str,
    ) {
        let Some(observer) = self.observer() else { return };
        let (holding, spot) = (self.holding(claim), self.spot(claim.partition, offset, group));
        observer.observe(&Observed::Skipped { holding, spot, why });
    }

    pub(super) fn tell_removed(
        &self,
        claim: Claim,
        offset: Offset,
        group: Option<&GroupKey>,
        kind: LetterKind,
        why: &str,
    ) {
        let Some(observer) = self.observer() else { return };
        let (holding, spot) = (self.holding(claim), self.spot(claim.partition, offset, group));
        observer.observe(&Observed::Removed { holding, spot, kind, why });
    }

    /// An earlier owner moved the record, and perhaps had no time to tell.
    pub(super) fn tell_absorbed(&self, claim: Claim, stored: &Stored, kind: LetterKind) {
        let Some(observer) = self.observer() else { return };
        let spot = self.spot(claim.partition, stored.offset, stored.key());
        observer.observe(&Observed::Stored { spot, number: number_of(stored) });
        self.tell_removed(claim, stored.offset, stored.key(), kind, "was moved before");
    }

    pub(super) fn tell_committed(
        &self,
        snapshots: &[Snapshot],
        asked: Asked,
        end: impl Fn(usize) -> CommitEnd,
    ) {
        let Some(observer) = self.observer() else { return };
        for (index, (claim, _, progress)) in snapshots.iter().enumerate() {
            let (holding, end) = (self.holding(*claim), end(index));
            observer.observe(&Observed::Committed { holding, progress, end, asked });
        }
    }

    fn holding(&self, claim: Claim) -> Holding<'_> {
        Holding {
            subscription: &self.subscription,
            log: self.uuid(claim.partition),
            partition: claim.partition.partition,
            epoch: claim.epoch,
        }
    }

    fn spot<'a>(
        &self,
        partition: PartitionId,
        offset: Offset,
        group: Option<&'a GroupKey>,
    ) -> Spot<'a> {
        Spot { log: self.uuid(partition), partition: partition.partition, offset, group }
    }

    pub(super) fn uuid(&self, partition: PartitionId) -> LogUuid {
        // Partitions that are not of our logs are never claimed.
        self.log_uuids[partition.log.get() as usize]
    }
}

/// The number that an observed producer gave the record.
fn number_of(stored: &Stored) -> Option<u64> {
    let mut headers = stored.headers().iter();
    let value = headers.find(|(name, _)| *name == NUMBER_HEADER)?.1?;
    std::str::from_utf8(value).ok()?.parse().ok()
}
