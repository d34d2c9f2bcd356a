//! Tests a user's handler under crashes and redelivery.

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;

use procession_core::{BoxFuture, Failure as TurnFailure, Partition, Stored, Turn};

use crate::coverage::Coverage;
use crate::judge::Failure;
use crate::plan::{HandlerPlan, Plan, What};
use crate::run::{self, Outcome};
use crate::shrink::shrink;
use crate::work::{HandlerContext, Work};

/// Runs a handler through crashes, power cuts, handoffs and redelivery, then checks its state.
///
/// The state stands for durable storage such as a database: it survives crashes, and each run
/// starts with a new one. A handler can be dropped at any `await` and then runs again from the
/// start for the same record, so call [`HandlerContext::step`] wherever the real handler would wait. The
/// code between two awaits is atomic, like a transaction.
///
/// ```
/// use procession_sim::Simulation;
/// use std::collections::{BTreeMap, BTreeSet};
/// use std::sync::Mutex;
///
/// // Balances, and which records are in them.
/// type Bank = Mutex<(BTreeMap<String, u64>, BTreeSet<(u32, u64)>)>;
///
/// let coverage = Simulation::new(Bank::default)
///     .seeds(5)
///     .groups(10)
///     .check(|bank, records| {
///         let paid: u64 = bank.lock().unwrap().0.values().sum();
///         let due = records.len() as u64;
///         if paid == due { Ok(()) } else { Err(format!("{paid} were paid, {due} were due")) }
///     })
///     .run(|turn, context, bank| async move {
///         context.step().await; // a crash may come here
///         let (balances, seen) = &mut *bank.lock().unwrap();
///         if seen.insert((turn.partition().partition.get(), turn.offset().get())) {
///             *balances.entry(turn.key().unwrap().to_string()).or_default() += 1;
///         }
///         Ok::<_, std::io::Error>(())
///     })
///     .unwrap_or_else(|failed| panic!("{failed}"));
/// assert!(coverage.crashes > 0 && coverage.replays > 0);
/// ```
#[must_use = "nothing is simulated until it is run"]
pub struct Simulation<S> {
    make: Arc<dyn Fn() -> S + Send + Sync>,
    check: Option<Arc<Check<S>>>,
    payload: Option<Arc<Payload>>,
    first: u64,
    seeds: u64,
    records: u32,
    groups: u32,
    members: u32,
    batch: u32,
    zombies: bool,
}

type Check<S> = dyn Fn(&S, &[Stored]) -> Result<(), String> + Send + Sync;
type Payload = dyn Fn(u32, &str) -> Vec<u8> + Send + Sync;

impl<S: Send + Sync + 'static> Simulation<S> {
    /// `state` creates the state of each run. The defaults are 100 seeds, 100 records, 10 groups
    /// and 3 members.
    ///
    /// The environment variable `PROCESSION_SEED` selects a single seed, and `PROCESSION_SEEDS`
    /// sets the number of seeds.
    pub fn new(state: impl Fn() -> S + Send + Sync + 'static) -> Self {
        Self {
            make: Arc::new(state),
            check: None,
            payload: None,
            first: 0,
            seeds: 100,
            records: 100,
            groups: 10,
            members: 3,
            batch: 1,
            zombies: false,
        }
    }

    /// The number of runs, with seeds from 0.
    pub const fn seeds(mut self, seeds: u64) -> Self {
        (self.first, self.seeds) = (0, seeds);
        self
    }

    /// Runs only this seed.
    pub const fn seed(mut self, seed: u64) -> Self {
        (self.first, self.seeds) = (seed, 1);
        self
    }

    /// How many records a run sends; at least 1.
    pub const fn records(mut self, records: u32) -> Self {
        self.records = if records == 0 { 1 } else { records };
        self
    }

    /// The number of groups; at least 1. They are named `g0`, `g1` …, and the first get the most
    /// records.
    pub const fn groups(mut self, groups: u32) -> Self {
        self.groups = if groups == 0 { 1 } else { groups };
        self
    }

    /// The maximum number of members at a time; at least 1.
    pub const fn members(mut self, members: u32) -> Self {
        self.members = if members == 0 { 1 } else { members };
        self
    }

    /// The maximum records per turn; 1 by default.
    pub const fn batch(mut self, records: u32) -> Self {
        self.batch = if records == 0 { 1 } else { records };
        self
    }

    /// Whether a member that stalls for too long loses its partitions by force, as under any
    /// coordinator with sessions. Its turns then overlap those of the new owner, so the state must
    /// compare epochs ([`Turn::epoch`]). False by default, because members in one process never
    /// overlap.
    pub const fn zombies(mut self, zombies: bool) -> Self {
        self.zombies = zombies;
        self
    }

    /// Generates a record's payload from its number (from 0) and its group.
    pub fn payload(
        mut self,
        payload: impl Fn(u32, &str) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        self.payload = Some(Arc::new(payload));
        self
    }

    /// Checks the state at the end of each run, once every record has been handled. It also
    /// receives the log's records, in order per partition.
    pub fn check(
        mut self,
        check: impl Fn(&S, &[Stored]) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.check = Some(Arc::new(check));
        self
    }

    /// Runs the seeds until one fails, and returns their coverage.
    ///
    /// # Errors
    /// [`Failed`] has the seed, the failure, and the history of a short run that fails in the same
    /// way.
    pub fn run<H, F, E>(self, handler: H) -> Result<Coverage, Box<Failed>>
    where
        H: Fn(Turn, HandlerContext, Arc<S>) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn std::error::Error + Send + Sync>> + Send + 'static,
    {
        let number = |name| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
        let seeds = match number("PROCESSION_SEED") {
            Some(seed) => seed..seed + 1,
            None => self.first..self.first + number("PROCESSION_SEEDS").unwrap_or(self.seeds),
        };
        let handler = Arc::new(handler);
        let run = |plan: &Plan| {
            let work: Arc<dyn Work> = Arc::new(Users {
                state: Arc::new((self.make)()),
                handler: Arc::clone(&handler),
                check: self.check.clone(),
                payload: self.payload.clone(),
                error: PhantomData,
            });
            run::run(plan, &work)
        };
        let mut sum = Coverage::default();
        for seed in seeds {
            let outcome = run(&self.plan(seed));
            sum.add(&outcome.coverage);
            if outcome.failure.is_some() {
                return Err(Box::new(Failed::of(seed, &outcome, &shrink(&outcome, run))));
            }
        }
        Ok(sum)
    }

    fn plan(&self, seed: u64) -> Plan {
        let mut plan = Plan::basic(seed);
        (plan.records, plan.groups, plan.members) = (self.records, self.groups, self.members);
        (plan.subscriptions, plan.sends_again) = (1, false);
        plan.coordinated = self.zombies && seed % 2 == 1;
        plan.handler = HandlerPlan::CALM;
        plan.consumer.batch = self.batch;
        plan.consumer.attempts = 8;
        // Something that makes records come again, in every run.
        let total = self.records * 2;
        for fault in &mut plan.faults {
            fault.after %= total.max(1);
        }
        if let Some(first) = plan.faults.first_mut() {
            first.what = if seed.is_multiple_of(2) { What::Kill } else { What::PowerCut };
            first.after = total / 3;
        }
        plan.faults.sort_by_key(|fault| fault.after);
        plan
    }
}

impl<S> fmt::Debug for Simulation<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation")
            .field("first", &self.first)
            .field("seeds", &self.seeds)
            .finish_non_exhaustive()
    }
}

/// A run that failed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failed {
    /// The seed. Replay it with `Simulation::seed` or the environment variable `PROCESSION_SEED`.
    pub seed: u64,
    /// The failure.
    pub failure: Failure,
    /// The failure of the shortest run found that fails in the same way.
    pub shortest: Failure,
    /// The history of the shortest run, for `ordercheck`.
    pub history: String,
}

impl Failed {
    fn of(seed: u64, outcome: &Outcome, shortest: &Outcome) -> Self {
        let failure = |outcome: &Outcome| {
            let none = || Failure { code: "none".into(), why: "it did not fail again".into() };
            outcome.failure.clone().unwrap_or_else(none)
        };
        let history = shortest.history.clone();
        Self { seed, failure: failure(outcome), shortest: failure(shortest), history }
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, failure, shortest, history } = self;
        write!(
            f,
            "seed {seed} fails: {failure}\n  replay: PROCESSION_SEED={seed}, or `.seed({seed})`\n  \
             shortest: {} events: {shortest}",
            history.lines().count()
        )
    }
}

impl std::error::Error for Failed {}

/// A user's handler.
struct Users<S, H, E> {
    state: Arc<S>,
    handler: Arc<H>,
    check: Option<Arc<Check<S>>>,
    payload: Option<Arc<Payload>>,
    error: PhantomData<fn() -> E>,
}

impl<S, H, F, E> Work for Users<S, H, E>
where
    S: Send + Sync + 'static,
    H: Fn(Turn, HandlerContext, Arc<S>) -> F + Send + Sync + 'static,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Into<Box<dyn std::error::Error + Send + Sync>> + Send + 'static,
{
    fn handle(
        &self,
        turn: Turn,
        context: HandlerContext,
    ) -> BoxFuture<'static, Result<(), TurnFailure>> {
        let handled = (self.handler)(turn, context, Arc::clone(&self.state));
        Box::pin(async move {
            handled.await.map_err(|error| match error.into().downcast::<TurnFailure>() {
                Ok(failure) => *failure,
                Err(error) => TurnFailure::transient(error),
            })
        })
    }

    fn payload(&self, number: u32, group: &str) -> Option<Vec<u8>> {
        self.payload.as_ref().map(|payload| payload(number, group))
    }

    fn check(&self, found: &[(Partition, Stored)]) -> Result<(), String> {
        let Some(check) = &self.check else { return Ok(()) };
        let records: Vec<Stored> = found.iter().map(|(_, stored)| stored.clone()).collect();
        check(&self.state, &records)
    }
}
