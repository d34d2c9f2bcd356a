//! What the driver and the handler share, and the handler itself.

use std::collections::BTreeSet;
use std::future::{pending, poll_fn};
use std::hash::{DefaultHasher, Hash};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use procession::backend::Runtime;
use procession::{Failure, Record, Turn};

use super::case::{Case, Condition, Key, TENANT_WAIT};
use super::ledger::Ledger;
use super::pacing::Pacing;
use super::payloads::Payloads;
use super::waits::Waits;
use crate::history::Fault;

pub(super) struct World {
    pub(super) case: Case,
    pub(super) keys: Vec<Key>,
    pub(super) runtime: Arc<dyn Runtime>,
    start: Instant,
    healed: Shared<oneshot::Receiver<()>>,
    state: Mutex<State>,
}

pub(super) struct State {
    pub(super) ledger: Ledger,
    pub(super) waits: Waits,
    pub(super) pacing: Pacing,
    payloads: Payloads,
    /// Covers the record and the time of every turn.
    pub(super) digest: DefaultHasher,
    /// The keys that the current member has given up.
    pub(super) given_up: BTreeSet<usize>,
    /// The first broken rule.
    pub(super) fault: Option<Fault>,
    /// The number of the current member. Earlier ones neither start nor finish a turn, as if their process were gone.
    pub(super) member: u32,
    /// The features whose effect a warning has shown.
    pub(super) fired: BTreeSet<&'static str>,
    /// Keys are stuck until this is dropped.
    pub(super) stuck: Option<oneshot::Sender<()>>,
}

impl World {
    pub(super) fn new(case: &Case, runtime: Arc<dyn Runtime>) -> Arc<Self> {
        let (keys, (stuck, healed)) = (case.keys(), oneshot::channel());
        let state = Mutex::new(State {
            ledger: Ledger::new(keys.len()),
            waits: Waits::new(case, &keys),
            pacing: Pacing::default(),
            payloads: Payloads::new(case),
            digest: DefaultHasher::new(),
            given_up: BTreeSet::new(),
            fault: None,
            member: 0,
            fired: BTreeSet::new(),
            stuck: Some(stuck),
        });
        let (start, healed) = (runtime.now(), healed.shared());
        Arc::new(Self { case: case.clone(), keys, runtime, start, healed, state })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.runtime.now() - self.start
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        let (at, mut timer) = (self.runtime.now() + duration, self.runtime.timer());
        poll_fn(|cx| timer.poll_at(at, cx)).await;
    }

    /// The next record of a key, which is owed from now on.
    pub(super) fn new_record(&self, index: usize) -> Record {
        let (key, mut state) = (self.keys[index], self.state());
        let number = state.ledger.send(index);
        if key.condition == Condition::Healthy {
            state.waits.owe(key.tenant, index, number);
        }
        Record::new(key.name(index), state.payloads.add(index, number))
    }

    pub(super) async fn handle(self: Arc<Self>, member: u32, turn: Turn) -> Result<(), Failure> {
        let (index, number) = self.state().payloads.identify(turn.record());
        let Some(mut open) = self.begin(member, index, number, turn.records().len()) else {
            return pending().await;
        };
        if open.condition == Condition::Hung {
            _ = self.healed.clone().await;
        } else if !self.case.turn.is_zero() {
            self.sleep(self.case.turn).await;
        }
        match open.condition {
            Condition::Failing => return Err(Failure::transient("try again")),
            Condition::Unavailable => return Err(Failure::unavailable("the endpoint is down")),
            Condition::Rejected => return Err(Failure::permanent("rejected")),
            Condition::Postponed => {
                // About a hundred turns per second, however many keys are postponed.
                let delay = Duration::from_millis(1_000 + 10 * self.case.stuck_keys() as u64);
                return Err(Failure::postpone(delay));
            }
            Condition::TenantPostponed => {
                let mut state = self.state();
                if state.member == member {
                    state.fired.insert("tenant wait");
                    state.pacing.postpone(self.keys[index].tenant, self.elapsed());
                }
                return Err(Failure::postpone_tenant(TENANT_WAIT));
            }
            _ => {}
        }
        if self.state().member != member {
            pending::<()>().await;
        }
        for stored in &turn.records()[1..] {
            let mut state = self.state();
            state.fired.insert("batch");
            state.ledger.end(index, true);
            let (key, number) = state.payloads.identify(stored);
            if let Err(fault) = state.ledger.begin(key, number) {
                state.fault.get_or_insert(fault);
            }
        }
        open.has_succeeded = true;
        Ok(())
    }

    fn begin(
        &self,
        member: u32,
        index: usize,
        number: u32,
        records: usize,
    ) -> Option<OpenTurn<'_>> {
        let (key, now, mut state) = (self.keys[index], self.elapsed(), self.state());
        if state.member != member {
            return None;
        }
        (index, number, now).hash(&mut state.digest);
        let condition = if state.stuck.is_some() { key.condition } else { Condition::Healthy };
        if let Err(fault) = state.ledger.begin(index, number) {
            state.fault.get_or_insert(fault);
        }
        if state.pacing.is_postponed(key.tenant, now) {
            state.fault.get_or_insert_with(|| Fault::new("ran while postponed", key.name(index)));
        }
        match condition {
            Condition::SharedRate => {
                state.fired.insert("shared rate");
                if !state.pacing.take_shared(key.tenant, now) {
                    state.fault.get_or_insert_with(|| Fault::new("rate exceeded", key.name(index)));
                }
            }
            Condition::Healthy | Condition::Throttled => {}
            Condition::Paused | Condition::TenantPaused => {
                state.fault.get_or_insert_with(|| Fault::new("ran while paused", key.name(index)));
            }
            _ => state.waits.began(index, key, records, now),
        }
        Some(OpenTurn { world: self, member, index, records, condition, has_succeeded: false })
    }
}

/// Ends the turn also if it is cancelled.
struct OpenTurn<'a> {
    world: &'a World,
    member: u32,
    index: usize,
    records: usize,
    condition: Condition,
    has_succeeded: bool,
}

impl Drop for OpenTurn<'_> {
    fn drop(&mut self) {
        let mut state = self.world.state();
        if state.member == self.member {
            state.ledger.end(self.index, self.has_succeeded);
            if self.has_succeeded {
                state.waits.succeeded(self.world.keys[self.index].tenant, self.world.elapsed());
            }
            if self.condition == Condition::Hung {
                state.waits.hang_ended(self.world.keys[self.index].tenant, self.records);
            }
        }
    }
}
