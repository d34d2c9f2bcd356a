//! Applies commands from the dead-letter logs, and holds groups while they are redriven.

use std::collections::HashMap;
use std::time::Instant;

use super::State;
use crate::consumer::attempt::{Ended, Exhausted};
use crate::consumer::observe::observe;
use crate::consumer::report::Warning;
use crate::consumer::state::dead_letter::{ControlWrite, RedriveJob, ScanStep};
use crate::consumer::state::effects::Effects;
use crate::consumer::state::running::group_hash;
use crate::dead_letter::Letter;
use crate::executor::{Scope, Turn};
use crate::log::Chunk;
use crate::types::{Offset, Record};

impl State {
    /// Applies the control records in a chunk of a dead-letter log.
    pub(crate) fn apply_control_records(
        &mut self,
        log: usize,
        chunk: &Chunk,
        effects: &mut Effects,
    ) {
        let changed = self.dead_letters.apply(log, chunk, self.config.log_count());
        self.update_holds(&changed);
        if !changed.is_empty() {
            self.barriers.note_stored();
            self.commits.mark_dirty();
        }
        effects.wake_all();
    }

    /// The listener of a dead-letter log has caught up, so redrives may continue.
    pub(crate) fn commands_applied(&self, effects: &mut Effects) {
        effects.wake_workers |= self.dead_letters.has_scheduled();
    }

    /// Starts the next requested redrive. Its groups start no new records from here on.
    pub(crate) fn begin_redrive(&mut self) -> Option<RedriveJob> {
        let (job, groups) = self.dead_letters.begin_redrive()?;
        self.update_holds(&groups);
        Some(job)
    }

    pub(crate) fn scan_step(&mut self, job: &mut RedriveJob) -> ScanStep {
        // The next claim takes letters that are finished before this commit as retired, and may repeat their records.
        if self.crash_guard.as_ref().is_some_and(|it| it.awaits_first_commit(job.claim)) {
            return ScanStep::Wait;
        }
        self.dead_letters.scan_step(job, &*self.executor)
    }

    /// Schedules dead letters that the job has read.
    pub(crate) fn schedule_redrive(
        &mut self,
        job: &RedriveJob,
        letters: Vec<(Offset, Letter)>,
        rekeyed: HashMap<Offset, Record>,
        now: Instant,
        effects: &mut Effects,
    ) {
        effects.wake_all();
        self.dead_letters.schedule(job, letters, rekeyed, now, |it| {
            observe(&self.config, job.claim, |events| {
                events.skipped(it.offset, it.key(), "discarded");
            });
        });
    }

    /// Returns the redrive turn, unless a command has dropped or replaced its record.
    pub(super) fn confirm_redrive_turn(
        &mut self,
        turn: Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        if !self.dead_letters.withdraw(&turn) {
            return Some(turn);
        }
        self.end_turn(Ended::cancelled(turn.id(), now), now, effects);
        None
    }

    pub(super) fn end_redrive_turn(&mut self, ended: Ended, now: Instant, effects: &mut Effects) {
        let Some(end) = self.dead_letters.end_turn(&ended, now) else { return };
        self.summary.records_redriven += u64::from(end.done);
        self.summary.redrives_failed += u64::from(end.stays.is_some());
        self.end_reservations(&end.regrouped, effects);
        if let Some((claim, offset, group)) = end.dropped {
            self.retries.forget((claim, offset));
            self.dependency.forget(group_hash(claim.partition, group.as_ref(), offset));
            observe(&self.config, claim, |it| it.skipped(offset, group.as_ref(), "discarded"));
        }
        if let Some((kind, exhausted)) = end.stays.zip(ended.exhausted) {
            let Exhausted { claim, offset, group, cause, .. } = *exhausted;
            observe(&self.config, claim, |it| it.removed(offset, group.as_ref(), kind, "again"));
            let (partition, becomes, error) =
                (claim.partition, "remains a dead letter", cause.error);
            self.update_holds(&[Scope { partition, key: group.clone() }]);
            effects.warnings.push(Warning::Failed { partition, offset, group, becomes, error });
        }
        effects.wake_all();
        if let Some(claim) = end.drained {
            self.report_if_drained(claim, effects);
        }
    }

    /// Resumes the groups whose redrive is now durable, or queues the records again if they were not `stored`.
    pub(crate) fn finish_control_write(
        &mut self,
        write: ControlWrite,
        stored: bool,
        effects: &mut Effects,
    ) {
        if !stored {
            self.dead_letters.retry_control_write(write);
            effects.wake_driver = true;
        } else if let Some(resumed) = self.dead_letters.finish_control_write(write) {
            self.update_holds(&resumed);
            self.barriers.note_stored();
            // The next commit no longer has to name the log.
            self.commits.mark_dirty();
            effects.wake_all();
        }
    }
}
