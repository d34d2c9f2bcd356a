//! Jobs and retention triggers for the maintenance worker.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use procession_core::Error;

use super::mailbox::{Mailbox, Reply};
use crate::retention::policy::{Decision, RetentionRules};
use crate::retention::report::Trimmed;
use crate::segment::file::Segment;
use crate::segment::lookup::GroupLast;
use crate::segment::summary::Update;
use crate::sync::IgnorePoison;
use crate::worker::Parker;

pub(crate) enum Job {
    /// Write the index of a sealed segment with these groups.
    Index(Arc<Segment>, Vec<GroupLast>),
    /// Start adding indexes to the summary of the groups.
    Summarise(Update),
    /// Make a spare segment if there is none, or it is too small.
    Spare,
    /// Remove the segments of a durable decision, and reply to these callers.
    Free(RetentionResult, Vec<Reply<Trimmed>>),
}

/// The decision, and the subscriptions that expired.
pub(crate) type RetentionResult = Result<(Decision, Vec<Arc<str>>), Error>;

#[derive(Debug)]
pub(crate) struct MaintenanceQueue {
    /// Stays open until the worker has drained it, because the writer adds jobs while it closes.
    jobs: Mailbox<Job>,
    /// Callers of `FileLog::trim`. Closing this mailbox starts the worker's shutdown.
    trims: Mailbox<Reply<Trimmed>>,
    retention_requested: AtomicBool,
    /// Whether a subscription pins segments that retention would otherwise remove.
    pinned: AtomicBool,
    /// Whether it is a dead-letter or park log, or may be one.
    keeps_letters: AtomicBool,
    rules: Mutex<RetentionRules>,
    /// Whether the rules are those of other handles.
    adopts_rules: bool,
    /// The rules while no handle has any.
    stored: RetentionRules,
}

/// The work for one step of the maintenance worker.
pub(crate) struct Work {
    pub(crate) job: Option<Job>,
    /// Set if retention should run: the callers that wait for its result.
    pub(crate) retention: Option<Vec<Reply<Trimmed>>>,
    pub(crate) closed: bool,
}

impl MaintenanceQueue {
    pub(crate) fn new() -> Self {
        let jobs = Mailbox::default();
        let trims = Mailbox::new(Arc::clone(jobs.parker()));
        let (retention_requested, pinned, keeps_letters, rules, adopts_rules, stored) =
            Default::default();
        Self {
            jobs,
            trims,
            retention_requested,
            pinned,
            keeps_letters,
            rules,
            adopts_rules,
            stored,
        }
    }

    /// A shared primary without rules of its own adopts those of other handles. It applies the `stored` ones only once it
    /// knows that they have none.
    pub(crate) fn with_rules(
        self,
        own: RetentionRules,
        stored: RetentionRules,
        is_shared: bool,
    ) -> Self {
        let rules = if is_shared || own.is_enabled() { own } else { stored };
        Self {
            rules: Mutex::new(rules),
            adopts_rules: is_shared && !own.is_enabled(),
            stored,
            ..self
        }
    }

    pub(crate) fn rules(&self) -> RetentionRules {
        *self.rules.lock().ignore_poison()
    }

    /// Reports the rules of the handles that are open now.
    #[cfg(unix)]
    pub(crate) fn offer_rules(&self, rules: RetentionRules) {
        let rules = if rules.is_enabled() { rules } else { self.stored };
        if self.adopts_rules
            && std::mem::replace(&mut *self.rules.lock().ignore_poison(), rules) != rules
        {
            self.request_retention();
        }
    }

    /// Queues a job. After the worker has stopped the job is dropped; the next open redoes it.
    pub(crate) fn add(&self, job: Job) {
        self.jobs.send(job);
    }

    /// Requests a retention run. Requests are coalesced.
    pub(crate) fn request_retention(&self) {
        self.retention_requested.store(true, Ordering::SeqCst);
        self.parker().unpark();
    }

    /// Requests a retention run and its result. After `close` the reply is dropped.
    pub(crate) fn trim(&self, reply: Reply<Trimmed>) {
        self.trims.send(reply);
    }

    /// Called by the progress writer with each retention decision, before any later commit.
    pub(crate) fn set_pinned(&self, pinned: bool) {
        self.pinned.store(pinned, Ordering::SeqCst);
    }

    /// Called by the maintenance worker before it asks for a retention decision.
    pub(crate) fn set_keeps_letters(&self, keeps: bool) {
        self.keeps_letters.store(keeps, Ordering::SeqCst);
    }

    pub(crate) fn keeps_letters(&self) -> bool {
        self.keeps_letters.load(Ordering::SeqCst)
    }

    /// Progress was committed or deleted, which may have unpinned segments.
    pub(crate) fn progress_moved(&self) {
        if self.pinned.load(Ordering::SeqCst) {
            self.request_retention();
        }
    }

    pub(crate) fn close(&self) {
        self.trims.close();
    }

    pub(crate) const fn parker(&self) -> &Arc<Parker> {
        self.jobs.parker()
    }

    /// Takes the next work. `timer_due` triggers retention; `retention_running` defers it.
    pub(crate) fn next(&self, timer_due: bool, retention_running: bool) -> Work {
        let (waiting, closed) = self.trims.status();
        if closed {
            drop(self.trims.take_all());
            return Work { job: self.jobs.pop_or_close(), retention: None, closed };
        }
        // Read the triggers first: a job that was queued before a trigger must be seen with it.
        let wanted = timer_due || waiting > 0 || self.retention_requested.load(Ordering::SeqCst);
        let (job, _) = self.jobs.pop();
        // Retention runs after the other jobs, so that every sealed segment has its index.
        let idle = matches!(job, None | Some(Job::Spare));
        let retention = (wanted && idle && !retention_running).then(|| {
            self.retention_requested.store(false, Ordering::SeqCst);
            self.trims.take_all().0.into()
        });
        Work { job, retention, closed }
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::oneshot;

    use super::*;

    #[test]
    fn retention_waits_for_queued_jobs_and_the_previous_run_and_then_runs_once() {
        let queue = MaintenanceQueue::new();
        queue.add(Job::Free(Ok(Default::default()), Vec::new()));
        queue.request_retention();
        queue.trim(oneshot::channel().0);
        assert!(queue.next(false, false).retention.is_none());
        assert!(queue.next(false, true).retention.is_none());
        assert_eq!(queue.next(false, false).retention.unwrap().len(), 1);
        assert!(queue.next(false, false).retention.is_none());
    }

    #[test]
    fn progress_triggers_retention_only_while_segments_are_pinned() {
        let queue = MaintenanceQueue::new();
        for pinned in [false, true] {
            queue.set_pinned(pinned);
            queue.progress_moved();
            assert_eq!(queue.next(false, false).retention.is_some(), pinned);
        }
    }

    #[test]
    fn after_close_trims_fail_and_jobs_are_accepted_until_the_queue_is_drained() {
        let (queue, (reply, mut response)) = (MaintenanceQueue::new(), oneshot::channel());
        queue.trim(reply);
        queue.close();
        queue.add(Job::Spare);
        assert!(queue.next(true, false).job.is_some() && response.try_recv().is_err());
        assert!(queue.next(true, false).job.is_none());
        queue.add(Job::Spare);
        assert!(queue.next(true, false).job.is_none());
    }
}
