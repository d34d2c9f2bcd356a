//! What the workers, the control loop, the deliveries and the membership share: the executor behind
//! one short lock.
//!
//! Nothing is done under the lock but to move the executor: no I/O, no user code, no wakers, no
//! calls into the membership but `Seat::live`, a look at an atomic. What must follow is collected
//! and done after it ([`After`]).
//!
//! ```text
//!  work.rs       turns out to workers and deliveries, verdicts back in
//!  ownership.rs  partitions come (assigned, claimed) and go (drained, lost)
//!  book.rs       records that failed for good: moved into a log, and back (book/)
//!  commit.rs     snapshots to the store, by whoever polls
//!  guard.rs      records that may have ended the process
//!  end.rs        why and how a run ends
//!  observing.rs  the observer is told
//!  report.rs     log events for starts, stops and failing commits
//!  held.rs       partitions that waiting groups fill (counted in waiting.rs)
//!  loads.rs      requests for dropped bodies
//!  stays.rs      turns that nobody can drop
//! ```

mod book;
mod commit;
mod end;
mod guard;
mod held;
mod hooks;
mod loads;
mod observing;
mod ownership;
mod report;
mod stays;
mod waiting;
mod work;

pub(crate) use book::{Arrival, Job, Move, Notes};
pub(crate) use commit::may_pass;
pub(crate) use end::{CloseOnDrop, Stop};
pub(crate) use ownership::{Accepted, ClaimFlight, EngineInlet};
pub(crate) use work::Ended;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Instant;

use futures::task::AtomicWaker;

use self::book::Book;
use self::commit::Flight;
pub(crate) use self::end::Ending;
use self::guard::Guard;
use self::held::Look;
use self::hooks::HookQueue;
use self::ownership::{Owned, Pending};
use self::stays::{Stay, Stays};
use super::pace::Pace;
use super::retry_clock::RetryClock;
use super::watch::Watch;
use crate::consumer::config::Action;
use crate::consumer::config::Options;
use crate::consumer::report::Summary;
use crate::consumer::report::Warning;
use crate::dead_letter::Loader;
use crate::executor::{Explain, GroupExecutor, Load, Order, Scope};
use crate::failure::Class;
use crate::log::{Chunk, Log};
use crate::membership::DrainState;
use crate::membership::{Drained, Seat};
use crate::runtime::Runtime;
use crate::signal::Signal;
use crate::store::OffsetStore;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::sync::{Mutex, MutexGuard, PoisonError};
use crate::types::{Budget, Claim, GroupKey, LogUuid, Offset, PartitionId};
use crate::{Error, ErrorKind};

pub(crate) struct Engine {
    state: Mutex<State>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) logs: Vec<Arc<dyn Log>>,
    /// What they are called, for people.
    log_names: Arc<[String]>,
    log_uuids: Vec<LogUuid>,
    /// Where records go that failed for good.
    pub(crate) letters: Vec<Arc<dyn Log>>,
    /// One for each of `letters`.
    pub(crate) loaders: Vec<Loader>,
    /// Lanes of letters have become ours.
    pub(crate) lanes: Signal,
    /// Where groups go that hold too much.
    full: Option<Action>,
    pub(crate) store: Arc<dyn OffsetStore>,
    pub(crate) subscription: Arc<str>,
    pub(crate) options: Options,
    bells: OnceLock<Box<[WorkerBell]>>,
    /// Wakes the membership when the byte budget allows more records.
    reader: AtomicWaker,
    /// Something the control loop must look at has changed.
    pub(crate) control: Signal,
    pub(crate) ending: Arc<Ending>,
    closed: AtomicBool,
    /// The run was asked to end: nothing begins any more.
    stopping: AtomicBool,
    /// Moves when claims are to be cut off.
    cuts: AtomicU64,
    hooks: HookQueue,
    watch: Mutex<Watch>,
    stays: Stays,
    /// A suspect of another consumer of this process is alone no longer.
    pub(crate) others: Arc<Signal>,
}

/// How a worker is woken when there is something to run.
#[derive(Default)]
pub(crate) struct WorkerBell {
    pub(crate) waker: AtomicWaker,
    /// It found nothing to run although it had a free place. Set and read under the state lock.
    idle: AtomicBool,
    /// The turn whose poll it is inside of, while a turn timeout is set.
    inside: Mutex<Option<Stay>>,
}

struct State {
    /// From join until the run is over and the last holder gone: until then turns may run that
    /// nobody could drop. It knows the engine, so it must not stay.
    seat: Option<Arc<dyn Seat>>,
    /// Workers that are not gone, and deliveries that are not completed.
    holders: usize,
    executor: Box<dyn GroupExecutor>,
    /// The membership found the executor over its budget.
    reader_waits: bool,
    claims: HashMap<PartitionId, Owned>,
    /// Partitions that are assigned and not yet claimed.
    pending: HashMap<PartitionId, Pending>,
    /// Where a new subscription begins, by log and partition.
    starts: Vec<Vec<Offset>>,
    /// Where each log ended when the run began, by log and partition, if it is to end there.
    ends: Option<Vec<Vec<Offset>>>,
    /// Everything of ours below that is finished.
    at_end: bool,
    /// A partition that had not reached its end at the last check. It is checked first.
    unfinished: Option<PartitionId>,
    drains: Vec<Arc<DrainState>>,
    committing: Option<Flight>,
    loads: BTreeMap<Claim, BTreeSet<Offset>>,
    book: Option<Box<Book>>,
    /// Groups that wait for a person, in memory.
    blocked: HashSet<Scope>,
    /// Blocked records that are groups by themselves, of partitions that are ours: no scope names them.
    blocked_alone: HashSet<(PartitionId, Offset)>,
    look: Look,
    /// How often a delivery of a record was dropped without a verdict; of records that are here.
    abandoned: HashMap<(PartitionId, Offset), u32>,
    guard: Option<Guard>,
    pace: Option<Pace>,
    dirty: bool,
    commit_now: bool,
    /// The last commit failed, and that was reported.
    commit_failing: bool,
    retry_at: Option<Instant>,
    retry_clock: RetryClock,
    stop: Option<Stop>,
    failure: Option<Error>,
    summary: Summary,
    /// Every turn has ended or is given up: what is finished now is all there will be.
    drained: bool,
    outcome: Option<Result<Summary, Error>>,
}

/// What to do once the lock is free.
#[derive(Default)]
struct After {
    seat: Option<Arc<dyn Seat>>,
    starts: Vec<(Claim, Offset)>,
    credits: Vec<(Claim, Budget)>,
    reader: bool,
    reports: Vec<(Arc<DrainState>, Drained)>,
    warnings: Vec<Warning>,
    lonely: Vec<Arc<Signal>>,
    hooks: bool,
    ring: bool,
    control: bool,
}

impl Engine {
    pub(crate) fn new(
        executor: Box<dyn GroupExecutor>,
        logs: Vec<Arc<dyn Log>>,
        store: Arc<dyn OffsetStore>,
        subscription: Arc<str>,
        runtime: Arc<dyn Runtime>,
        options: Options,
    ) -> Self {
        let log_names = logs.iter().map(|log| log.info().name.clone()).collect();
        let letters = options.policies.logs();
        let full = options.policies.full(&letters);
        let book = (!letters.is_empty()).then(|| Box::new(Book::new(&letters, options.seed)));
        let others = Arc::<Signal>::default();
        let guard = Guard::new(&options, letters.len(), &others, runtime.process());
        let pace = options.turns_per_second.and_then(NonZeroU32::new).map(Pace::new);
        Self {
            state: Mutex::new(State {
                seat: None,
                holders: 0,
                executor,
                reader_waits: false,
                claims: HashMap::new(),
                pending: HashMap::new(),
                starts: Vec::new(),
                ends: None,
                at_end: false,
                unfinished: None,
                drains: Vec::new(),
                committing: None,
                loads: BTreeMap::new(),
                book,
                blocked: HashSet::new(),
                blocked_alone: HashSet::new(),
                look: Look::default(),
                abandoned: HashMap::new(),
                guard,
                pace,
                dirty: false,
                commit_now: false,
                commit_failing: false,
                retry_at: None,
                retry_clock: RetryClock::default(),
                stop: None,
                failure: None,
                summary: Summary::default(),
                drained: false,
                outcome: None,
            }),
            runtime,
            log_uuids: logs.iter().map(|log| log.info().uuid).collect(),
            logs,
            log_names,
            loaders: letters.iter().cloned().map(Loader::new).collect(),
            letters,
            lanes: Signal::default(),
            full,
            store,
            subscription,
            options,
            bells: OnceLock::new(),
            reader: AtomicWaker::new(),
            control: Signal::default(),
            ending: Arc::default(),
            closed: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            cuts: AtomicU64::new(0),
            hooks: HookQueue::default(),
            watch: Mutex::new(Watch::new()),
            stays: Stays::default(),
            others,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // A panic under the lock is a bug of an executor; what it holds is still the best we know.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, then does what must follow outside the lock.
    fn with<T>(&self, change: impl FnOnce(&mut State, &mut After) -> T) -> T {
        let mut after = After::default();
        let (result, ring) = {
            let mut state = self.lock();
            let result = change(&mut state, &mut after);
            state.collect_credits(&mut after);
            state.check_end(self.options.until_end, &mut after);
            state.leave_alone(&mut after);
            if state.stop.is_some() {
                self.stopping.store(true, Ordering::SeqCst);
            }
            // Idle flags are read under the lock: a worker that saw nothing set its flag before.
            let ring = after.ring && self.bells().iter().any(|w| w.idle.load(Ordering::SeqCst));
            (result, ring)
        };
        self.follow_up(after, ring);
        result
    }

    fn follow_up(&self, after: After, ring: bool) {
        if after.hooks {
            // Before the first record can come, and before a partition is anybody else's.
            self.call_hooks();
        }
        if let Some(seat) = after.seat {
            after.starts.into_iter().for_each(|(claim, from)| seat.start(claim, from));
            after.credits.into_iter().for_each(|(claim, window)| seat.credit(claim, window));
        }
        if after.reader {
            self.reader.wake();
        }
        after.warnings.iter().for_each(|warning| self.warn(warning));
        after.reports.into_iter().for_each(|(drain, drained)| drain.report(drained));
        after.lonely.iter().for_each(|other| other.notify());
        if ring {
            self.ring();
        }
        if after.control {
            self.control.notify();
        }
    }

    /// Says how many workers there are, once, before the first of them is made.
    pub(crate) fn set_workers(&self, count: usize) {
        self.bells.get_or_init(|| (0..count).map(|_| WorkerBell::default()).collect());
    }

    pub(crate) fn bells(&self) -> &[WorkerBell] {
        self.bells.get().map_or(&[], |bells| bells)
    }

    /// Whom to wake when there is something to run.
    pub(crate) fn set_waker(&self, worker: usize, waker: &Waker) {
        self.bells()[worker].waker.register(waker);
    }

    /// Wakes the workers that have nothing to do.
    fn ring(&self) {
        for worker in self.bells() {
            if worker.idle.swap(false, Ordering::SeqCst) {
                worker.waker.wake();
            }
        }
    }

    /// Wakes every worker, busy or not.
    fn ring_all(&self) {
        for worker in self.bells() {
            worker.idle.store(false, Ordering::SeqCst);
            worker.waker.wake();
        }
    }

    /// Claims were cut off: has every worker look which of its turns to drop.
    fn tell_cut(&self) {
        self.cuts.fetch_add(1, Ordering::SeqCst);
        self.ring_all();
    }

    // ---- What the control loop looks at ----------------------------------------------------

    /// The membership took us in.
    pub(crate) fn seated(&self, seat: Arc<dyn Seat>) {
        self.lock().seat = Some(seat);
        // What was accepted before there was a seat could not be told to it: nothing is, until now.
        self.ring();
    }

    pub(crate) fn retry_at(&self) -> Option<Instant> {
        self.lock().retry_at
    }

    /// The first back-off is over.
    pub(crate) fn retry_due(&self) {
        self.lock().retry_at = None;
        self.ring();
    }

    pub(crate) fn open_turns(&self) -> usize {
        self.lock().open()
    }

    /// Searches every owned partition, because other producers may partition by other rules. `routed` are
    /// the partitions that the logs' routers choose.
    pub(crate) fn explain(&self, group: GroupKey, routed: Vec<PartitionId>) -> Option<Explain> {
        let (key, owned) = (Some(group), self.owned());
        let state = self.lock();
        let has_failed = |partition: &&PartitionId| {
            state.claims.get(partition).is_some_and(|owned| owned.waiting.contains(&key))
        };
        // Under an order per partition, every partition would answer for every key.
        let others = if self.options.order == Order::PerGroup { &owned[..] } else { &[] };
        let mut partitions = owned.iter().filter(has_failed).chain(&routed).chain(others);
        partitions
            .find_map(|&partition| state.executor.explain(&Scope { partition, key: key.clone() }))
    }

    pub(crate) fn load(&self) -> Load {
        let (mut load, seat) = {
            let state = self.lock();
            (state.executor.load(), state.seat.clone())
        };
        load.held.bytes += seat.map_or(0, |seat| seat.buffered_bytes());
        load
    }

    /// What the run has come to so far.
    pub(crate) fn counts(&self) -> Summary {
        let state = self.lock();
        Summary { turns_open: state.open(), ..state.summary.clone() }
    }

    /// Looks at the keys of what comes in.
    pub(crate) fn watched(&self, chunk: &Chunk) -> [Option<Warning>; 2] {
        self.watch.lock().unwrap_or_else(PoisonError::into_inner).look(chunk)
    }

    /// What becomes of a record that failed for good in this way.
    pub(crate) fn act(&self, class: Class) -> Action {
        self.options.policies.act(class, &self.letters)
    }

    /// The error of a store or a log, which know of one partition and not of ours.
    pub(crate) fn in_partition(&self, error: Error, partition: PartitionId) -> Error {
        error.in_partition(partition).among(&self.log_names)
    }

    pub(crate) fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, format!("run subscription \"{}\"", self.subscription))
            .among(&self.log_names)
    }
}

impl State {
    fn collect_credits(&mut self, after: &mut After) {
        while let Some(credit) = self.executor.credit() {
            after.credits.push(credit);
        }
        if self.reader_waits && !self.executor.is_over_budget() {
            (self.reader_waits, after.reader) = (false, true);
        }
        if !after.credits.is_empty() || !after.starts.is_empty() {
            after.seat.clone_from(&self.seat);
        }
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("subscription", &self.subscription).finish_non_exhaustive()
    }
}
