//! A group that hangs until every other group is committed, which shows that it delays only itself.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use procession_core::{GroupKey, Key, Partition, Progress, Stored};

/// Holds the turns of the largest group, and tracks the stored progress of the others.
#[derive(Default)]
pub(crate) struct Stuck(Mutex<State>);

#[derive(Default)]
struct State {
    released: bool,
    turns: Vec<Waker>,
    progress: BTreeMap<(Arc<str>, Partition), Progress>,
}

impl Stuck {
    pub(crate) fn is_group(key: Option<&GroupKey>) -> bool {
        key.is_some_and(|key| key.as_bytes() == "g0")
    }

    /// Waits for [`release`](Self::release). It sets no timer, so it cannot hide a lost wake-up.
    pub(crate) async fn wait(&self) {
        poll_fn(|cx| {
            let mut state = self.lock();
            if state.released {
                return Poll::Ready(());
            }
            state.turns.push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    pub(crate) fn release(&self) {
        self.lock().released = true;
        let turns = std::mem::take(&mut self.lock().turns);
        turns.into_iter().for_each(Waker::wake);
    }

    /// The store holds this progress.
    pub(crate) fn note_progress(&self, key: &Key, progress: &Progress) {
        self.lock()
            .progress
            .insert((Arc::clone(&key.subscription), key.partition), progress.clone());
    }

    /// Whether the record is of another group, and the subscription has not committed it.
    pub(crate) fn is_delayed(
        &self,
        subscription: Arc<str>,
        partition: Partition,
        stored: &Stored,
    ) -> bool {
        let covers = |progress: &Progress| match progress.isolated() {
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
