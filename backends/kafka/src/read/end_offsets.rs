//! The known end offset of each partition, and the tasks that wait for one to advance.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

use procession_core::{Error, Offset, Partition, Version};

use crate::support::lock;

/// Updated by reads, which query ends, and by the watch thread, which sees them advance.
#[derive(Debug)]
pub(crate) struct EndOffsets(Mutex<State>);

#[derive(Debug)]
struct State {
    ends: Vec<Offset>,
    version: u64,
    /// One waker per live waiter: each removes its own when it is dropped.
    waiting: BTreeMap<u64, Waker>,
    last: u64,
    /// The watch thread is running.
    watched: bool,
    /// Why the watch thread ended.
    failed: Option<Error>,
    closed: bool,
}

impl EndOffsets {
    /// All ends start at zero, so the first query of a non-empty partition counts as a change.
    pub(crate) fn new(partitions: usize) -> Self {
        Self(Mutex::new(State {
            ends: vec![Offset::ZERO; partitions],
            version: 1,
            waiting: BTreeMap::new(),
            last: 0,
            watched: false,
            failed: None,
            closed: false,
        }))
    }

    /// Partitions were added.
    pub(crate) fn add_partitions(&self, partitions: usize) {
        let mut state = lock(&self.0);
        let count = state.ends.len().max(partitions);
        state.ends.resize(count, Offset::ZERO);
    }

    pub(super) fn partitions(&self) -> usize {
        lock(&self.0).ends.len()
    }

    pub(super) fn version(&self) -> Version {
        Version(lock(&self.0).version)
    }

    pub(super) fn end(&self, partition: Partition) -> Offset {
        lock(&self.0).ends.get(partition.get() as usize).copied().unwrap_or_default()
    }

    /// Everything below `end` can be read.
    pub(super) fn advance(&self, partition: Partition, end: Offset) {
        self.set_if(partition, end, |known| known < end);
    }

    /// Takes the result of a query that began when the end was `before`. If it is lower, the log was truncated, and
    /// the records that reuse its offsets are changes too.
    pub(super) fn correct(&self, partition: Partition, before: Offset, end: Offset) {
        self.set_if(partition, end, |known| known < end || end < before);
    }

    fn set_if(&self, partition: Partition, end: Offset, replaces: impl FnOnce(Offset) -> bool) {
        let mut state = lock(&self.0);
        let Some(known) = state.ends.get_mut(partition.get() as usize) else { return };
        if !replaces(*known) {
            return;
        }
        *known = end;
        state.version += 1;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_values().for_each(Waker::wake);
    }

    /// The watch thread failed. Current waiters get the error; the next one starts a new thread.
    pub(super) fn fail(&self, error: Error) {
        let mut state = lock(&self.0);
        state.failed = Some(error);
        state.watched = false;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_values().for_each(Waker::wake);
    }

    pub(super) fn is_awaited(&self) -> bool {
        !lock(&self.0).waiting.is_empty()
    }

    /// Marks the watch thread as running, and returns whether the caller must spawn it.
    pub(super) fn start_watching(&self) -> bool {
        !std::mem::replace(&mut lock(&self.0).watched, true)
    }

    /// Marks the watch thread as stopped and returns `true`, unless there are waiters.
    pub(super) fn stop_watching(&self) -> bool {
        let mut state = lock(&self.0);
        state.watched = !state.waiting.is_empty();
        !state.watched
    }

    /// The log was dropped, so the watch thread must stop.
    pub(crate) fn close(&self) {
        lock(&self.0).closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        lock(&self.0).closed
    }

    /// Resolves when the version is above `seen`.
    pub(super) const fn changed(&self, seen: Version) -> Changed<'_> {
        Changed { end_offsets: self, seen, id: None }
    }
}

pub(super) struct Changed<'a> {
    end_offsets: &'a EndOffsets,
    seen: Version,
    id: Option<u64>,
}

impl Future for Changed<'_> {
    type Output = Result<Version, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let end_offsets = self.end_offsets;
        // Check and register under one lock, so that no change is missed.
        let mut state = lock(&end_offsets.0);
        if state.version > self.seen.0 {
            return Poll::Ready(Ok(Version(state.version)));
        }
        if let (Some(error), Some(_)) = (&state.failed, self.id) {
            return Poll::Ready(Err(error.clone()));
        }
        state.failed = None;
        let id = *self.id.get_or_insert_with(|| {
            state.last += 1;
            state.last
        });
        state.waiting.insert(id, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Changed<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            lock(&self.end_offsets.0).waiting.remove(&id);
        }
    }
}
