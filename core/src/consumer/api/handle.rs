//! Looking at a run, and ending it, from outside.

use std::fmt;
use std::future::Future;
use std::sync::{Arc, Weak};

use crate::consumer::config::with_overhead;
use crate::consumer::engine::{Ending, Engine, Stop};
use crate::consumer::report::Summary;
use crate::executor::{Explain, Load};
use crate::types::{GroupKey, LogId, Partition, PartitionId};

/// Looks at a run and ends it. Cheap to clone; from any thread.
///
/// ```no_run
/// # use procession_core::{ConsumerBuilder, Handle};
/// # fn on_ctrl_c(_: impl FnMut() + 'static) {}
/// # async fn f(builder: ConsumerBuilder) -> Result<(), procession_core::Error> {
/// let consumer = builder.build()?;
/// let handle = consumer.handle();
/// on_ctrl_c(move || handle.request_shutdown());
/// consumer.run(|turn| async move { Ok::<_, std::io::Error>(println!("{turn:?}")) }).await?;
/// # Ok(()) }
/// ```
///
/// A handle that outlives its run keeps nothing of it open, and tells what it came to.
#[derive(Clone)]
pub struct Handle {
    engine: Weak<Engine>,
    ending: Arc<Ending>,
    subscription: Arc<str>,
}

impl Handle {
    pub(crate) fn new(engine: &Arc<Engine>) -> Self {
        Self {
            engine: Arc::downgrade(engine),
            ending: Arc::clone(&engine.ending),
            subscription: Arc::clone(&engine.subscription),
        }
    }

    /// Asks the run to end: no new turn starts; running ones may end within
    /// [`drain_within`](crate::ConsumerBuilder::drain_within), then they are dropped at their await
    /// points; what is finished is committed, and the run returns. Waits for nothing, so it is for
    /// signal handlers and `select!` arms; whoever holds the run awaits that.
    pub fn request_shutdown(&self) {
        if let Some(engine) = self.engine.upgrade() {
            engine.stop(Stop::Shutdown);
        }
    }

    /// As [`request_shutdown`](Self::request_shutdown), at the call and not at the first poll. The
    /// future resolves when the run is over, with the number of turns that are still open because
    /// they are blocked inside a poll, or held as a [`Delivery`](crate::Delivery).
    ///
    /// Not to be awaited inside a handler: it would wait for that very turn, until
    /// [`drain_within`](crate::ConsumerBuilder::drain_within) is over. There, use
    /// [`request_shutdown`](Self::request_shutdown).
    ///
    /// # Cancel safety
    /// Dropping the future stops the waiting, not the shutdown.
    pub fn shutdown(&self) -> impl Future<Output = usize> + Send + use<> {
        self.request_shutdown();
        let ending = Arc::clone(&self.ending);
        async move { ending.wait().await.turns_open }
    }

    /// Why a group is where it is: its head, what that is doing, since when, how often it was
    /// tried. `None` when nothing of the group is waiting or running here. All owned partitions are
    /// searched, whichever partitioner the producer used. If several have the key, one in which it has
    /// failed is preferred. Under [`Order::PerPartition`](crate::Order::PerPartition) the answer is for the
    /// partition in which the key has failed, or else the one that the log's router chooses.
    ///
    /// ```
    /// # fn f(handle: &procession_core::Handle) {
    /// if let Some(why) = handle.explain("case-10011") {
    ///     // "backing off for 63 ms more, 1200 ms so far, attempt 2, at offset 14 of partition 0 …"
    ///     println!("case-10011: {why}");
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn explain(&self, group: impl Into<GroupKey>) -> Option<Explain> {
        let (group, engine) = (group.into(), self.engine.upgrade()?);
        let routed = engine.logs.iter().enumerate().map(|(log, l)| {
            let info = l.info();
            let partition = Partition::new(info.router.route(group.as_ref(), info.partitions));
            PartitionId::new(LogId::new(log as u32), partition)
        });
        let routed = routed.collect();
        engine.explain(group, routed)
    }

    /// Lets a group go that a record has [blocked](crate::Policy::Block), or one that is too large for the log
    /// where it should go: that is tried again at once, and blocks its group again if it fails. Says whether
    /// there was one.
    pub fn release(&self, group: impl Into<GroupKey>) -> bool {
        self.engine.upgrade().is_some_and(|engine| engine.release(&group.into()))
    }

    /// What the run has come to so far; `turns_open` is the turns running now.
    #[must_use]
    pub fn counts(&self) -> Summary {
        match self.engine.upgrade() {
            Some(engine) => engine.counts(),
            None => Summary { turns_open: 0, ..self.ending.summary().unwrap_or_default() },
        }
    }

    /// Groups, open turns, records and bytes held right now. The bytes are those of keys, payloads and
    /// headers, plus an estimate of the bookkeeping: 200 per record and 160 per group. So they may exceed
    /// the [`budget`](crate::ConsumerBuilder::budget), but not twice the budget.
    /// On Kafka, what the member has [read ahead](crate::Seat::buffered_bytes) is added to that.
    #[must_use]
    pub fn load(&self) -> Load {
        self.engine.upgrade().map(|engine| with_overhead(engine.load())).unwrap_or_default()
    }

    /// The partitions that this member owns now, ascending.
    #[must_use]
    pub fn partitions(&self) -> Vec<PartitionId> {
        self.engine.upgrade().map(|engine| engine.owned()).unwrap_or_default()
    }
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("subscription", &self.subscription).finish_non_exhaustive()
    }
}
