//! Ties outputs to the turns that emit them, and to the commits that cover those turns.

use std::time::Instant;

use super::{Snapshot, State};
use crate::consumer::attempt::{Ended, error_chain};
use crate::consumer::report::Warning;
use crate::consumer::state::dead_letter::ControlWrite;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::outputs::{Closed, Mark, Unsent};
use crate::types::{Claim, PartitionId};
use crate::{Error, ErrorKind};

/// Fewer outputs are not worth another transaction that must fail.
const UNTESTED_MIN: u64 = 256;

impl State {
    /// Whether turns wait until outputs are stored.
    #[inline]
    pub(super) fn are_outputs_full(&self) -> bool {
        self.outputs.as_ref().is_some_and(|outputs| outputs.is_full())
    }

    pub(super) fn unsent_in(&self, partition: PartitionId) -> u64 {
        self.outputs.as_ref().map_or(0, |outputs| outputs.count_in(partition))
    }

    /// Whether a membership may store this partition's progress by itself, and so without outputs.
    pub(super) fn is_progress_separable(&self, partition: PartitionId) -> bool {
        !self.config.options.exactly_once && self.unsent_in(partition) == 0
    }

    /// Queues the outputs of the records that the turn finishes. The executor finishes them under the same lock.
    #[inline(never)]
    pub(super) fn close_outputs(&mut self, ended: &mut Ended, now: Instant, effects: &mut Effects) {
        let Some(outputs) = &mut self.outputs else { return };
        match outputs.close(ended.id, ended.verdict.terminal, |it| self.assignment.owns(it)) {
            Closed::Nothing => {}
            Closed::Queued if outputs.is_half_full() => self.commit_now(effects),
            Closed::Queued => effects.wake_driver |= self.commits.mark_dirty(),
            Closed::Undivided => *ended = Ended::cancelled(ended.id, now),
        }
    }

    /// Takes the control records for the caller to write. If the consumer has outputs, its commits write them instead:
    /// a redrive must not be recorded as finished before its outputs are stored.
    pub(crate) fn take_control_writes(
        &mut self,
        last: bool,
        effects: &mut Effects,
    ) -> Vec<ControlWrite> {
        let writes = self.dead_letters.take_control_writes(last);
        if self.outputs.is_none() {
            return writes;
        }
        for write in writes {
            let claim = write.claim;
            self.dead_letters.resume_flush(write.log, claim);
            if let Some(outputs) = &mut self.outputs {
                outputs.push_control(write);
            }
            self.finish_durable_controls(claim, effects);
            self.commit_now(effects);
        }
        Vec::new()
    }

    /// The outputs for a commit of these snapshots. Under `exactly_once`, each list has a snapshot that covers exactly
    /// its records.
    pub(super) fn unsent(
        &mut self,
        snapshots: &mut Vec<Snapshot>,
        effects: &mut Effects,
    ) -> Vec<Unsent> {
        let mut unsent = Vec::new();
        if self.outputs.is_none() {
            return unsent;
        }
        for partition in self.assignment.partitions() {
            let Some(outputs) = self.outputs.as_ref().filter(|it| it.count_in(partition) > 0)
            else {
                continue;
            };
            let covers = |it: &Snapshot| {
                it.claim.partition == partition
                    && (it.is_current || !outputs.needs_new_progress(partition))
            };
            if !self.config.options.exactly_once || snapshots.iter().any(covers) {
                if let Some(claim) = self.assignment.claim(partition) {
                    unsent.push(outputs.unsent(claim, self.ordering()));
                }
                continue;
            }
            snapshots.retain(|it| it.claim.partition != partition);
            let error = self.config.error(ErrorKind::TooLarge).in_partition(partition).with_hint(
                "the progress exceeds its size limit, so its outputs cannot be committed with it; raise \
                 `progress_bytes_max` or set `progress_overflow`",
            );
            self.fail(error, effects);
        }
        unsent
    }

    /// The records at these positions of the claim's [`Unsent`] are durable.
    pub(crate) fn outputs_stored(
        &mut self,
        claim: Claim,
        is_stored: impl Fn(usize) -> bool,
        effects: &mut Effects,
    ) {
        if let Some(outputs) = self.outputs.as_mut().filter(|_| self.assignment.owns(claim)) {
            self.summary.outputs_sent += outputs.stored(claim.partition, is_stored);
            self.finish_durable_controls(claim, effects);
            effects.wake_all();
        }
    }

    /// Whether a transaction with a refusal has `tested` at most half of the claim's outputs. It should then be repeated
    /// with all of them, so that one repeat of their turns covers all refusals.
    pub(crate) fn has_untested_outputs(&self, claim: Claim, tested: usize) -> bool {
        let untested = self.unsent_in(claim.partition).saturating_sub(tested as u64);
        untested >= UNTESTED_MIN.max(tested as u64)
            && self.lifecycle.is_running()
            && !self.assignment.is_draining(claim.partition)
    }

    fn finish_durable_controls(&mut self, claim: Claim, effects: &mut Effects) {
        while let Some(write) =
            self.outputs.as_mut().and_then(|it| it.take_durable_control(claim.partition))
        {
            self.finish_control_write(write, true, effects);
        }
    }

    /// Requests a commit if the partition has unsent outputs, and returns the mark behind them.
    pub(crate) fn flush_outputs(
        &mut self,
        partition: PartitionId,
        effects: &mut Effects,
    ) -> Option<Mark> {
        let mark = self.outputs.as_ref().filter(|it| it.count_in(partition) > 0)?.mark();
        self.commit_now(effects);
        Some(mark)
    }

    /// Whether no output from before `mark` is left: each is stored, or its claim has ended.
    pub(crate) fn has_flushed(&self, partition: PartitionId, mark: Mark) -> bool {
        self.outputs.as_ref().is_none_or(|outputs| outputs.is_stored(partition, mark))
    }

    /// Whether `until_end` may stop. It waits for the outputs, because their records run again if one is refused.
    pub(super) fn may_end(&mut self, is_finished: bool, effects: &mut Effects) -> bool {
        let Some(outputs) = &mut self.outputs else { return is_finished };
        let is_new = is_finished && !outputs.awaits_end();
        let are_stored = outputs.follow_end(is_finished);
        if is_new && !are_stored {
            self.commit_now(effects);
        }
        are_stored
    }

    /// Drops the claim with its outputs, and claims the partition again unless it is being taken away. The records
    /// that the store has not committed then run again, and get the errors of their `refused` outputs.
    pub(crate) fn reclaim(
        &mut self,
        claim: Claim,
        cause: &Error,
        refused: Vec<(usize, Error)>,
        now: Instant,
        effects: &mut Effects,
    ) {
        let partition = claim.partition;
        let Some(outputs) = self.outputs.as_mut().filter(|_| self.assignment.owns(claim)) else {
            return;
        };
        let repeats = outputs.refuse(partition, refused);
        let is_kept = self.lifecycle.is_running()
            && (!self.assignment.is_draining(partition) || self.seeks.is_draining(partition));
        self.abandon_claim(partition, now, effects);
        effects.warnings.push(Warning::OutputsDiscarded { partition, error: error_chain(cause) });
        match (repeats, &mut self.outputs) {
            (Err(error), _) => self.fail(self.config.in_partition(error, partition), effects),
            (Ok(repeats), Some(outputs)) if is_kept => {
                outputs.restore(partition, repeats);
                self.assignment.assign(partition);
            }
            _ => {}
        }
        effects.wake_driver = true;
    }
}
