//! Applies what a member learns about the growth of a log to its barriers and commits.

use std::num::NonZeroU32;

use super::State;
use crate::consumer::report::Warning;
use crate::consumer::state::barriers::Moved;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::growth::{CountChange, GivenUp};
use crate::log::Chunk;
use crate::types::{
    Claim, GroupKey, GrowthMark, LogId, Offset, Partition, PartitionId, Progress, Timestamp,
};

/// A smaller limit on the progress leaves no room to reserve. The mark is then stored whenever it fits.
const RESERVES_FROM_BYTES: usize = 256;

impl State {
    /// Returns the progress for the guard and the executor, which do not see the mark.
    pub(super) fn own_growth(
        &mut self,
        partition: PartitionId,
        progress: &Progress,
        mark: Option<GrowthMark>,
        effects: &mut Effects,
    ) -> Progress {
        let Some(mark) = mark else { return progress.with_growth(None) };
        let bare = self.without_growth(progress);
        let is_by_record_key = self.config.options.extractor.is_none();
        self.growths.own(partition, mark, (bare.clone(), progress.growth()), is_by_record_key);
        if self.growths.due(partition).is_some() {
            effects.wake_driver |= self.commits.mark_dirty();
        }
        bare
    }

    /// Adds the partition's mark to a snapshot.
    pub(super) fn with_growth(
        &self,
        partition: PartitionId,
        progress: Progress,
        fits: impl Fn(&Progress) -> bool,
    ) -> Progress {
        let Some(mark) = self.growths.mark(partition) else { return progress };
        Some(progress.with_growth(Some(mark)))
            .filter(fits)
            .unwrap_or_else(|| progress.with_growth(None))
    }

    /// The progress is durable. Returns it without its mark, if it may have one.
    pub(super) fn growth_committed(
        &mut self,
        claim: Claim,
        progress: &Progress,
    ) -> Option<Progress> {
        self.growths.mark(claim.partition).filter(|_| self.assignment.owns(claim))?;
        let bare = self.without_growth(progress);
        self.growths.committed(claim.partition, &bare, progress.growth());
        Some(bare)
    }

    fn without_growth(&self, progress: &Progress) -> Progress {
        match self.config.options.progress_bytes_max {
            Some(RESERVES_FROM_BYTES..) => progress.with_room_for_growth(),
            _ => progress.with_growth(None),
        }
    }

    /// The log has `count` partitions.
    pub(crate) fn counted(
        &mut self,
        log: LogId,
        count: NonZeroU32,
        now: Timestamp,
        effects: &mut Effects,
    ) {
        if self.growths.counted(log, count, now) {
            self.commit_now(effects);
        }
    }

    /// The keys of a chunk have suggested a growth, and the log has been asked for its count.
    pub(crate) fn recounted(
        &mut self,
        partition: PartitionId,
        now: Timestamp,
        effects: &mut Effects,
    ) {
        if self.growths.count_is_unchanged(partition, now) {
            self.commit_now(effects);
        }
    }

    /// Whether a chunk cannot be admitted at once, because the log has grown or may have. It has `count` partitions.
    pub(super) fn may_follow_growth(
        &mut self,
        partition: PartitionId,
        chunk: &Chunk,
        count: NonZeroU32,
    ) -> bool {
        self.growths.is_changing(partition)
            || self.growths.has_grown(partition, count)
            || !self.growths.check(partition, chunk)
    }

    /// Whether the log may have a backlog, which a cut would save a survey from reading.
    pub(crate) fn wants_cuts(&self, log: LogId) -> bool {
        self.executor.load().held.records > 0 && self.growths.has_hash(log)
    }

    /// Call this before the records are admitted.
    pub(crate) fn add_moved(&mut self, claim: Claim, waits: &[(GroupKey, Moved)]) {
        if self.assignment.owns(claim) && !waits.is_empty() {
            self.barriers.add_moved(claim, waits);
        }
    }

    /// The partition's waits form a cycle, and it drops these for the rest of its claim.
    pub(crate) fn give_up_waits(
        &mut self,
        partition: PartitionId,
        given_up: GivenUp,
        effects: &mut Effects,
    ) {
        let Some(CountChange { from, to, .. }) = self.growths.change(partition.log) else { return };
        let mut marks = self.growths.marks(partition.log);
        if marks.all(|(id, _)| self.growths.given_up(id) == GivenUp::default()) {
            let (log, from, to) = (self.config.name_of(partition), from.get(), to.get());
            effects.warnings.push(Warning::PartitionsChanged { log, from, to, ordered: false });
        }
        drop(marks);
        self.growths.give_up(partition, given_up);
        if given_up.doubtful {
            self.barriers.drop_doubtful(partition);
        }
    }

    /// Returns whether this has ended the change of that generation.
    pub(crate) fn end_growth(
        &mut self,
        log: LogId,
        generation: u64,
        ends: &[Offset],
        effects: &mut Effects,
    ) -> bool {
        let has_ended = self.growths.end(log, generation, ends);
        if has_ended {
            self.commit_now(effects);
        }
        has_ended
    }

    /// A line of the status for each log in which a change is under way.
    pub(super) fn describe_growths(&self) -> impl Iterator<Item = String> {
        self.growths.changes().map(|(log, CountChange { from, to, .. })| {
            let name = self.config.name_of(PartitionId::new(log, Partition::new(0)));
            let what = match from < to {
                true => format!("has grown from {from} to {to} partitions"),
                false => "is replayed from before it grew".to_owned(),
            };
            format!("log \"{name}\" {what}; keys that have moved wait for their earlier records")
        })
    }
}
