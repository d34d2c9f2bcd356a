//! Bounds the bytes in flight, and queues the sends that do not fit yet.

use std::collections::VecDeque;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use crate::log::{Appending, Batch, Log, Outcome};
use crate::signal::{Seen, Signal};
use crate::sync::{Mutex, lock};
use crate::types::{AbsentKey, Credit, OneOrMany, Partition, Permit};

/// Passes batches to the log in call order, while they fit into `bytes_max`.
///
/// Only waiting sends hold the log. The log's own thread uses the queue after it has answered a send, and would
/// otherwise keep the log open when the sender has dropped its last handle.
pub(super) struct SendQueue {
    permit_source: Arc<dyn Credit>,
    bytes_max: u64,
    absent_key: AbsentKey,
    state: Mutex<QueueState>,
    idle: Signal,
}

#[derive(Default)]
struct QueueState {
    in_flight_bytes: u64,
    /// In call order. Bounded by the number of live send futures: a cancelled send frees its record
    /// at once, and its entry when half of the entries are cancelled.
    waiting: VecDeque<Arc<QueuedSend>>,
    cancelled: usize,
    /// A thread is appending queued sends; a later send must not overtake them.
    dispatching: bool,
}

/// Whether the sender's thread will block until it has the outcomes.
#[derive(Clone, Copy)]
pub(super) enum Caller {
    Async,
    Blocking,
}

/// The result of [`SendQueue::submit`]. Dropping it cancels a batch that is still queued.
pub(super) enum Submitted {
    Appending(Appending),
    Queued(Arc<QueuedSend>),
}

impl Submitted {
    /// The outcomes, and the number of the first record if the batch is stamped.
    #[inline]
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<(OneOrMany<Outcome>, Option<u64>)> {
        loop {
            match self {
                Self::Appending(appending) => {
                    let number = appending.base();
                    return Pin::new(appending).poll(cx).map(|outcomes| (outcomes, number));
                }
                Self::Queued(queued) => *self = Self::Appending(ready!(queued.poll(cx))),
            }
        }
    }
}

impl Drop for Submitted {
    fn drop(&mut self) {
        if let Self::Queued(queued) = self {
            queued.cancel();
        }
    }
}

impl SendQueue {
    pub(super) fn new(bytes_max: u64, absent_key: AbsentKey) -> Arc<Self> {
        Arc::new_cyclic(|queue| Self {
            permit_source: Arc::new(PermitSource(Weak::clone(queue))),
            bytes_max,
            absent_key,
            state: Mutex::default(),
            idle: Signal::default(),
        })
    }

    /// Appends the batch now if it fits and no earlier send is waiting; otherwise queues it.
    pub(super) fn submit(
        self: &Arc<Self>,
        log: &Arc<dyn Log>,
        batch: Batch,
        bytes: u64,
        caller: Caller,
    ) -> Submitted {
        {
            let mut state = lock(&self.state);
            let first = state.waiting.is_empty() && !state.dispatching;
            if !(first && self.fits(&state, bytes)) {
                let send_state = Mutex::new(SendState::Queued((Arc::clone(log), batch), None));
                let send =
                    Arc::new(QueuedSend { bytes, queue: Arc::clone(self), state: send_state });
                state.waiting.push_back(Arc::clone(&send));
                return Submitted::Queued(send);
            }
            state.in_flight_bytes += bytes;
        }
        // Append without the lock: a log may drop the permit inside `append`, which locks again.
        // One thread's sends stay in order, because this call returns only after the append.
        Submitted::Appending(self.append(&**log, batch, bytes, caller))
    }

    pub(super) const fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Resolves when nothing is queued or in flight.
    pub(super) async fn idle(&self) {
        let mut seen = Seen::default();
        while !lock(&self.state).is_idle() {
            self.idle.changed(&mut seen).await;
        }
    }

    fn append(&self, log: &dyn Log, mut batch: Batch, bytes: u64, caller: Caller) -> Appending {
        batch.permit = Some(Permit::new(Arc::clone(&self.permit_source), bytes));
        match caller {
            Caller::Async => log.append(batch),
            Caller::Blocking => log.append_blocking(batch),
        }
    }

    /// The log may have been resized while the send waited. One that does not use `LogInfo::reroute` cannot
    /// know that the records without a key are a group.
    fn reroute(&self, log: &dyn Log, mut batch: Batch) -> Batch {
        if self.absent_key == AbsentKey::Serial {
            let records = match &mut batch.records {
                OneOrMany::One(one) => std::slice::from_mut(one),
                OneOrMany::Many(many) => many,
            };
            let info = log.info();
            for (partition, _) in records.iter_mut().filter(|(_, record)| record.key().is_none()) {
                *partition = Partition::new(info.router.route(b"", info.partitions));
            }
        }
        batch
    }

    const fn fits(&self, state: &QueueState, bytes: u64) -> bool {
        state.in_flight_bytes == 0 || state.in_flight_bytes.saturating_add(bytes) <= self.bytes_max
    }

    /// Appends queued sends in order while they fit. Only one thread does so at a time.
    fn dispatch(&self) {
        let mut state = lock(&self.state);
        if mem::replace(&mut state.dispatching, true) {
            return;
        }
        while let Some(first) = state.waiting.front() {
            if !first.is_cancelled() && !self.fits(&state, first.bytes) {
                break;
            }
            let Some(first) = state.waiting.pop_front() else { break };
            let Some((log, batch)) = first.take_batch() else {
                state.cancelled = state.cancelled.saturating_sub(1);
                continue;
            };
            state.in_flight_bytes += first.bytes;
            drop(state);
            // This is not the sender's thread, so it must not block.
            let appending =
                self.append(&*log, self.reroute(&*log, batch), first.bytes, Caller::Async);
            drop(log);
            first.set_appended(appending);
            state = lock(&self.state);
        }
        state.dispatching = false;
        let idle = state.is_idle();
        drop(state);
        if idle {
            self.idle.notify();
        }
    }

    fn on_cancelled(&self) {
        {
            let mut state = lock(&self.state);
            state.cancelled += 1;
            if state.cancelled * 2 > state.waiting.len() {
                state.waiting.retain(|send| !send.is_cancelled());
                state.cancelled = 0;
            }
        }
        self.dispatch();
    }
}

impl QueueState {
    fn is_idle(&self) -> bool {
        self.in_flight_bytes == 0 && self.waiting.is_empty()
    }
}

/// Takes back the bytes of dropped permits. All permits of a queue share one, so that a log can merge
/// them. The reference is weak to avoid a cycle; queued sends keep the queue alive.
struct PermitSource(Weak<SendQueue>);

impl Credit for PermitSource {
    fn give_back(&self, bytes: u64) {
        let Some(queue) = self.0.upgrade() else { return };
        let has_waiters = {
            let mut state = lock(&queue.state);
            state.in_flight_bytes -= bytes;
            // At zero bytes, `idle` may be waiting.
            state.in_flight_bytes == 0 || !state.waiting.is_empty()
        };
        if has_waiters {
            queue.dispatch();
        }
    }
}

/// A send that waits for capacity, shared by its future and the queue.
pub(super) struct QueuedSend {
    bytes: u64,
    queue: Arc<SendQueue>,
    state: Mutex<SendState>,
}

enum SendState {
    /// The thread that frees capacity will append it.
    Queued((Arc<dyn Log>, Batch), Option<Waker>),
    /// A thread is inside `Log::append` with it.
    Dispatching(Option<Waker>),
    Appended(Appending),
    /// The future was dropped, or has taken the `Appending`.
    Cancelled,
}

impl QueuedSend {
    /// Ready once the batch was passed to the log.
    fn poll(&self, cx: &Context<'_>) -> Poll<Appending> {
        let mut state = lock(&self.state);
        if let SendState::Queued(_, waker) | SendState::Dispatching(waker) = &mut *state {
            *waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        match mem::replace(&mut *state, SendState::Cancelled) {
            SendState::Appended(appending) => Poll::Ready(appending),
            _ => Poll::Pending,
        }
    }

    /// Drops the batch if it is still queued.
    fn cancel(&self) {
        let before = mem::replace(&mut *lock(&self.state), SendState::Cancelled);
        if let SendState::Queued(batch, _) = before {
            drop(batch);
            self.queue.on_cancelled();
        }
    }

    fn is_cancelled(&self) -> bool {
        matches!(*lock(&self.state), SendState::Cancelled)
    }

    /// Takes the batch to append it; `None` if the send was cancelled.
    fn take_batch(&self) -> Option<(Arc<dyn Log>, Batch)> {
        let mut state = lock(&self.state);
        match mem::replace(&mut *state, SendState::Cancelled) {
            SendState::Queued(batch, waker) => {
                *state = SendState::Dispatching(waker);
                Some(batch)
            }
            other => {
                *state = other;
                None
            }
        }
    }

    fn set_appended(&self, appending: Appending) {
        let mut state = lock(&self.state);
        // If the future was dropped meanwhile, the record is sent and its outcome is discarded.
        let SendState::Dispatching(waker) = &mut *state else { return };
        let waker = waker.take();
        *state = SendState::Appended(appending);
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
