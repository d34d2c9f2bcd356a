//! The contract of membership: who owns which partition, and how records arrive.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_trait::async_trait;

use crate::Error;
use crate::log::{Chunk, Log};
use crate::runtime::BoxFuture;
use crate::types::{Budget, Claim, Offset, PartitionId, Progress};

mod drain;
mod local;

pub use drain::{Drain, Drained};
pub(crate) use drain::{DrainSource, DrainState};
pub use local::LocalMembership;

/// What to do when a subscription's position lies below what its log still has: retention was told
/// not to wait for it, or it was away for too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum OutOfRange {
    /// The run ends with [`Trimmed`](crate::ErrorKind::Trimmed): somebody should know that records were
    /// not handled.
    #[default]
    Fail,
    /// Go on at the lowest offset that can be read, with a
    /// [`Warning::Skipped`](crate::Warning::Skipped).
    Earliest,
    /// Go on above everything that can be read now, with the same warning.
    Latest,
}

/// Decides which member of a subscription owns which partition, and brings the records.
///
/// Events are *pushed* into the consumer's [`Inlet`], from any thread: a pulled stream of events
/// could not answer a drain while nobody polls it.
///
/// # Ordering
/// A partition is owned by one live member at a time. A planned handoff goes
/// [`revoking`](Inlet::revoking) → drained → committed → released → [`Event::Assigned`]; only a
/// forced one skips the drain.
#[async_trait]
pub trait Membership: Send + Sync {
    /// Becomes a member. Assignments and records arrive at `inlet` until the seat is left or
    /// dropped.
    ///
    /// # Errors
    /// If the subscription cannot be joined.
    async fn join(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error>;
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<M: Membership + ?Sized> Membership for Arc<M> {
    async fn join(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error> {
        (**self).join(subscription, inlet).await
    }
}

/// Who reads what.
#[derive(Clone)]
#[non_exhaustive]
pub struct Subscription {
    /// The name: an independent position over the logs, shared by its members.
    pub name: Arc<str>,
    /// The logs, in the order of their [`LogId`](crate::LogId)s.
    pub logs: Vec<Arc<dyn Log>>,
    /// What to do when a position lies below what the log still has.
    pub out_of_range: OutOfRange,
}

impl Subscription {
    /// Of these logs; a position that is out of range is an error.
    pub fn new(name: impl Into<Arc<str>>, logs: Vec<Arc<dyn Log>>) -> Self {
        Self { name: name.into(), logs, out_of_range: OutOfRange::default() }
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let logs: Vec<_> = self.logs.iter().map(|log| log.info()).collect();
        f.debug_struct("Subscription").field("name", &self.name).field("logs", &logs).finish()
    }
}

/// A member's side of the membership. Dropping it is a crash: the partitions are taken over
/// without a drain.
#[async_trait]
pub trait Seat: Send + Sync {
    /// The claim was accepted: read from here on.
    fn start(&self, claim: Claim, from: Offset);

    /// The claim may have delivered this much in total since it was started. Totals only grow;
    /// a smaller one than before is ignored.
    fn credit(&self, claim: Claim, window: Budget);

    /// Asked before turns are taken: was the coordinator heard from within the session? Called
    /// under the consumer's short lock: a look at an atomic, nothing that waits. When the answer
    /// becomes yes again, say so with [`Event::Live`]: nobody asks by themselves.
    fn live(&self) -> bool;

    /// Bytes of records that were read ahead and not yet given to the inlet; zero by default.
    /// [`Handle::load`](crate::Handle::load) includes them. Must not block.
    fn buffered_bytes(&self) -> u64 {
        0
    }

    /// Polled beside the turns; ends only with an error. In-process members read here; pending for
    /// ever if the backend has a thread of its own.
    async fn drive(&self) -> Error;

    /// This member has finished its part of a run [to the end](crate::ConsumerBuilder::until_end). Resolves once the
    /// others have finished theirs, which is everything below these places, or when nobody can tell any more; by
    /// default at once. One of them may have been killed, and what it had comes to us: then this is dropped, and
    /// asked anew later.
    async fn others_end(&self, ends: &[(PartitionId, Offset)]) {
        let _ = ends;
    }

    /// Gives everything up that is left, and is gone.
    ///
    /// # Errors
    /// If the coordinator could not be told by the deadline; it will find out by itself.
    async fn leave(&self, deadline: Instant) -> Result<(), Error>;
}

/// The consumer's side: takes only the executor's short lock, so any thread may call it, a C
/// library's callback too.
///
/// A planned handoff, by whoever takes over:
/// ```text
///  revoking ──> Drain ──> settle ──> Event::Lost ──> (claimed by the next owner)
///     │ starts nothing    │ commits     │ lets go at the call
///     └ turns end ────────┘             └ a return to the same member comes after it
/// ```
pub trait Inlet: Send + Sync {
    /// Something has happened. What is [`Lost`](Event::Lost) is let go before this returns.
    fn event(&self, event: Event);

    /// Ready when the byte budget allows another chunk of [`Event::Records`]; by default always. Only
    /// the waker of the latest call is woken.
    ///
    /// A membership that never asks still works, but each partition may then exceed its share of the
    /// budget by one record.
    fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        let _ = cx;
        Poll::Ready(())
    }

    /// These partitions will be taken away: starts nothing more of them at once, and resolves when
    /// their turns have ended. After `within`, or the consumer's own
    /// [`drain_within`](crate::ConsumerBuilder::drain_within) if that is shorter, their futures are
    /// dropped at their await points; what is open then cannot be dropped. May be called again, to
    /// wait for that.
    fn revoking(&self, partitions: &[PartitionId], within: Duration) -> Drain;

    /// Makes what is finished durable, through the consumer's own store: whoever polls this does
    /// the work, so that it is done also while nobody polls the consumer. Claims of these
    /// partitions that are under way are finished first.
    fn settle(&self, partitions: &[PartitionId]) -> BoxFuture<'static, Result<(), Error>>;

    /// What is finished of a partition that is ours, and not yet durable; `None` if everything is. It stays true after
    /// the partition is [lost](Event::Lost), for as long as nobody else claims it.
    fn finished(&self, partition: PartitionId) -> Option<(Claim, Progress)> {
        let _ = partition;
        None
    }

    /// Whether the run is over: no turn starts any more. One that is blocked inside a poll may
    /// still run; the consumer drops its seat when the last one has ended.
    fn is_over(&self) -> bool;
}

/// What a membership tells a member.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// These partitions are ours: claim them.
    Assigned(Vec<PartitionId>),
    /// Nobody has said for long which partitions are ours, or still are. Why that may be, for people.
    Waits(String),
    /// Records of a started claim, ascending.
    Records(Claim, Chunk),
    /// These partitions are ours no longer. After a drain nothing is left of them; otherwise they
    /// are fenced: nothing of them is committed any more.
    Lost(Vec<PartitionId>),
    /// Retention has removed records below `to` that the claim had not read; see
    /// [`OutOfRange`].
    Skipped {
        /// Whose.
        claim: Claim,
        /// The first that is gone.
        from: Offset,
        /// Where reading goes on.
        to: Offset,
    },
    /// [`Seat::live`] says yes again: turns that had to wait for it may start.
    Live,
    /// The membership is over.
    Failed(Error),
}
