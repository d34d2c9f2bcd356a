//! Commits: one at a time, made by whoever polls.
//!
//! A commit is a shared future. Usually the control loop polls it; a member that takes a partition
//! over polls it too, so that a handoff needs nobody to poll the consumer that gives it up. One
//! that is under way is never overtaken by another: an older snapshot cannot land after a newer one.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::Shared;

use super::guard::{Guard, snapshot};
use super::ownership::Owned;
use super::{After, Engine, State};
use crate::consumer::Warning;
use crate::observe::CommitEnd;
use crate::runtime::BoxFuture;
use crate::store::{Commit, Committed, Key};
use crate::types::{Claim, PartitionId, Progress};
use crate::{Error, ErrorKind};

pub(super) type Flight = Shared<BoxFuture<'static, Result<(), Error>>>;

/// One immutable snapshot of what is finished under a claim.
pub(super) type Snapshot = (Claim, Arc<Key>, Progress);

/// Whether the same commit or append may succeed later. An unknown outcome may: snapshots only grow, and
/// who writes letters looks first whether they are there.
pub(crate) fn may_pass(error: &Error) -> bool {
    error.is_transient()
}

impl Engine {
    /// Whether there is something to commit, and whether somebody waits for it. After the end there never
    /// is: nothing would be committed, and whoever asked would ask again at once.
    pub(crate) fn commit_wanted(&self) -> (bool, bool) {
        let state = self.lock();
        let open = state.outcome.is_none();
        (open && state.dirty, open && state.commit_now)
    }

    /// Commits everything that is finished now and not yet durable.
    pub(crate) async fn commit(self: &Arc<Self>) -> Result<(), Error> {
        loop {
            let flight = self.with(|state, after| self.take_off(state, after));
            let Some((flight, ours)) = flight else { return Ok(()) };
            let result = flight.await;
            if ours {
                return result;
            }
        }
    }

    /// The commit that is under way, or a new one.
    fn take_off(self: &Arc<Self>, state: &mut State, after: &mut After) -> Option<(Flight, bool)> {
        // Under the lock: a flight that comes after the end would keep the engine for ever.
        if state.outcome.is_some() {
            return None;
        }
        if let Some(flight) = state.committing.as_ref().filter(|flight| flight.peek().is_none()) {
            return Some((flight.clone(), false));
        }
        let awaited = state.commit_now;
        let snapshots = state.snapshots(self.options.progress_bytes_max, after);
        if snapshots.is_empty() {
            return None;
        }
        let engine = Arc::clone(self);
        let flight = async move { engine.fly(snapshots, awaited).await }.boxed().shared();
        state.committing = Some(flight.clone());
        Some((flight, true))
    }

    /// One snapshot per claim goes to the store; only what was acknowledged counts. `awaited`: the
    /// executor starts nothing of a claim before it is.
    async fn fly(&self, snapshots: Vec<Snapshot>, awaited: bool) -> Result<(), Error> {
        let result = self.store_snapshots(&snapshots).await;
        self.report_commit(&result);
        match &result {
            Ok(()) => {}
            // The work goes on: what is not durable yet would only run again.
            Err(error) if may_pass(error) => self.with(|state, after| {
                // Whoever polled this: the control loop may have looked meanwhile, and found nothing.
                after.control = true;
                state.dirty = true;
                state.commit_now |= awaited;
                state.summary.commits_failed += 1;
            }),
            Err(error) => self.fail(error.clone()),
        }
        result
    }

    async fn store_snapshots(&self, snapshots: &[Snapshot]) -> Result<(), Error> {
        let batch: Vec<Commit<'_>> = snapshots
            .iter()
            .map(|(claim, key, progress)| Commit { key, epoch: claim.epoch, progress })
            .collect();
        let asked = self.asking();
        let answers = match self.store.commit(&batch).await {
            Ok(answers) => answers,
            Err(error) => {
                self.tell_committed(snapshots, asked, |_| CommitEnd::Unknown);
                return Err(error);
            }
        };
        self.tell_committed(snapshots, asked, |index| match answers.get(index) {
            Some(Committed::Done) => CommitEnd::Done,
            Some(Committed::Fenced(_)) => CommitEnd::Refused,
            Some(Committed::Unknown(_)) | None => CommitEnd::Unknown,
        });
        if answers.len() != batch.len() {
            let hint = format!("the store answered {} of {} commits", answers.len(), batch.len());
            return Err(self.error(ErrorKind::Unsupported).with_hint(hint));
        }
        let mut failed = None;
        for ((claim, _, progress), answer) in snapshots.iter().zip(answers) {
            match answer {
                Committed::Done => self.committed(*claim, progress),
                Committed::Unknown(error) => {
                    failed = Some(self.in_partition(error, claim.partition));
                }
                Committed::Fenced(epoch) => {
                    // Only the claim that was refused: a newer one of ours may be there already. Of
                    // one that was lost meanwhile it is no news.
                    if !self.fenced(*claim) {
                        continue;
                    }
                    let hint = format!(
                        "epoch {epoch} has claimed it, ours is {}: another member took over",
                        claim.epoch
                    );
                    failed = Some(
                        self.error(ErrorKind::Fenced).in_partition(claim.partition).with_hint(hint),
                    );
                }
            }
        }
        failed.map_or(Ok(()), Err)
    }

    /// What the next commit of the partition would say.
    pub(super) fn finished(&self, partition: PartitionId) -> Option<(Claim, Progress)> {
        let (now, bytes_max) = (self.runtime.now(), self.options.progress_bytes_max);
        let mut state = self.lock();
        // They have not run, and the next owner is not to suspect them.
        state.hand_back(partition, now);
        state.snapshot(partition, bytes_max).map(|(claim, _, progress)| (claim, progress))
    }

    fn committed(&self, claim: Claim, progress: &Progress) {
        let bytes_max = self.options.progress_bytes_max;
        let bytes = bytes_max.map_or(0, |_| progress.to_bytes().len());
        let warning = self.with(|state, after| {
            state.acknowledge(claim, progress);
            state.summary.commits += 1;
            after.ring = true;
            let owned = state.claims.get_mut(&claim.partition);
            let owned = owned.filter(|owned| owned.claim == claim)?;
            owned.end_reached |= owned.end.is_some_and(|end| progress.next >= end);
            owned.look_at_size(progress, bytes, bytes_max?)
        });
        if let Some(warning) = warning {
            self.warn(&warning);
        }
    }
}

impl Owned {
    /// A warning if this progress is the first that takes more than half of the `bytes_max` that its
    /// store can keep.
    fn look_at_size(
        &mut self,
        progress: &Progress,
        bytes: usize,
        bytes_max: usize,
    ) -> Option<Warning> {
        let grows = bytes > if self.progress_grows { bytes_max / 4 } else { bytes_max / 2 };
        let before = std::mem::replace(&mut self.progress_grows, grows);
        let (partition, next) = (self.claim.partition, progress.next);
        (grows && !before).then_some(Warning::ProgressGrows { partition, next, bytes, bytes_max })
    }
}

impl State {
    /// Everything that is finished and not yet durable. An executor that knows no limit may have more
    /// than the store can keep: that partition waits for a shorter snapshot, and until then would repeat
    /// more after a crash.
    fn snapshots(&mut self, bytes_max: Option<usize>, after: &mut After) -> Vec<Snapshot> {
        self.dirty = false;
        self.commit_now = false;
        let partitions: Vec<_> = self.claims.keys().copied().collect();
        let snapshots = partitions.iter().filter_map(|of| self.snapshot(*of, bytes_max));
        let mut all: Vec<_> = snapshots.collect();
        after.ring |= self.guard.as_mut().is_some_and(Guard::has_let_go);
        all.sort_unstable_by_key(|(claim, ..)| *claim);
        all
    }

    fn snapshot(&mut self, of: PartitionId, bytes_max: Option<usize>) -> Option<Snapshot> {
        let Self { executor, claims, guard, book, .. } = self;
        let owned = claims.get(&of)?;
        if let Some(guard) = guard {
            let checkpoints = book.as_mut().map(|book| book.checkpoints(of));
            guard.set_checkpoints(owned.claim, checkpoints.unwrap_or_default());
        }
        let progress = snapshot(guard, &mut **executor, (owned.claim, owned.draining), bytes_max)?;
        Some((owned.claim, Arc::clone(&owned.key), progress))
    }
}
