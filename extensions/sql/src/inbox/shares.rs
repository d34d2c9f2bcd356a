//! Divides a pool's connections among all inbox consumers that use it.
//!
//! Each consumer's concurrency is capped at its share, so that turns wait in the executor, and not in the pool. A
//! consumer can always start one turn. If that exceeds the capacity, the turn waits here.
//!
//! Group commit needs more turns than connections. Its share therefore caps its transactions, which wait here.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::ptr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::future::OptionFuture;
use procession_core::Handle;
use sqlx::Pool;

use crate::database::{Database, Dialect};

/// A consumer that has had no turn for this long lends its share to the others, except for one connection.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The pools that have consumers, by the address of their options, which the clones of a pool share.
static POOLS: Mutex<Vec<(usize, Weak<Shares>)>> = Mutex::new(Vec::new());

/// How many turns can run without waiting for each other's connections.
pub(super) fn capacity<DB: Database>(pool: &Pool<DB>) -> usize {
    match DB::DIALECT {
        // One connection is left for claims and for the application.
        Dialect::Postgres => pool.options().get_max_connections().max(2) as usize - 1,
        Dialect::Sqlite => 1,
    }
}

/// One consumer's part of a pool. It must be dropped before the pool.
pub(super) struct Share {
    shares: Arc<Shares>,
    id: u64,
    /// With group commit, held by the next transaction to start. It is fair.
    next: Option<futures_intrusive::sync::Mutex<()>>,
}

/// Counts a turn until it is dropped.
pub(super) struct Running<'a> {
    share: &'a Share,
    slot: Option<Slot>,
}

impl Share {
    pub(super) fn new<DB: Database>(pool: &Pool<DB>, handle: Handle, is_grouped: bool) -> Self {
        let address = ptr::from_ref(pool.options()).addr();
        let mut pools = lock(&POOLS);
        pools.retain(|(_, shares)| shares.strong_count() > 0);
        let known = pools.iter().filter(|it| it.0 == address).find_map(|it| it.1.upgrade());
        let shares = known.unwrap_or_else(|| {
            let shares = Arc::new(Shares { capacity: capacity(pool), state: Mutex::default() });
            pools.push((address, Arc::downgrade(&shares)));
            shares
        });
        let mut state = lock(&shares.state);
        let id = state.members.last_key_value().map_or(0, |(id, _)| id + 1);
        let last_turn = Instant::now();
        let member = Member { handle, is_grouped, next: None, cap: 0, turns: 0, last_turn };
        state.members.insert(id, member);
        state.divide(shares.capacity);
        drop(state);
        Self { shares, id, next: is_grouped.then(|| futures_intrusive::sync::Mutex::new((), true)) }
    }

    /// Waits until the turn may take a connection.
    pub(super) async fn start(&self) -> Running<'_> {
        let next = OptionFuture::from(self.next.as_ref().map(|it| it.lock())).await;
        if next.is_some() {
            poll_fn(|context| self.poll_below_cap(context.waker())).await;
        }
        let is_capped = self.count(|turns| turns + 1);
        drop(next);
        let mut running = Running { share: self, slot: None };
        if is_capped {
            running.slot = Slot::take(&self.shares).await;
        }
        running
    }

    fn poll_below_cap(&self, waker: &Waker) -> Poll<()> {
        let mut state = lock(&self.shares.state);
        let member = state.members.get_mut(&self.id).expect("it is removed only on drop");
        if member.turns < member.cap.min(self.shares.capacity) {
            return Poll::Ready(());
        }
        member.next = Some(waker.clone());
        Poll::Pending
    }

    /// Returns false if the application has raised the concurrency above the capacity.
    fn count(&self, change: fn(usize) -> usize) -> bool {
        let mut state = lock(&self.shares.state);
        let member = state.members.get_mut(&self.id).expect("it is removed only on drop");
        (member.turns, member.last_turn) = (change(member.turns), Instant::now());
        member.wake();
        let is_capped = member.wanted(self.shares.capacity) <= self.shares.capacity;
        if state.members.len() > 1 {
            state.divide(self.shares.capacity);
        }
        is_capped
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut state = lock(&self.shares.state);
        state.members.remove(&self.id);
        state.divide(self.shares.capacity);
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.slot = None;
        self.share.count(|turns| turns - 1);
    }
}

struct Shares {
    capacity: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    members: BTreeMap<u64, Member>,
    slots_taken: usize,
    waiting: VecDeque<oneshot::Sender<Slot>>,
}

struct Member {
    handle: Handle,
    is_grouped: bool,
    /// The transaction that waits for `turns` to fall below `cap`.
    next: Option<Waker>,
    cap: usize,
    /// Its turns that have started, including those that wait for a slot. A shared transaction counts as one.
    turns: usize,
    last_turn: Instant,
}

impl State {
    fn divide(&mut self, capacity: usize) {
        let is_alone = self.members.len() == 1;
        let (mut capped, mut demands) = (Vec::new(), Vec::new());
        for member in self.members.values_mut() {
            let wanted = member.wanted(capacity);
            if is_alone || wanted > capacity {
                member.set_cap(usize::MAX);
                continue;
            }
            let is_idle = member.turns == 0 && member.last_turn.elapsed() >= IDLE_AFTER;
            demands.push(Demand { wanted: if is_idle { 1 } else { wanted }, turns: member.turns });
            capped.push(member);
        }
        for (member, cap) in capped.into_iter().zip(caps(capacity, &demands)) {
            member.set_cap(cap);
        }
    }
}

impl Member {
    fn set_cap(&mut self, cap: usize) {
        if std::mem::replace(&mut self.cap, cap) != cap {
            if self.is_grouped {
                self.wake();
            } else {
                self.handle.extension().cap_concurrency(cap);
            }
        }
    }

    /// How many connections it could use.
    fn wanted(&self, capacity: usize) -> usize {
        let concurrency = self.handle.extension().uncapped_concurrency();
        if self.is_grouped { concurrency.min(capacity) } else { concurrency }
    }

    fn wake(&mut self) {
        if let Some(next) = self.next.take() {
            next.wake();
        }
    }
}

#[derive(Clone, Copy)]
struct Demand {
    wanted: usize,
    turns: usize,
}

/// Max-min fair shares of at least 1. A share grows only as the turns of the others fall to theirs.
fn caps(capacity: usize, demands: &[Demand]) -> Vec<usize> {
    let mut fair = vec![1; demands.len()];
    for _ in demands.len()..capacity {
        let unmet = fair.iter_mut().zip(demands).filter(|(share, it)| **share < it.wanted);
        let Some((least, _)) = unmet.min_by_key(|(share, _)| **share) else { break };
        *least += 1;
    }
    let mut free = capacity.saturating_sub(demands.iter().map(|it| it.turns.max(1)).sum());
    let grow = |(share, demand): (usize, &Demand)| {
        let held = demand.turns.max(1);
        let cap = share.min(held + free);
        free -= cap.saturating_sub(held);
        cap
    };
    fair.into_iter().zip(demands).map(grow).collect()
}

/// The right to one connection. Waiting turns get it in order.
struct Slot(Option<Arc<Shares>>);

impl Slot {
    async fn take(shares: &Arc<Shares>) -> Option<Self> {
        let receiver = {
            let mut state = lock(&shares.state);
            if state.slots_taken < shares.capacity {
                state.slots_taken += 1;
                return Some(Self(Some(Arc::clone(shares))));
            }
            let (sender, receiver) = oneshot::channel();
            state.waiting.retain(|it| !it.is_canceled());
            state.waiting.push_back(sender);
            receiver
        };
        receiver.await.ok()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let Some(shares) = self.0.take() else { return };
        let mut state = lock(&shares.state);
        match state.waiting.pop_front() {
            Some(next) => {
                drop(state);
                // If that turn was cancelled, the new slot is dropped and passes on.
                let _ = next.send(Self(Some(Arc::clone(&shares))));
            }
            None => state.slots_taken -= 1,
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_nine<const N: usize>(demands: [(usize, usize); N]) -> Vec<usize> {
        caps(9, &demands.map(|(wanted, turns)| Demand { wanted, turns }))
    }

    #[test]
    fn shares_are_equal_and_what_one_does_not_want_goes_to_the_others() {
        assert_eq!(of_nine([(9, 0); 3]), [3, 3, 3]);
        assert_eq!(of_nine([(9, 3), (1, 0), (2, 0)]), [6, 1, 2]);
        assert_eq!(of_nine([(9, 0); 10]), [1; 10]);
    }

    #[test]
    fn a_share_grows_only_as_connections_become_free() {
        assert_eq!(of_nine([(9, 8), (9, 1)]), [5, 1]);
        assert_eq!(of_nine([(9, 6), (9, 1)]), [5, 3]);
        assert_eq!(of_nine([(9, 5), (9, 3)]), [5, 4]);
    }
}
