//! Represents a member of another process in the primary's [`LocalMembership`].

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use async_trait::async_trait;
use procession_core::{
    Appending, Batch, BoxFuture, Budget, Chunk, Drain, Error, ErrorKind, Event, Inlet,
    LocalMembership, Log, LogInfo, Offset, OneOrMany, Outcome, PartitionId, Position, Seat,
    Subscription, Version, Want,
};

use crate::socket::protocol::Holder;
use crate::sync::IgnorePoison;

/// Dropping it frees the member's partitions.
pub(super) struct Proxy {
    state: Arc<State>,
    /// Takes over the partitions that are assigned to the member. `None` once it has resigned.
    drive: Option<BoxFuture<'static, Error>>,
    _seat: Arc<dyn Seat>,
}

struct State {
    inner: Mutex<Inner>,
    /// The socket thread.
    server: Waker,
}

#[derive(Default)]
struct Inner {
    /// The partitions that the member may keep or claim.
    granted: BTreeSet<PartitionId>,
    /// The partitions in which it may be running turns.
    held: BTreeSet<PartitionId>,
    /// The partition count of each of its logs.
    counts: Vec<NonZeroU32>,
    is_idle: bool,
    /// The member has not been told that `granted` has changed.
    has_news: bool,
    /// Tasks that wait for a renewal.
    waiting: Vec<Waker>,
}

impl Proxy {
    /// Joins the subscription as the owner of `holder.partitions`. `template` supplies the unused properties of logs.
    pub(super) fn join(
        membership: &LocalMembership,
        holder: &Holder,
        name: &str,
        template: &LogInfo,
        server: &Waker,
    ) -> Self {
        let held: BTreeSet<_> = holder.partitions.iter().copied().collect();
        let counts = holder.logs.iter().map(|(_, count)| *count).collect();
        let inner = Inner { granted: held.clone(), held, counts, ..Inner::default() };
        let state = Arc::new(State { inner: Mutex::new(inner), server: server.clone() });
        let logs = holder.logs.iter().enumerate().map(|(index, (uuid, _))| {
            let info = LogInfo { uuid: *uuid, ..template.clone() };
            Arc::new(RemoteLog { info, index, state: Arc::clone(&state) }) as Arc<dyn Log>
        });
        let mut subscription = Subscription::new(&*holder.subscription, logs.collect());
        subscription.member = name.into();
        let inlet = Arc::new(ProxyInlet(Arc::clone(&state)));
        let seat: Arc<dyn Seat> =
            membership.rejoin(&subscription, inlet, &holder.partitions).into();
        let driven = Arc::clone(&seat);
        Self { state, drive: Some(Box::pin(async move { driven.drive().await })), _seat: seat }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        if self.drive.as_mut().is_some_and(|drive| drive.as_mut().poll(cx).is_ready()) {
            self.drive = None;
        }
    }

    /// Assigns the member nothing more. It keeps each partition until it has released it.
    pub(super) fn resign(&mut self) {
        self.drive = None;
    }

    /// Takes the member's own list of its partitions, and returns those that it may have from now on and whether it is
    /// idle. The member has applied every earlier result, because it sends one renewal at a time.
    pub(super) fn renew(&self, holder: &Holder) -> (Vec<PartitionId>, bool) {
        let mut inner = self.state.lock();
        inner.held = holder.partitions.iter().chain(&inner.granted).copied().collect();
        for (known, (_, count)) in inner.counts.iter_mut().zip(&holder.logs) {
            *known = (*known).max(*count);
        }
        inner.has_news = false;
        let result = (inner.granted.iter().copied().collect(), inner.is_idle);
        let waiting = std::mem::take(&mut inner.waiting);
        drop(inner);
        waiting.into_iter().for_each(Waker::wake);
        result
    }

    pub(super) fn held(&self) -> Vec<PartitionId> {
        self.state.lock().held.iter().copied().collect()
    }

    /// Whether the member should renew now. True once for each change.
    pub(super) fn take_news(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_news)
    }
}

impl State {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().ignore_poison()
    }

    fn announce(&self, change: impl FnOnce(&mut Inner)) {
        let mut inner = self.lock();
        change(&mut inner);
        inner.has_news = true;
        drop(inner);
        self.server.wake_by_ref();
    }

    /// Checks again after each renewal.
    async fn until<T>(&self, check: impl Fn(&Inner) -> Option<T> + Sync) -> T {
        poll_fn(|cx| {
            let mut inner = self.lock();
            let result = check(&inner);
            if result.is_none() && !inner.waiting.iter().any(|it| it.will_wake(cx.waker())) {
                inner.waiting.push(cx.waker().clone());
            }
            result.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// The member drains and commits in its own process, so a handoff only waits until it has released the partition.
struct ProxyInlet(Arc<State>);

impl Inlet for ProxyInlet {
    fn event(&self, event: Event) {
        if let Event::Assigned(partitions) = event {
            self.0.announce(|inner| {
                inner.is_idle = partitions.is_empty();
                inner.granted.extend(partitions);
            });
        }
    }

    fn revoking(&self, partitions: &[PartitionId], _: Duration) -> Drain {
        self.0.announce(|inner| inner.granted.retain(|it| !partitions.contains(it)));
        Drain::empty()
    }

    fn settle(&self, partitions: &[PartitionId]) -> BoxFuture<'static, Result<(), Error>> {
        let (state, partitions) = (Arc::clone(&self.0), partitions.to_vec());
        let released = move |inner: &Inner| !partitions.iter().any(|it| inner.held.contains(it));
        Box::pin(async move { state.until(|inner| released(inner).then_some(Ok(()))).await })
    }

    fn is_over(&self) -> bool {
        false
    }
}

/// A log of the member, which may be unknown to this process. The membership needs only its partition count.
struct RemoteLog {
    info: LogInfo,
    index: usize,
    state: Arc<State>,
}

fn unsupported() -> Error {
    Error::new(ErrorKind::Unsupported, "use the log of a member in another process")
}

#[async_trait]
impl Log for RemoteLog {
    fn info(&self) -> Arc<LogInfo> {
        Arc::new(LogInfo { partitions: self.state.lock().counts[self.index], ..self.info.clone() })
    }

    fn append(&self, batch: Batch) -> Appending {
        let refuse = |(_, record)| Outcome::Refused(record, unsupported());
        Appending::ready(batch.records.into_iter().map(refuse).collect::<OneOrMany<_>>())
    }

    async fn read(&self, _: &[Want], _: Budget) -> Result<Vec<Chunk>, Error> {
        Err(unsupported())
    }

    async fn ends(&self, _: Position) -> Result<Vec<Offset>, Error> {
        Err(unsupported())
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        let version = |inner: &Inner| Version(inner.counts[self.index].get().into());
        Ok(self.state.until(|inner| Some(version(inner)).filter(|now| *now > seen)).await)
    }
}
