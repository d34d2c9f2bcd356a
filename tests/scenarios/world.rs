//! What the tasks of one run share, and the records' wire format.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::future::AbortHandle;
use procession::Record;
use procession::backend::Runtime;

use crate::handovers::{Controls, Watch};
use crate::history::{Event, Member, Reply, Version};
use crate::outputs::Attempt;
use crate::scenario::{Feature, Handling, Id, Key, Scenario};

pub(crate) const KEY_HEADER: &str = "entity";
/// Far more than any scenario records.
const EVENTS_MAX: usize = 1_000_000;

pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) transaction: crate::transactions::Lock,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) events: Vec<Event>,
    /// Features whose effect only a warning or a reply shows.
    pub(crate) fired: BTreeSet<&'static str>,
    /// How the handler treats each record now. Absent ones succeed.
    pub(crate) handling: BTreeMap<Id, Handling>,
    pub(crate) outage_until: Option<Instant>,
    /// A live seek or skip has not been recorded yet, so claims wait.
    pub(crate) holds_claims: bool,
    /// No more transactions fail, because no later run would repeat their records.
    pub(crate) is_ending: bool,
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) controls: Controls,
    pub(crate) watch: Watch,
    /// The members that have neither stopped nor crashed.
    pub(crate) tasks: BTreeMap<Member, AbortHandle>,
    crashed: BTreeSet<Member>,
}

impl World {
    pub(crate) fn new(scenario: &Scenario, runtime: Arc<dyn Runtime>) -> Arc<Self> {
        let transaction = Arc::new(fastrand::Rng::with_seed(scenario.seed).into());
        Arc::new(Self { scenario: scenario.clone(), runtime, transaction, state: Mutex::default() })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn record(&self, event: Event) {
        self.state().events.push(event);
    }

    /// Records a member's event. Returns `false` instead if the member has crashed.
    pub(crate) fn record_of(&self, member: Member, event: Event) -> bool {
        let mut state = self.state();
        // A loop within one poll lets no virtual time pass, so no timeout would end it.
        if state.events.len() > EVENTS_MAX && matches!(event, Event::Began { .. }) {
            drop(state);
            panic!("seed {} starts turns in a busy loop", self.scenario.seed);
        }
        let is_alive = !state.crashed.contains(&member);
        if matches!(event, Event::Crashed(_)) {
            state.crashed.insert(member);
            state.watch.crashed(member);
        }
        if matches!(event, Event::Crashed(_) | Event::Stopped(..)) {
            state.tasks.remove(&member);
        }
        state.events.extend(is_alive.then_some(event));
        is_alive
    }

    /// Drops a member's future at its next poll.
    pub(crate) fn kill(&self, member: Member) {
        let task = self.state().tasks.remove(&member);
        self.record_of(member, Event::Crashed(member));
        task.inspect(|task| task.abort());
    }

    pub(crate) fn has_crashed(&self, member: Member) -> bool {
        self.state().crashed.contains(&member)
    }

    pub(crate) fn fire(&self, feature: &'static str) {
        self.state().fired.insert(feature);
    }

    pub(crate) fn has_seek_after_crash(&self) -> bool {
        (self.state().events.iter())
            .skip_while(|it| !matches!(it, Event::Crashed(_)))
            .any(|it| matches!(it, Event::Returned(Reply::Moved { .. })))
    }

    pub(crate) async fn sleep_ms(&self, ms: u64) {
        let at = self.runtime.now() + Duration::from_millis(ms);
        let mut timer = self.runtime.timer();
        poll_fn(|cx| timer.poll_at(at, cx)).await;
    }

    pub(crate) fn new_record(&self, id: Id, key: Key) -> Record {
        let record_key = if self.scenario.has(Feature::EventIds) {
            format!("event-{id}")
        } else if self.scenario.has(Feature::Extractor) {
            format!("customer-{}", key / 2)
        } else {
            key.to_string()
        };
        Record::new(record_key, encode(id, key, 0)).with_header(KEY_HEADER, key.to_string())
    }
}

/// A payload, padded so that a few records fill a small segment.
pub(crate) fn encode(id: Id, key: Key, version: Version) -> String {
    format!("{id} {key} {version:<200}")
}

pub(crate) fn decode(payload: &[u8]) -> (Id, Key, Version) {
    let text = String::from_utf8_lossy(payload);
    let mut numbers = text.split(' ').map(str::parse::<usize>);
    let mut next = || numbers.next().and_then(Result::ok).expect("a payload of this test");
    (next() as Id, next() as Key, next())
}
