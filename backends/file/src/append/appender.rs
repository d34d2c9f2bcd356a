//! The entry point of appends: owns the append lock and wakes the writer.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use procession_core::{
    Appending, Batch, Durability, Error, ErrorKind, OneOrMany, Outcome, Receipts,
};

use super::pending::{Admitted, Backlog, OnDrop, PendingBatch};
use super::queue::{AppendQueue, PreparedRecord, State, WritePosition};
use super::refusal::{bad_stamp, follows_failure, lookup_failed, validate};
use super::resize;
use super::sealed::SealedWrite;
use crate::disk::Clock;
use crate::format::frame;
use crate::requests::mailbox::{Mailbox, Reply};
use crate::segment::groups::Groups;
use crate::segment::stream::SegmentStream;
use crate::sync::IgnorePoison;
use crate::worker::Parker;

#[derive(Debug)]
pub(crate) struct Appender {
    stream: Arc<SegmentStream>,
    clock: Arc<dyn Clock>,
    /// For batches that do not name a durability level.
    durability: Durability,
    /// The append lock. The order in which it is taken is the order of the log.
    queues: Mutex<(AppendQueue, Backlog)>,
    /// Partition counts that were asked for. The writer takes one at a time.
    resizes: Mailbox<(u32, Reply<()>)>,
    parker: Arc<Parker>,
}

impl Appender {
    pub(crate) fn new(
        stream: Arc<SegmentStream>,
        clock: Arc<dyn Clock>,
        durability: Durability,
        mut queue: AppendQueue,
    ) -> Self {
        queue.set_routes(stream.routes());
        let parker = Arc::<Parker>::default();
        let resizes = Mailbox::new(Arc::clone(&parker));
        let queues = Mutex::new((queue, Backlog::default()));
        Self { stream, clock, durability, queues, resizes, parker }
    }

    /// Queues a batch. Batches are stored in call order.
    pub(crate) fn append(&self, batch: Batch) -> Appending {
        self.append_with(batch, OnDrop::Discard, Parker::unpark)
    }

    /// Like [`append`](Self::append), but calls `start_write` outside the append lock if the writer
    /// must be woken. It must wake the writer or do its work.
    pub(crate) fn append_with(
        &self,
        batch: Batch,
        on_drop: OnDrop,
        start_write: impl FnOnce(&Parker),
    ) -> Appending {
        let level = level_of(&batch, self.durability);
        let wake = || match level {
            // The sender does not wait for the write.
            Durability::Buffered => self.parker.unpark(),
            _ => start_write(&self.parker),
        };
        let plain = batch.stamp.is_none() && level <= Durability::Synced;
        // Fast path: a single unstamped record joins the open write group without an allocation.
        let (partition, record) = match batch.records {
            OneOrMany::One(record) if plain => record,
            _ => {
                let count = batch.records.len() as u32;
                let batch = self.queue_pending(prepare(&self.stream, batch, level), on_drop, wake);
                return Appending::waiting(batch, 0, count);
            }
        };
        if let Some(error) = validate(&self.stream, partition, &record, level) {
            return Appending::ready(Outcome::Refused(record, error));
        }
        let prepared = PreparedRecord::new(partition, record, self.stream.hash);
        let size = frame::length(&prepared.record);
        let mut guard = self.lock();
        let (queue, backlog) = &mut *guard;
        if !(matches!(queue.state(), State::Open) && backlog.is_empty() && queue.make_room(size)) {
            drop(guard);
            let waiting = VecDeque::from([(0, prepared)]);
            let batch = PendingBatch::new(vec![None], waiting, level, None, batch.permit);
            return Appending::waiting(self.queue_pending(batch, on_drop, wake), 0, 1);
        }
        let (write_group, at) = queue.current();
        let write_group = Arc::clone(write_group);
        if let Err(e) = queue.push(&prepared, None, || self.clock.wall()) {
            drop(guard);
            return Appending::ready(Outcome::Refused(
                prepared.record,
                lookup_failed(&self.stream, e),
            ));
        }
        queue.attach(level, batch.permit);
        let receipt = queue.acks_immediately(level).then(|| queue.receipt(at, level));
        drop(guard);
        if at == 0 {
            wake();
        }
        match receipt {
            Some(receipt) => Appending::ready(Outcome::Stored(receipt)),
            None => Appending::waiting(write_group, at, 1),
        }
    }

    /// Queues consecutive appends of one client as a single batch. They start at the record indexes `starts`. Once
    /// a record is refused, so are all later appends of the run.
    pub(crate) fn append_run(&self, batch: Batch, starts: Vec<usize>) -> Arc<dyn Receipts> {
        let level = level_of(&batch, self.durability);
        let batch = prepare(&self.stream, batch, level);
        let run = batch.into_run(starts, follows_failure(&self.stream));
        self.queue_pending(run, OnDrop::Discard, || self.parker.unpark())
    }

    /// Changes the partition count, and waits until that is durable.
    pub(crate) async fn resize(&self, partitions: u32) -> Result<(), Error> {
        let closed = || Error::new(ErrorKind::Closed, resize::operation(&self.stream, partitions));
        self.resizes
            .request(|reply| (partitions, reply), || self.failure().unwrap_or_else(closed))
            .await
    }

    /// Queues the next resize that is valid and changes the count, and answers those before it. Call it only when
    /// no other resize is queued.
    pub(super) fn next_resize(&self) -> Option<Reply<()>> {
        loop {
            let (partitions, reply) = self.resizes.pop().0?;
            let count = match resize::prepare(&self.stream, partitions) {
                Ok(Some(count)) => count,
                unchanged => {
                    drop(reply.send(unchanged.map(drop)));
                    continue;
                }
            };
            let routes = self.stream.routes();
            self.with_queue(|queue| queue.push_resize(routes, count, || self.clock.wall()));
            return Some(reply);
        }
    }

    /// Asks the writer to seal the segment `active`, so that retention can remove it.
    pub(crate) fn roll(&self, active: u64) {
        self.with_queue(|queue| queue.push_roll(active, || self.clock.wall()));
        self.parker.unpark();
    }

    /// Fails the resizes that the writer has not started, and later ones.
    fn stop_resizes(&self) {
        self.resizes.close();
        drop(self.resizes.take_all());
    }

    /// Stops accepting appends. The writer drains the queue and stops.
    pub(crate) fn close(&self) {
        self.with_queue(AppendQueue::close);
        self.stop_resizes();
        self.parker.unpark();
    }

    /// The error that poisoned the log, if any.
    pub(crate) fn failure(&self) -> Option<Error> {
        self.with_queue(|queue| match queue.state() {
            State::Failed(error) => Some(error.clone()),
            State::Open | State::Closing => None,
        })
    }

    /// Runs `f` on the group table, under the append lock.
    pub(crate) fn with_groups<T>(&self, f: impl FnOnce(&mut Groups) -> T) -> T {
        self.with_queue(|queue| f(queue.groups()))
    }

    /// Runs `f` under the append lock.
    pub(crate) fn with_queue<T>(&self, f: impl FnOnce(&mut AppendQueue) -> T) -> T {
        f(&mut self.lock().0)
    }

    pub(super) const fn stream(&self) -> &Arc<SegmentStream> {
        &self.stream
    }

    pub(super) fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    pub(super) const fn parker(&self) -> &Arc<Parker> {
        &self.parker
    }

    /// Takes the next write group, and refills the queue from the backlog.
    pub(super) fn next_write(&self) -> (Option<SealedWrite>, State) {
        let mut guard = self.lock();
        let (queue, backlog) = &mut *guard;
        let sealed = queue.take();
        let mut admitted = backlog.admit(|batch| self.admit(batch, queue));
        let next = (sealed.or_else(|| queue.take()), queue.state().clone());
        drop(guard);
        admitted
            .iter_mut()
            .filter_map(|(_, result)| result.waker.take())
            .for_each(std::task::Waker::wake);
        next
    }

    /// After a write found the disk full: rolls the queue back to `position`. Returns everything
    /// unwritten, and whether the disk was already known to be full.
    pub(super) fn undo(
        &self,
        failed: SealedWrite,
        position: WritePosition,
    ) -> (Vec<SealedWrite>, Backlog, bool) {
        let (queue, backlog) = &mut *self.lock();
        let was_full = queue.is_full();
        // The backlog was appended later, so it must not be stored without these records.
        (queue.undo(failed, position), std::mem::take(backlog), was_full)
    }

    /// Poisons the log and returns everything unwritten.
    pub(super) fn fail(&self, error: Error) -> (Vec<SealedWrite>, Backlog) {
        let unwritten = {
            let (queue, backlog) = &mut *self.lock();
            (queue.fail(error), std::mem::take(backlog))
        };
        self.stop_resizes();
        unwritten
    }

    fn queue_pending(
        &self,
        batch: PendingBatch,
        on_drop: OnDrop,
        wake: impl FnOnce(),
    ) -> Arc<PendingBatch> {
        let batch = Arc::new(batch);
        let mut guard = self.lock();
        let (queue, backlog) = &mut *guard;
        if let Some(error) = queue.state().refusal(&self.stream.info.name) {
            drop(guard);
            batch.refuse(&error);
            return batch;
        }
        let admitted = backlog.is_empty().then(|| self.admit(&batch, queue));
        if admitted.as_ref().is_none_or(|admitted| !admitted.all) {
            backlog.push(&batch, on_drop);
        }
        drop(guard);
        if admitted.is_some_and(|admitted| admitted.pushed) {
            wake();
        }
        batch
    }

    fn admit(&self, batch: &PendingBatch, queue: &mut AppendQueue) -> Admitted {
        let stream = &*self.stream;
        batch.admit(
            queue,
            || self.clock.wall(),
            |e| lookup_failed(stream, e),
            |check, record| bad_stamp(stream, check, record),
        )
    }

    fn lock(&self) -> MutexGuard<'_, (AppendQueue, Backlog)> {
        self.queues.lock().ignore_poison()
    }
}

/// Refuses every record of a batch: invalid ones with their own error, the others with `error`.
pub(crate) fn refuse_all(stream: &SegmentStream, batch: Batch, error: &Error) -> Appending {
    let (count, level) = (batch.records.len() as u32, level_of(&batch, Durability::Synced));
    let batch = prepare(stream, batch, level);
    batch.refuse(error);
    Appending::waiting(Arc::new(batch), 0, count)
}

fn level_of(batch: &Batch, default: Durability) -> Durability {
    let level = batch.durability.unwrap_or(default);
    // A duplicate is answered with the original receipt, so stamped records are always synced.
    if batch.stamp.is_some() { level.max(Durability::Synced) } else { level }
}

/// Validates and hashes the records of a batch, outside the append lock.
fn prepare(stream: &SegmentStream, batch: Batch, level: Durability) -> PendingBatch {
    let stamped = batch.stamp.is_some();
    let mut outcomes = Vec::with_capacity(batch.records.len());
    let mut waiting = VecDeque::with_capacity(batch.records.len());
    for (number, (partition, record)) in batch.records.into_iter().enumerate() {
        match validate(stream, partition, &record, level) {
            Some(error) => outcomes.push(Some(Outcome::Refused(record, error))),
            None => {
                outcomes.push(None);
                waiting.push_back((
                    number,
                    PreparedRecord::new(partition, record, stream.hash).stamped(stamped),
                ));
            }
        }
    }
    PendingBatch::new(outcomes, waiting, level, batch.stamp, batch.permit)
}
