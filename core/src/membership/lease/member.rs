//! The task of one member: renews its lease, and claims, drains and releases partitions.
//!
//! It does not depend on the consumer's task, so a handler that blocks its thread keeps its partition.

use std::collections::HashMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::channel::{mpsc, oneshot};
use futures::future::{AbortHandle, Abortable, Either, abortable, join, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::coordinator::{Coordinator, Renewal};
use super::holdings::{Effects, Holdings};
use super::session::Session;
use crate::Error;
use crate::membership::assignor::LogPartition;
use crate::membership::fetch::Fetcher;
use crate::membership::{Event, Inlet, Subscription};
use crate::runtime::BoxFuture;
use crate::signal::Seen;
use crate::sync::atomic::Ordering;
use crate::sync::lock;
use crate::types::PartitionId;

/// If the consumer is not polled for this long, the member's task commits for it.
const UNPOLLED_MAX: Duration = Duration::from_secs(1);
/// The wait before the failed commit of a handoff is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Runs jobs in the consumer's task, because a user's store may need its async runtime.
pub(super) type Jobs = mpsc::UnboundedSender<BoxFuture<'static, ()>>;

pub(super) struct Member {
    pub(super) subscription: Subscription,
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) session: Arc<Session>,
    pub(super) inlet: Arc<dyn Inlet>,
    pub(super) fetcher: Arc<Fetcher>,
    pub(super) jobs: Jobs,
}

struct Running<'a> {
    member: &'a Member,
    holdings: Holdings,
    drains: FuturesUnordered<Abortable<BoxFuture<'a, LogPartition>>>,
    aborts: HashMap<LogPartition, AbortHandle>,
}

impl Member {
    /// Returns the error that stops the consumer.
    pub(super) async fn run(&self, holdings: Holdings) -> Error {
        let Self { subscription, coordinator, session, .. } = self;
        let (drains, aborts, mut seen) = (FuturesUnordered::new(), HashMap::new(), Seen::default());
        let mut running = Running { member: self, holdings, drains, aborts };
        loop {
            let logs = subscription.logs.iter();
            let logs: Vec<_> = logs.map(|it| (it.info().uuid, it.readable_partitions())).collect();
            for id in session.take_fenced() {
                running.give_up(logs.get(id.log.get() as usize).map(|it| (it.0, id.partition)));
            }
            let is_leaving = session.is_leaving.load(Ordering::SeqCst);
            let (request, wanted) = running.holdings.request(logs, is_leaving);
            let sent_at = session.runtime.now();
            let renewal = coordinator.renew(&subscription.name, &request, &wanted);
            let answer = running.while_draining(renewal).await;
            if let Ok(Renewal::Members(_)) = answer {
                session.assigns.store(true, Ordering::SeqCst);
            }
            let effects = match running.holdings.answered(answer, sent_at, session.runtime.now()) {
                Ok(effects) => effects,
                Err(error) => return error,
            };
            let (timeout, asked) =
                (pin!(session.sleep_until(effects.renew_at)), pin!(session.due.changed(&mut seen)));
            running.apply(effects);
            running.while_draining(select(asked, select(coordinator.changed(), timeout))).await;
        }
    }

    fn release(&self, partitions: &[LogPartition]) {
        let partitions = self.fetcher.partition_ids(partitions);
        let mut held = lock(&self.session.held);
        partitions.iter().for_each(|partition| _ = held.remove(partition));
        drop(held);
        self.fetcher.release(partitions);
    }

    /// Waits for the turns of a partition, also past the deadline, and commits its progress.
    fn drain(&self, partition: LogPartition) -> BoxFuture<'_, LogPartition> {
        let ids = self.fetcher.partition_ids(&[partition]);
        let ended = self.inlet.revoking(&ids, Duration::MAX).until_ended();
        Box::pin(async move {
            // The drain waits for a claim in flight, which `settle` completes.
            let _ = join(ended, self.settle(&ids)).await;
            // The consumer reports store errors itself. After a lease, the next owner repeats what is uncommitted.
            let give_up_at = self.session.runtime.now() + self.session.lease;
            while self.settle(&ids).await.is_err_and(|error| error.is_transient())
                && !self.inlet.is_over()
                && self.session.runtime.now() < give_up_at
            {
                self.session.sleep(RETRY_AFTER).await;
            }
            partition
        })
    }

    /// Commits in the consumer's task for as long as that is polled, and otherwise here.
    async fn settle(&self, partitions: &[PartitionId]) -> Result<(), Error> {
        let (settled, (done, mut is_done)) =
            (self.inlet.settle(partitions).shared(), oneshot::channel::<()>());
        // If the consumer has ended, jobs are dropped.
        let _ = self.jobs.unbounded_send(Box::pin(settled.clone().map(move |_| drop(done))));
        loop {
            let (ping, mut pong) = oneshot::channel();
            let _ = self.jobs.unbounded_send(Box::pin(async move { _ = ping.send(()) }));
            let late = pin!(self.session.sleep(UNPOLLED_MAX));
            let has_ended = matches!(select(&mut is_done, late).await, Either::Left(_));
            if has_ended || pong.try_recv() != Ok(Some(())) {
                return settled.await;
            }
        }
    }
}

impl Running<'_> {
    fn apply(&mut self, effects: Effects) {
        let Member { session, inlet, fetcher, .. } = self.member;
        if !effects.lost.is_empty() {
            effects.lost.iter().filter_map(|it| self.aborts.remove(it)).for_each(|it| it.abort());
            self.member.release(&effects.lost);
        }
        if let Some(why) = effects.warning {
            inlet.event(Event::Waits(why));
        }
        effects.drain.into_iter().for_each(|partition| self.start_drain(partition));
        // Only now, or a turn could start in a partition that is lost.
        if effects.deadlines.is_some_and(|deadlines| session.extend(deadlines)) {
            inlet.event(Event::Live);
        }
        if let Some(partitions) = effects.assigned {
            let partitions = fetcher.partition_ids(&partitions);
            lock(&session.held).extend(&partitions);
            inlet.event(Event::Assigned(partitions));
        }
    }

    fn give_up(&mut self, partition: Option<LogPartition>) {
        if let Some(partition) = partition.filter(|it| self.holdings.give_up(*it)) {
            self.start_drain(partition);
        }
    }

    fn start_drain(&mut self, partition: LogPartition) {
        let (drain, abort) = abortable(self.member.drain(partition));
        self.drains.push(drain);
        self.aborts.insert(partition, abort);
    }

    /// Polls `future`, and meanwhile releases each partition whose drain ends.
    async fn while_draining<T>(&mut self, future: impl Future<Output = T> + Send) -> T {
        let mut future = pin!(future);
        poll_fn(|cx| {
            while let Poll::Ready(Some(result)) = self.drains.poll_next_unpin(cx) {
                let Ok(partition) = result else { continue };
                self.aborts.remove(&partition);
                self.member.release(&[partition]);
                self.holdings.drained(partition);
                self.member.session.due.notify();
            }
            future.as_mut().poll(cx)
        })
        .await
    }
}
