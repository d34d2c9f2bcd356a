//! The future of a turn: it takes the queue's steps, and runs the timer and the call of the part that it leads.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use crate::{BoxFuture, Failure, GroupKey, Runtime, Timer, Turn, TurnId};
use futures::FutureExt;

use super::Bulk;
use super::call::Call;
use super::limits::{LINGER, Limits};
use super::link::Link;
use super::outcome::{BulkOutcome, results_of};
use super::queue::{PartId, Queue, Step, Ticket};

const WARN_EVERY: Duration = Duration::from_secs(30);
/// How many bulks in a row must linger in vain before that is reported.
const IDLE_LINGERS_MAX: usize = 3;

pub(super) type SizeOf = Arc<dyn Fn(&Turn) -> usize + Send + Sync>;
/// It runs the user's code only when the future is polled.
type Handler =
    Box<dyn Fn(Vec<Turn>) -> BoxFuture<'static, Result<BulkOutcome, Failure>> + Send + Sync>;
/// Each of its turns can drop it, from any thread.
type SharedCall = Arc<Mutex<Call>>;

pub(super) struct Driver {
    consumer: Link,
    limits: Limits,
    clock: Arc<dyn Runtime>,
    timeout: Option<Duration>,
    /// A call that has waited this long for a place does not start during a drain, which it might outlast.
    late_after: Duration,
    size_of: SizeOf,
    bytes_setting: &'static str,
    handler: Handler,
    state: Mutex<State>,
}

struct State {
    queue: Queue,
    /// By ticket.
    wakers: Vec<Option<Waker>>,
    calls: HashMap<PartId, SharedCall>,
    warned_at: Option<Instant>,
    /// The bulks in a row that have lingered while a backlog waited behind their turns. `None` once that is reported.
    idle_lingers: Option<usize>,
    /// The last linger that has ended, until a call succeeds. So it counts once, however many calls it takes.
    last_linger: Option<Linger>,
}

/// What a linger has yielded.
enum Linger {
    /// Many records, or all that there were.
    Useful,
    Idle {
        turns: usize,
        records: usize,
        waiting: u64,
    },
}

pub(super) struct Joined {
    driver: Arc<Driver>,
    turn: TurnId,
    /// `None` after the result.
    ticket: Option<Ticket>,
    /// How many records the call gets, if that is not all.
    cut_to: Option<u32>,
    linger: Option<Box<dyn Timer>>,
}

enum Action {
    Wait,
    Linger(Instant),
    Poll(PartId, SharedCall),
    /// Makes room for the call that this turn has started.
    Drop(SharedCall),
    Return(Result<(), Failure>),
}

impl Driver {
    pub(super) fn new(consumer: Link, bulk: Bulk, handler: Handler) -> Self {
        let Bulk { limits, size_of, bytes_setting, .. } = bulk;
        let extension = consumer.extension();
        let queue = Queue::new(limits, extension.uncapped_concurrency());
        Self {
            clock: consumer.clock(),
            timeout: extension.turn_timeout(),
            late_after: extension.drain_within() / 10,
            state: Mutex::new(State {
                queue,
                wakers: Vec::new(),
                calls: HashMap::new(),
                warned_at: None,
                idle_lingers: (limits.linger > LINGER && !limits.counts_records).then_some(0),
                last_linger: None,
            }),
            consumer,
            limits,
            size_of,
            bytes_setting,
            handler,
        }
    }

    pub(super) fn join(self: &Arc<Self>, turn: Turn) -> Joined {
        let (id, extension) = (turn.id(), self.consumer.extension());
        let (tenant, records) = (self.consumer.tenant_of(&turn), turn.record_count());
        let (turn, bytes) = self.cut_to_fit(turn, tenant.as_ref());
        let cut_to = Some(turn.record_count()).filter(|it| *it < records).map(|it| it as u32);
        if self.timeout.is_some() {
            extension.set_turn_waiting(id, true);
        }
        let (ticket, small_bulks, lingering) = self.update(|state| {
            let ticket = state.queue.join(turn, tenant, bytes, || self.clock.now());
            state.wakers.resize(state.wakers.len().max(ticket.0 + 1), None);
            (ticket, state.queue.take_small_bulks(), state.queue.lingers_idly(ticket))
        });
        if let Some(turns) = lingering {
            self.end_useless_lingers(turns);
        }
        if let Some(size) = small_bulks {
            let unit = if self.limits.counts_records { "records" } else { "keys" };
            self.consumer.warn_bulk_limited(format!(
                "{} limits calls to about {size} {unit}; raise it if your service takes larger calls, or raise the \
                 concurrency for more calls at once",
                self.bytes_setting
            ));
        }
        Joined { driver: Arc::clone(self), turn: id, ticket: Some(ticket), cut_to, linger: None }
    }

    /// Shortens the turn of a window until it fits into a call. Also returns its size.
    fn cut_to_fit(&self, mut turn: Turn, tenant: Option<&GroupKey>) -> (Turn, usize) {
        let may_cut = |turn: &Turn| self.limits.counts_records && turn.record_count() > 1;
        if may_cut(&turn) {
            turn = turn.into_first(lock(&self.state).queue.records_max(tenant));
        }
        loop {
            let (bytes, records) = ((self.size_of)(&turn), turn.record_count());
            if bytes <= self.limits.bytes_max || !may_cut(&turn) {
                return (turn, bytes);
            }
            let fitting = records as f64 * self.limits.bytes_max as f64 / bytes as f64;
            turn = turn.into_first((fitting as usize).clamp(1, records - 1));
        }
    }

    /// If no other key can join these `turns`, a linger only delays the records behind them.
    fn end_useless_lingers(&self, turns: usize) {
        if self.consumer.is_backlog_behind(turns) {
            self.update(|state| state.queue.end_present_lingers(self.clock.now()));
        }
    }

    pub(super) fn end_lingers(&self) {
        self.update(|state| state.queue.end_lingers(self.clock.now()));
    }

    /// Notes what a linger has yielded. It counts all turns in the queue, because the ramp or tenants may spread them
    /// over several calls, and their records, because a `batch` gives a few keys a large bulk.
    fn note_linger(&self) {
        if lock(&self.state).idle_lingers.is_none() {
            return;
        }
        let (full, load) = (self.limits.turns_max, self.consumer.load());
        let mut state = lock(&self.state);
        let mut linger = Linger::Useful;
        if load.groups < full / 2 && load.held.records >= full as u64 {
            let turns = state.queue.turn_lengths().count();
            let records = state.queue.turn_lengths().sum();
            if records < full / 2 {
                linger =
                    Linger::Idle { turns, records, waiting: load.held.records - records as u64 };
            }
        }
        state.last_linger = Some(linger);
    }

    /// After a success, warns once if a long linger keeps a backlog of few keys waiting.
    fn check_linger(&self) {
        let mut state = lock(&self.state);
        let Some(last) = state.last_linger.take() else { return };
        let Linger::Idle { turns, records, waiting } = last else {
            state.idle_lingers = state.idle_lingers.map(|_| 0);
            return;
        };
        state.idle_lingers = state.idle_lingers.map(|count| count + 1);
        let is_due = state.idle_lingers.take_if(|count| *count >= IDLE_LINGERS_MAX).is_some();
        drop(state);
        if is_due {
            self.consumer.warn_bulk_limited(format!(
                "a bulk has one turn of each key, so each linger of {:?} yields {turns} turns with {records} records \
                 while {waiting} records wait; shorten the linger, or in Rust use `Bulk::window`",
                self.limits.linger
            ));
        }
    }

    /// Wakes turns after it has released the lock.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let value = change(&mut state);
        let State { queue, wakers, .. } = &mut *state;
        let woken = Vec::from_iter(queue.take_woken().filter_map(|it| wakers[it.0].take()));
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        value
    }

    fn next_action(&self, state: &mut State, ticket: Ticket, waker: &Waker) -> Action {
        let action = loop {
            match state.queue.step(ticket, || self.clock.now()) {
                Step::Wait => break Action::Wait,
                Step::Linger { until } => {
                    state.queue.set_concurrency(self.consumer.extension().uncapped_concurrency());
                    break Action::Linger(until);
                }
                Step::Start(part) => {
                    if let Some(surplus) = self.start(state, part) {
                        break Action::Drop(surplus);
                    }
                }
                Step::Poll(part) => break Action::Poll(part, Arc::clone(&state.calls[&part])),
                Step::Done(result) => return Action::Return(result),
            }
        };
        state.wakers[ticket.0] = Some(waker.clone());
        action
    }

    /// Returns an overdue call that must be dropped first.
    fn start(&self, state: &mut State, part: PartId) -> Option<SharedCall> {
        let (extension, now) = (self.consumer.extension(), self.clock.now());
        state.queue.set_concurrency(extension.uncapped_concurrency());
        let may_begin = |turns: &[Turn], due| {
            self.consumer.may_begin(turns, now.saturating_duration_since(due) > self.late_after)
        };
        let mut turns = state.queue.start(part, now, may_begin)?;
        // What `size_of` or an earlier call has read does not count.
        turns.iter_mut().for_each(Turn::watch_reads);
        let (first, count) = (turns[0].id(), turns.len());
        let mut future = (self.handler)(turns).map(move |output| results_of(output, count)).boxed();
        if count > 1 {
            // A panic is the failure of the call instead of that of its leader.
            let caught = AssertUnwindSafe(future).catch_unwind();
            future =
                caught.map(|it| it.unwrap_or_else(|panic| Err(Failure::panic(&*panic)))).boxed();
        }
        let mut call = Call::new(future);
        if self.limits.keeps_overdue {
            call.keep_overdue(now, &*self.clock);
        } else if count == 1 {
            // The consumer times this call, as with any turn.
            extension.set_turn_waiting(first, false);
        } else if let Some(limit) = self.timeout {
            call.time_out_after(limit, now, &*self.clock);
        }
        state.calls.insert(part, Arc::new(Mutex::new(call)));
        let surplus = state.queue.take_surplus(part)?;
        Some(Arc::clone(&state.calls[&surplus]))
    }

    /// Makes a slow call overdue, or returns when to ask again.
    fn check_overdue(&self, part: PartId, since: Instant) -> Option<Instant> {
        let turns = lock(&self.state).queue.sent_turns(part);
        let again_at = self.consumer.check_overdue(&turns, since);
        if again_at.is_none() {
            self.update(|state| state.queue.set_overdue(part));
        }
        again_at
    }

    fn poll_call(&self, part: PartId, call: &SharedCall, cx: &mut Context<'_>) -> Poll<()> {
        let mut call = lock(call);
        // If another turn is leaving, it will wake the part's leader.
        let results = ready!(call.poll(cx, |since| self.check_overdue(part, since)));
        let has_succeeded = results.is_ok();
        // The call is still locked, so no turn of the part can leave.
        let unreported = self.update(|state| {
            state.calls.remove(&part);
            let now = self.clock.now();
            let error = state.queue.finish(part, results, now)?;
            state.warned_at.is_none_or(|at| at + WARN_EVERY <= now).then(|| {
                state.warned_at = Some(now);
                error
            })
        });
        drop(call);
        if let Some(error) = unreported {
            self.consumer.warn_bulk_failed(error);
        }
        if has_succeeded {
            self.check_linger();
        }
        Poll::Ready(())
    }

    /// Returns once no call has the turn, so that the next turn of its group cannot overlap one.
    fn leave(&self, ticket: Ticket) {
        let mut dropped = None;
        // The call may end and the next one start while the state is not locked.
        while let Some(call) =
            self.update(|state| state.leave(ticket, dropped.as_ref(), &*self.clock))
        {
            // Under the lock, because other turns that leave must wait for the destructors too.
            lock(&call).drop_future();
            dropped = Some(call);
        }
    }
}

impl State {
    /// Does nothing but return the turn's call, if it has another than the `dropped` one.
    fn leave(
        &mut self,
        ticket: Ticket,
        dropped: Option<&SharedCall>,
        clock: &dyn Runtime,
    ) -> Option<SharedCall> {
        let part = self.queue.call_of(ticket);
        if let Some(call) = part.and_then(|part| self.calls.get(&part))
            && !dropped.is_some_and(|it| Arc::ptr_eq(it, call))
        {
            return Some(Arc::clone(call));
        }
        self.wakers[ticket.0] = None;
        self.queue.leave(ticket, || clock.now());
        if let Some(part) = part.filter(|part| !self.queue.is_running(*part)) {
            self.calls.remove(&part);
        }
        None
    }
}

impl Future for Joined {
    type Output = Result<(), Failure>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { driver, ticket, cut_to, linger, .. } = self.get_mut();
        let own = ticket.expect("a finished turn is not polled");
        loop {
            match driver.update(|state| driver.next_action(state, own, cx.waker())) {
                Action::Wait => return Poll::Pending,
                Action::Linger(until) => {
                    let lingering = lock(&driver.state).queue.lingers_idly(own);
                    if let Some(turns) = lingering {
                        // That wakes this turn.
                        driver.end_useless_lingers(turns);
                    }
                    ready!(linger.get_or_insert_with(|| driver.clock.timer()).poll_at(until, cx));
                }
                Action::Poll(part, call) => {
                    if linger.take().is_some() {
                        driver.note_linger();
                    }
                    ready!(driver.poll_call(part, &call, cx));
                }
                Action::Drop(call) => lock(&call).drop_future(),
                Action::Return(result) => {
                    *ticket = None;
                    let partly = |records| Err(Failure::partly_done(records));
                    return Poll::Ready(result.and_then(|()| cut_to.map_or(Ok(()), partly)));
                }
            }
        }
    }
}

impl Drop for Joined {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.driver.leave(ticket);
        }
        if self.driver.timeout.is_some() {
            self.driver.consumer.extension().forget_turn_waits(self.turn);
        }
    }
}

/// The panic of a single turn's call passes through that call's lock.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
