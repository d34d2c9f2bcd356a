//! Decides when an index needs a new summary.

use std::sync::Arc;

use super::memory::SMALL_BYTES_MAX;
use super::{DeadLetterState, OwnedIndex, index_mut, log_of};
use crate::dead_letter::Needed;
use crate::sorted_map::SortedMap;
use crate::store::Key;
use crate::types::{Claim, Offset, Partition};

/// Reading this many letters for each index costs less than a summary.
const BACKLOG_MIN: u64 = 16;
/// A running consumer waits for this many letters per entry, so that summaries take a small part of the log.
const LETTERS_PER_ENTRY: u64 = 4;

/// The letters that were written to an index's partition, or finished, since its last summary.
pub(super) struct Backlog {
    letters: u64,
    /// Their number at the last attempt, if that failed. The next one waits for twice as many.
    failed_at: u64,
}

/// An index to summarize.
pub(crate) struct SummaryJob {
    pub(crate) claim: Claim,
    pub(crate) log: usize,
    pub(crate) key: Arc<Key>,
    /// The partition in the dead-letter log.
    pub(crate) partition: Partition,
    letters: u64,
    /// The size of the index, which the job loads a second time.
    bytes: u64,
}

impl SummaryJob {
    /// How many of these jobs, at least one, can be loaded together without much memory.
    pub(crate) fn batch_len(jobs: &[Self]) -> usize {
        let mut bytes = 0;
        let fitting = jobs.iter().take_while(|job| {
            bytes += job.bytes;
            bytes <= SMALL_BYTES_MAX
        });
        fitting.count().max(1)
    }
}

impl Backlog {
    pub(super) const fn new(letters: u64) -> Self {
        Self { letters, failed_at: 0 }
    }

    pub(super) const fn add(&mut self, letters: u64) {
        self.letters += letters;
    }
}

impl DeadLetterState {
    /// The indexes that are worth a summary, sorted by log. Less is needed for the `last` one of a consumer,
    /// unless the index is large: the next claim then writes the summary, and needs no second index for that.
    pub(crate) fn due_summaries(&self, last: bool, has_extractor: bool) -> Vec<SummaryJob> {
        let due = self.indexes.iter().filter_map(|(id, owned)| {
            let (Backlog { letters, failed_at }, index) = (&owned.backlog, &owned.index);
            let bytes = index.size_bytes();
            let needed = match last && bytes <= SMALL_BYTES_MAX {
                true => index.entries() / LETTERS_PER_ENTRY,
                false => (index.entries() * LETTERS_PER_ENTRY).max(2 * failed_at),
            };
            // A redrive would outdate it at once.
            let is_due = *letters > needed.max(BACKLOG_MIN * self.indexes.len() as u64)
                && !index.is_busy()
                && owned.superseded.is_none()
                && !(has_extractor && index.counts().1 > 0);
            is_due.then(|| SummaryJob {
                claim: owned.claim,
                log: log_of(*id),
                key: Arc::clone(&index.key),
                partition: owned.partition,
                letters: *letters,
                bytes,
            })
        });
        due.collect()
    }

    /// The indexes of a log with finished letters that they have not released yet.
    pub(crate) fn due_releases(
        &mut self,
        log: usize,
        needed: &SortedMap<Partition, Needed>,
    ) -> Vec<SummaryJob> {
        self.jobs_where(log, |OwnedIndex { index, partition, .. }| {
            let (oldest, _) = index.bounds();
            needed.get(partition).is_some_and(|it| it.awaits_release(&index.key, oldest.any))
        })
    }

    /// The indexes of a log whose claim its retention has removed.
    pub(crate) fn removed_claims(
        &mut self,
        log: usize,
        needed: &SortedMap<Partition, Needed>,
    ) -> Vec<SummaryJob> {
        self.jobs_where(log, |OwnedIndex { index, partition, claim, .. }| {
            needed.get(partition).is_some_and(|it| it.lacks_claim(&index.key, claim.epoch))
        })
    }

    fn jobs_where(
        &mut self,
        log: usize,
        is_due: impl Fn(&mut OwnedIndex) -> bool,
    ) -> Vec<SummaryJob> {
        let own = self
            .indexes
            .iter_mut()
            .filter(|(id, it)| log_of(**id) == log && it.superseded.is_none());
        let due = own.filter_map(|(_, owned)| {
            let (claim, partition, key) =
                (owned.claim, owned.partition, Arc::clone(&owned.index.key));
            let bytes = owned.index.size_bytes();
            is_due(owned).then_some(SummaryJob { claim, log, key, partition, letters: 0, bytes })
        });
        due.collect()
    }

    /// Where the job's summary ends: in front of the writes in flight, which the next commit does not cover.
    pub(crate) fn summary_end(&self, job: &mut SummaryJob, end: Offset) -> Offset {
        let writes = self.writing.values();
        let own = writes.filter(|it| (it.source, it.log) == (job.claim.partition, job.log));
        let below = own.map(|write| write.from).fold(end, Offset::min);
        job.letters = job.letters.saturating_sub(end.get() - below.get());
        below
    }

    pub(crate) fn end_summary(&mut self, job: &SummaryJob, is_stored: bool) {
        let Some(owned) = index_mut(&mut self.indexes, job.log, job.claim) else { return };
        match is_stored {
            true => owned.backlog = Backlog::new(owned.backlog.letters.saturating_sub(job.letters)),
            false => owned.backlog.failed_at = owned.backlog.letters,
        }
    }
}
