//! What everything in a run shares.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use procession_core::{Error, Summary, Warning};
use procession_file::disk::MemoryDisk;
use procession_ordercheck::{Member, Recorder};

use crate::clock::Clock;
use crate::coverage::Counters;
use crate::cuts::Cuts;
use crate::ledger::Ledger;
use crate::plan::Plan;
use crate::producer::Outbox;
use crate::scheduler::{Life, Scheduler};
use crate::sink::Sink;
use crate::stuck::Stuck;
use crate::work::Work;

/// The world of one run. What survives a crash of the process is here; what does not is a
/// [`Node`](crate::node::Node).
pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) clock: Clock,
    pub(crate) scheduler: Scheduler,
    pub(crate) disk: MemoryDisk,
    pub(crate) recorder: Recorder,
    pub(crate) ledger: Ledger,
    pub(crate) counters: Counters,
    pub(crate) cuts: Cuts,
    pub(crate) sink: Sink,
    pub(crate) stuck: Stuck,
    pub(crate) outbox: Outbox,
    /// Set when the faults are over: everything that is asked for works from then on.
    calm: AtomicBool,
    /// How far the run has come: sends that ended and turns that began.
    marks: AtomicU32,
    /// So many questions to the progress store will go wrong.
    trouble: AtomicU32,
    /// The log said that it does nothing more.
    stopped: AtomicBool,
    /// A group was isolated or rejoined, and the next fault should follow at once.
    fault_wanted: AtomicBool,
    /// When the outage of the handler's dependency ends.
    outage_end: Mutex<Duration>,
    /// Producers that still have something to send, or to hear of.
    pub(crate) senders: AtomicU32,
    random: Mutex<fastrand::Rng>,
    work: Arc<dyn Work>,
    /// The members that have tasks.
    members: Mutex<BTreeMap<Life, Member>>,
    ended: Mutex<Vec<Ended>>,
}

/// The run of a member is over.
pub(crate) struct Ended {
    pub(crate) life: Life,
    pub(crate) result: Result<Summary, Error>,
}

impl World {
    pub(crate) fn new(plan: Plan, work: Arc<dyn Work>) -> Arc<Self> {
        let seed = plan.seed;
        let recorder = Recorder::in_memory();
        let clock = Clock::new();
        Arc::new(Self {
            cuts: Cuts::new(clock.clone()),
            clock,
            scheduler: Scheduler::new(seed ^ 1, plan.choice),
            disk: MemoryDisk::new(),
            sink: Sink::default(),
            stuck: Stuck::default(),
            outbox: Outbox::new(&plan),
            recorder,
            ledger: Ledger::default(),
            counters: Counters::default(),
            calm: AtomicBool::new(false),
            marks: AtomicU32::new(0),
            trouble: AtomicU32::new(0),
            stopped: AtomicBool::new(false),
            fault_wanted: AtomicBool::new(false),
            outage_end: Mutex::default(),
            senders: AtomicU32::new(0),
            random: Mutex::new(fastrand::Rng::with_seed(seed ^ 2)),
            work,
            members: Mutex::default(),
            ended: Mutex::default(),
            plan,
        })
    }

    /// What the record of this number holds, if whoever handles it has a wish.
    pub(crate) fn work_payload(&self, number: u32, group: &str) -> Option<Vec<u8>> {
        self.work.payload(number, group)
    }

    pub(crate) fn is_calm(&self) -> bool {
        self.calm.load(Ordering::SeqCst)
    }

    /// The faults are over.
    pub(crate) fn calm_down(&self) {
        self.calm.store(true, Ordering::SeqCst);
        self.trouble.store(0, Ordering::SeqCst);
    }

    /// A fault that was on its way shows only now.
    pub(crate) fn storm(&self) {
        self.calm.store(false, Ordering::SeqCst);
    }

    pub(crate) fn log_stopped(&self) {
        self.stopped.store(true, Ordering::SeqCst);
    }

    pub(crate) fn take_stopped(&self) -> bool {
        self.stopped.swap(false, Ordering::SeqCst)
    }

    pub(crate) fn mark(&self) {
        self.marks.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn marks(&self) -> u32 {
        self.marks.load(Ordering::SeqCst)
    }

    pub(crate) fn make_trouble(&self, questions: u32) {
        self.trouble.fetch_add(questions, Ordering::SeqCst);
    }

    /// Whether the question that is asked now goes wrong.
    pub(crate) fn has_trouble(&self) -> bool {
        let less = |left: u32| left.checked_sub(1);
        let trouble = self.trouble.try_update(Ordering::SeqCst, Ordering::SeqCst, less).is_ok();
        if trouble {
            self.counters.count(|c| c.store_troubles += 1);
        }
        trouble
    }

    /// Counts the warnings that show coverage.
    pub(crate) fn warned(&self, warning: &Warning) {
        match warning {
            Warning::GroupIsolated { .. } => self.counters.count(|c| c.isolations += 1),
            Warning::GroupRejoined { .. } => self.counters.count(|c| c.rejoins += 1),
            Warning::CircuitOpened { .. } => return self.counters.count(|c| c.circuit_opens += 1),
            _ => return,
        }
        if self.plan.lag.attracts_faults && self.random().bool() {
            self.fault_wanted.store(true, Ordering::SeqCst);
        }
    }

    pub(crate) fn take_fault_wanted(&self) -> bool {
        self.fault_wanted.swap(false, Ordering::SeqCst)
    }

    pub(crate) fn start_outage(&self, length: Duration) {
        *self.lock_outage_end() = self.clock.elapsed() + length;
    }

    pub(crate) fn has_outage(&self) -> bool {
        self.clock.elapsed() < *self.lock_outage_end()
    }

    fn lock_outage_end(&self) -> MutexGuard<'_, Duration> {
        self.outage_end.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn random(&self) -> MutexGuard<'_, fastrand::Rng> {
        self.random.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets time pass while no task runs. All members share the thread and the clock, so the history shows each as
    /// paused.
    pub(crate) fn freeze(&self, length: Duration) {
        let members = self.lock_members();
        // A stalled member is paused already, and stays so.
        let running = || members.iter().filter(|(life, _)| !self.scheduler.is_paused(**life));
        running().for_each(|(_, member)| member.pause());
        self.clock.pass(length);
        running().for_each(|(_, member)| member.resume());
    }

    pub(crate) fn member_started(&self, life: Life, member: Member) {
        self.lock_members().insert(life, member);
    }

    /// Drops the tasks of a member.
    pub(crate) fn kill_member(&self, life: Life) {
        self.lock_members().remove(&life);
        self.cuts.forget(life);
        self.scheduler.kill(life);
    }

    fn lock_members(&self) -> MutexGuard<'_, BTreeMap<Life, Member>> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn member_ended(&self, life: Life, result: Result<Summary, Error>) {
        self.lock_ended().push(Ended { life, result });
    }

    pub(crate) fn take_ended(&self) -> Vec<Ended> {
        std::mem::take(&mut *self.lock_ended())
    }

    fn lock_ended(&self) -> MutexGuard<'_, Vec<Ended>> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
