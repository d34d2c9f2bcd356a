//! A group that hangs until every other group is committed, which shows that it delays only itself.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use procession_core::{Epoch, GroupKey, Key, Partition, Progress, Stored, Turn};

/// Holds the turns of the largest group, and tracks the stored progress of the others.
#[derive(Default)]
pub(crate) struct Stuck(Mutex<State>);

#[derive(Default)]
struct State {
    released: bool,
    turns: Vec<Waker>,
    /// The size of the largest turn that has hung.
    turn_bytes: u64,
    progress: BTreeMap<(Arc<str>, Partition), (Epoch, Progress)>,
}

impl Stuck {
    pub(crate) fn is_group(key: Option<&GroupKey>) -> bool {
        key.is_some_and(|key| key.as_bytes() == "g0")
    }

    /// Waits for [`release`](Self::release). It sets no timer, so it cannot hide a lost wake-up.
    pub(crate) async fn wait(&self, turn: &Turn) {
        let bytes = turn.records().iter().map(|it| it.record.size_bytes() as u64).sum();
        poll_fn(|cx| {
            let mut state = self.lock();
            if state.released {
                return Poll::Ready(());
            }
            state.turn_bytes = state.turn_bytes.max(bytes);
            state.turns.push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    pub(crate) fn turn_bytes(&self) -> u64 {
        self.lock().turn_bytes
    }

    pub(crate) fn release(&self) {
        self.lock().released = true;
        let turns = std::mem::take(&mut self.lock().turns);
        turns.into_iter().for_each(Waker::wake);
    }

    /// The store has held this progress. A stalled member can get its answer after a later owner has.
    pub(crate) fn note_progress(&self, key: &Key, epoch: Epoch, progress: &Progress) {
        let (mut state, key) = (self.lock(), (Arc::clone(&key.subscription), key.partition));
        if state.progress.get(&key).is_none_or(|(latest, _)| *latest <= epoch) {
            state.progress.insert(key, (epoch, progress.clone()));
        }
    }

    /// Whether the record is of another group, and the subscription has not committed it.
    pub(crate) fn is_delayed(
        &self,
        subscription: Arc<str>,
        partition: Partition,
        stored: &Stored,
    ) -> bool {
        let covers = |(_, progress): &(Epoch, Progress)| match progress.isolated() {
            Some(isolated) => isolated.covers(stored.offset, stored.key()),
            None => progress.covers(stored.offset),
        };
        !Self::is_group(stored.key())
            && !self.lock().progress.get(&(subscription, partition)).is_some_and(covers)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
