//! The thread of one member: renews its lease, and claims, drains and releases partitions as the primary says.
//!
//! It does not depend on the consumer's executor, so a handler that blocks its thread keeps its partition.

use std::collections::{BTreeMap, HashMap};
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::channel::{mpsc, oneshot};
use futures::future::{join, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use procession_core::{
    Bare, BoxFuture, Budget, Claim, Error, ErrorKind, Event, Inlet, Log, Offset, PartitionId,
    Runtime, Seat,
};

use super::connection::Connection;
use super::lease::MemberLease;
use crate::socket::protocol::{Holder, MemberId, Request, Response, pick};
use crate::sync::IgnorePoison;

/// If the consumer is not polled for this long, the member's thread commits for it.
const UNPOLLED_MAX: Duration = Duration::from_secs(1);

/// Runs jobs in the consumer's task, because a user's store may need its async runtime.
type Task = mpsc::UnboundedSender<BoxFuture<'static, ()>>;

/// Reads the partitions that the consumer has claimed, through the only seat of a private membership.
pub(super) struct Fetcher {
    pub(super) seat: Box<dyn Seat>,
    claims: Mutex<HashMap<PartitionId, Claim>>,
}

impl Fetcher {
    pub(super) fn new(seat: Box<dyn Seat>) -> Arc<Self> {
        Arc::new(Self { seat, claims: Mutex::default() })
    }

    pub(super) fn start(&self, claim: Claim, from: Offset) {
        self.claims.lock().ignore_poison().insert(claim.partition, claim);
        self.seat.start(claim, from);
    }

    fn stop(&self, partition: PartitionId) {
        let claim = self.claims.lock().ignore_poison().remove(&partition);
        // A seat reads nothing under a newer claim until that is started.
        if let Some(epoch) = claim.and_then(|claim| claim.epoch.next()) {
            self.seat.credit(Claim { partition, epoch }, Budget::ZERO);
        }
    }
}

pub(super) struct Member {
    pub(super) id: MemberId,
    pub(super) connection: Connection,
    pub(super) lease: Arc<MemberLease>,
    pub(super) length: Duration,
    pub(super) logs: Vec<Arc<dyn Log>>,
    pub(super) inlet: Arc<dyn Inlet>,
    pub(super) fetcher: Arc<Fetcher>,
    pub(super) task: Task,
}

/// The partitions of a member.
#[derive(Default)]
struct Held {
    /// With whether each is draining.
    partitions: BTreeMap<PartitionId, bool>,
    drains: FuturesUnordered<BoxFuture<'static, PartitionId>>,
    was_idle: bool,
}

impl Member {
    /// Runs until the seat is dropped, or returns the error that stops the consumer.
    pub(super) async fn run(&self) -> Result<(), Error> {
        let (mut held, mut timer, mut is_reported) = (Held::default(), Bare.timer(), false);
        while !self.lease.has_left() {
            let asked_at = Instant::now();
            let request = Request::Renew {
                holder: self.holder(&held),
                has_resigned: self.lease.has_resigned(),
            };
            let pick = pick!(Response::Granted { partitions, is_idle } => (partitions, is_idle));
            let Some(result) =
                self.while_draining(&mut held, self.connection.call(request, pick)).await
            else {
                break;
            };
            match result {
                Ok((granted, is_idle)) => {
                    // The primary counts from a later moment. The last fifth is for running turns to end.
                    if self.lease.extend(asked_at + self.length / 5 * 4) {
                        self.inlet.event(Event::Live);
                    }
                    is_reported = false;
                    self.apply(&mut held, &granted, is_idle);
                }
                Err(error) if error.kind() == ErrorKind::Fenced => {
                    self.lose_all(std::mem::take(&mut held));
                    continue;
                }
                Err(error) if error.is_retryable() => {
                    if !std::mem::replace(&mut is_reported, true) {
                        self.inlet.event(Event::Waits(error.to_string()));
                    }
                }
                Err(error) => return Err(error),
            }
            let renew_at = asked_at + self.length / 4;
            let due = poll_fn(|cx| match self.lease.poll_due(cx) {
                Poll::Pending => timer.poll_at(renew_at, cx),
                ready => ready,
            });
            self.while_draining(&mut held, due).await;
        }
        Ok(())
    }

    fn holder(&self, held: &Held) -> Holder {
        Holder {
            id: self.id,
            process: std::process::id(),
            lease: self.length,
            subscription: self.lease.subscription.to_string(),
            logs: self
                .logs
                .iter()
                .map(|log| (log.info().uuid, log.readable_partitions()))
                .collect(),
            partitions: held.partitions.keys().copied().collect(),
        }
    }

    fn apply(&self, held: &mut Held, granted: &[PartitionId], is_idle: bool) {
        for (partition, is_draining) in &mut held.partitions {
            if !granted.contains(partition) && !std::mem::replace(is_draining, true) {
                held.drains.push(drain(Arc::clone(&self.inlet), self.task.clone(), *partition));
            }
        }
        // A partition that a resize has added waits until this process has seen the resize, which causes a renewal.
        let is_known = |it: &PartitionId| {
            let log = self.logs.get(it.log.get() as usize);
            log.is_some_and(|log| it.partition.get() < log.readable_partitions().get())
        };
        let new =
            granted.iter().copied().filter(|it| is_known(it) && !held.partitions.contains_key(it));
        let new: Vec<_> = new.collect();
        held.partitions.extend(new.iter().map(|partition| (*partition, false)));
        if !new.is_empty()
            || is_idle && granted.is_empty() && !std::mem::replace(&mut held.was_idle, true)
        {
            self.inlet.event(Event::Assigned(new));
        }
    }

    /// Polls `future`, and meanwhile releases each partition whose drain ends. `None` once the seat is dropped.
    async fn while_draining<T>(
        &self,
        held: &mut Held,
        future: impl Future<Output = T> + Send,
    ) -> Option<T> {
        let mut future = pin!(future);
        poll_fn(|cx| {
            if self.lease.poll_left(cx).is_ready() {
                return Poll::Ready(None);
            }
            while let Poll::Ready(Some(partition)) = held.drains.poll_next_unpin(cx) {
                held.partitions.remove(&partition);
                self.release(vec![partition]);
                self.lease.request_renewal();
            }
            future.as_mut().poll(cx).map(Some)
        })
        .await
    }

    fn lose_all(&self, held: Held) {
        let why = format!(
            "the lease of {:?} ended before it was renewed, so this member has lost its partitions and joins again; \
             if the process is often paused for that long, raise `lease`",
            self.length
        );
        self.release(held.partitions.into_keys().collect());
        self.inlet.event(Event::Waits(why));
    }

    fn release(&self, partitions: Vec<PartitionId>) {
        partitions.iter().for_each(|partition| self.fetcher.stop(*partition));
        self.inlet.event(Event::Lost(partitions));
    }
}

/// Waits for the turns of a partition, also past the deadline, and commits its progress.
fn drain(
    inlet: Arc<dyn Inlet>,
    task: Task,
    partition: PartitionId,
) -> BoxFuture<'static, PartitionId> {
    let ended = inlet.revoking(&[partition], Duration::MAX).until_ended();
    Box::pin(async move {
        // The drain waits for a claim in flight, which `settle` completes.
        join(ended, settle(&*inlet, &task, partition)).await;
        settle(&*inlet, &task, partition).await;
        partition
    })
}

/// The consumer reports store errors itself.
async fn settle(inlet: &dyn Inlet, task: &Task, partition: PartitionId) {
    let (settled, (done, is_done)) =
        (inlet.settle(&[partition]).map(drop).shared(), oneshot::channel::<()>());
    // If the consumer has ended, the job is dropped.
    let _ = task.unbounded_send(Box::pin(settled.clone().map(move |()| drop(done))));
    let (mut timer, late) = (Bare.timer(), Instant::now() + UNPOLLED_MAX);
    select(is_done, poll_fn(|cx| timer.poll_at(late, cx))).await;
    settled.await;
}
