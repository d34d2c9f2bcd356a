//! The appends of a client. After one fails, later ones are refused until the caller has seen that failure.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use procession_core::{
    Appending, Batch, Durability, Error, ErrorKind, OneOrMany, Outcome, Permit, Receipts, Stamp,
};

use super::connection::{Call, Connection, Failure};
use super::primary::OPERATION;
use crate::append::refusal::{follows_failure, validate};
use crate::segment::stream::SegmentStream;
use crate::socket::protocol::{APPEND_RECORDS_MAX, Append, AppendResult, Request, Response};
use crate::sync::IgnorePoison;

/// A batch is split into requests of about this size. With one more record, they fit into a frame.
const REQUEST_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Appends {
    /// For batches that do not name a level.
    durability: Durability,
    generations: Arc<Generations>,
}

/// There are two, because a local refusal can be seen before the primary has answered earlier appends.
#[derive(Debug, Default)]
struct Generations {
    /// Odd while the caller has not seen a refusal by this client.
    local: AtomicU64,
    /// See [`Append::generation`].
    remote: AtomicU64,
}

impl Appends {
    pub(crate) fn new(durability: Durability) -> Self {
        Self { durability, generations: Arc::default() }
    }

    /// `stream` has the primary's limits. Invalid records are refused here, because they may not fit into a frame.
    pub(crate) fn append(
        &self,
        connection: &Connection,
        stream: &SegmentStream,
        batch: Batch,
    ) -> Appending {
        let Batch { records, durability, stamp, permit } = batch;
        let (count, level) = (records.len(), durability.unwrap_or(self.durability));
        let durability = Some(level);
        let is_blocked = self.generations.local.load(Ordering::SeqCst) % 2 == 1;
        let generation = self.generations.remote.load(Ordering::SeqCst);
        let mut state = State { base: stamp.and_then(|stamp| stamp.base), ..State::default() };
        // Runs of consecutive valid records, each with the index of its first.
        let (mut parts, mut bytes) = (Vec::<(usize, Append)>::new(), 0);
        for (index, (partition, record)) in records.into_iter().enumerate() {
            let invalid = validate(stream, partition, &record, level);
            if let Some(error) = invalid.or_else(|| is_blocked.then(|| follows_failure(stream))) {
                state.next_local = (self.generations.local.fetch_or(1, Ordering::SeqCst) | 1) + 1;
                state.outcomes.push(Some(Outcome::Refused(record, error)));
                continue;
            }
            state.outcomes.push(None);
            let size = record.size_bytes();
            match parts.last_mut() {
                Some((first, part))
                    if *first + part.records.len() == index
                        && part.records.len() < APPEND_RECORDS_MAX
                        && bytes < REQUEST_BYTES =>
                {
                    part.records.push((partition, record));
                    bytes += size;
                }
                _ => {
                    let base = state.base.map(|base| base.saturating_add(index as u64));
                    let stamp = stamp.map(|stamp| Stamp { base, ..stamp });
                    let records = vec![(partition, record)];
                    parts.push((index, Append { generation, durability, stamp, records }));
                    bytes = size;
                }
            }
        }
        state.unanswered = parts.len();
        state.permit = permit.filter(|_| !parts.is_empty());
        let pending = Arc::new(Pending {
            generations: Arc::clone(&self.generations),
            state: Mutex::new(state),
        });
        connection.submit(parts.into_iter().map(|(first, append)| {
            let pending = Arc::clone(&pending);
            let done = Box::new(move |request, result| pending.answer(first, request, result));
            Call { request: Request::Append { append }, done }
        }));
        Appending::waiting(pending, 0, count as u32)
    }
}

/// The outcomes of one batch, shared by its future and its requests.
struct Pending {
    generations: Arc<Generations>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    outcomes: Vec<Option<Outcome>>,
    unanswered: usize,
    base: Option<u64>,
    permit: Option<Permit>,
    waker: Option<Waker>,
    /// The generations that start once the caller has these outcomes; 0 without a failure.
    next_local: u64,
    next_remote: u64,
}

impl Pending {
    /// Records the result of the request whose records start at index `first`.
    fn answer(&self, first: usize, request: Request, result: Result<Response, Failure>) {
        let Request::Append { append } = request else { return };
        let (base, results, failure) = match result {
            Ok(Response::Appended { base, results }) => (base, results, None),
            other => (None, Vec::new(), other.err()),
        };
        let missing = || match failure.clone() {
            Some(Failure::Refused(error)) => AppendResult::Refused { error },
            Some(Failure::Unknown(error)) => AppendResult::Unknown { error },
            None => AppendResult::Unknown { error: Error::new(ErrorKind::Unknown, OPERATION) },
        };
        let results = results.into_iter().chain(std::iter::repeat_with(missing));
        let mut state = self.state.lock().ignore_poison();
        for (index, ((_, record), result)) in append.records.into_iter().zip(results).enumerate() {
            if result.is_failure() {
                state.next_remote = append.generation + 1;
            }
            state.outcomes[first + index] = Some(match result {
                AppendResult::Stored { receipt } => Outcome::Stored(receipt),
                AppendResult::Refused { error } => Outcome::Refused(record, error),
                AppendResult::Unknown { error } => Outcome::Unknown(error),
            });
        }
        state.base = state.base.or_else(|| base?.checked_sub(first as u64));
        state.unanswered -= 1;
        if state.unanswered == 0 {
            let (permit, waker) = (state.permit.take(), state.waker.take());
            drop(state);
            // May call `append`.
            drop(permit);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    fn unblock(&self, state: &State) {
        self.generations.local.fetch_max(state.next_local, Ordering::SeqCst);
        self.generations.remote.fetch_max(state.next_remote, Ordering::SeqCst);
    }
}

impl Receipts for Pending {
    fn poll(&self, _: u32, _: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        let mut state = self.state.lock().ignore_poison();
        if state.unanswered > 0 {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        self.unblock(&state);
        Poll::Ready(std::mem::take(&mut state.outcomes).into_iter().flatten().collect())
    }

    fn base(&self) -> Option<u64> {
        self.state.lock().ignore_poison().base
    }
}

impl Drop for Pending {
    /// A caller that dropped the future will never see the failure, so it must not block the connection.
    fn drop(&mut self) {
        self.unblock(&self.state.lock().ignore_poison());
    }
}
