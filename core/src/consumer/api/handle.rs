//! Inspecting and stopping a consumer from outside.

use std::fmt;
use std::future::Future;
use std::sync::{Arc, Weak};

use crate::consumer::config::with_overhead;
use crate::consumer::engine::{Completion, Engine};
use crate::consumer::report::Summary;
use crate::consumer::state::StopReason;
use crate::executor::{Explain, Load, PartitionExplain};
use crate::types::{GroupKey, PartitionId};

/// Inspects and shuts down a consumer. Cheap to clone, and usable from any thread.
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
/// A handle does not keep the consumer's resources alive. After the consumer has stopped, it
/// reports the final counters.
#[derive(Clone)]
pub struct Handle {
    engine: Weak<Engine>,
    completion: Arc<Completion>,
    subscription: Arc<str>,
}

impl Handle {
    pub(crate) fn new(engine: &Arc<Engine>) -> Self {
        Self {
            engine: Arc::downgrade(engine),
            completion: Arc::clone(&engine.completion),
            subscription: Arc::clone(&engine.config.subscription),
        }
    }

    pub(super) fn engine(&self) -> Option<Arc<Engine>> {
        self.engine.upgrade()
    }

    pub(super) fn completion(&self) -> &Completion {
        &self.completion
    }

    /// The name of the subscription.
    #[must_use]
    pub fn subscription(&self) -> &str {
        &self.subscription
    }

    /// Starts a graceful shutdown and returns at once, so it suits signal handlers and `select!`
    /// arms.
    ///
    /// No new turn starts. Running turns get [`drain_within`](crate::ConsumerBuilder::drain_within)
    /// to finish and are then cancelled. The consumer commits its progress and its future resolves;
    /// keep polling that future.
    pub fn request_shutdown(&self) {
        if let Some(engine) = self.engine.upgrade() {
            engine.update(|state, effects| state.stop(StopReason::Shutdown, effects));
        }
    }

    /// Calls [`request_shutdown`](Self::request_shutdown) at once, and returns a future that
    /// resolves when the consumer has stopped. Its output is the number of turns that are still
    /// open: blocked inside a poll, or held as a [`Delivery`](crate::Delivery).
    ///
    /// Do not await it in a handler: it would wait for that handler's own turn until
    /// [`drain_within`](crate::ConsumerBuilder::drain_within) expires. Use
    /// [`request_shutdown`](Self::request_shutdown) there.
    ///
    /// # Cancel safety
    /// Cancel safe: the shutdown continues if the future is dropped.
    pub fn shutdown(&self) -> impl Future<Output = usize> + Send + use<> {
        self.request_shutdown();
        let completion = Arc::clone(&self.completion);
        async move { completion.wait().await.turns_open }
    }

    /// Describes a group: its first unfinished record, that record's state, the time in that state
    /// and the attempts. Returns `None` if this member has no waiting, running or parked record of the
    /// group. It does no I/O, so it gives a parked group no attempts or age; [`explain_group`](Self::explain_group)
    /// does, and answers for any group.
    ///
    /// All owned partitions are searched, whichever partitioner the producer used. If several have
    /// the key, one in which it has failed is preferred. Under
    /// [`Order::PerPartition`](crate::Order::PerPartition), the result describes the partition in
    /// which the key has failed, or else the one that the log's router chooses.
    ///
    /// ```
    /// # fn f(handle: &procession_core::Handle) {
    /// if let Some(why) = handle.explain("case-10011") {
    ///     // "backing off for another 63 ms, 1200 ms in this state, attempt 2, at offset 14 …"
    ///     println!("case-10011: {why}");
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn explain(&self, group: impl Into<GroupKey>) -> Option<Explain> {
        let (group, engine) = (group.into(), self.engine.upgrade()?);
        let (routed, now) = (engine.routed(&group), engine.runtime.now());
        engine.locked(|state| state.explain(&group, &routed, now))
    }

    /// Describes a partition: how far it is read, which group keeps it from being read further, and which groups
    /// are [isolated](crate::ConsumerBuilder::isolated_groups_max). Use it when [`explain`](Self::explain) knows no
    /// record of a group, because that record may not have been read yet.
    ///
    /// Returns `None` if this member does not own the partition, or has a custom
    /// [`executor`](crate::ConsumerBuilder::executor).
    #[must_use]
    pub fn explain_partition(&self, partition: PartitionId) -> Option<PartitionExplain> {
        self.engine.upgrade()?.locked(|state| state.explain_partition(partition))
    }

    /// Retries a group that is [blocked](crate::Policy::Block) by a failed record, or by a record
    /// that is too large for its dead-letter log. If the record fails again, the group is blocked
    /// again. Returns whether the group was blocked.
    pub fn release(&self, group: impl Into<GroupKey>) -> bool {
        let (group, Some(engine)) = (group.into(), self.engine.upgrade()) else { return false };
        engine.update(|state, effects| state.unblock(&group, effects))
    }

    /// The current counters. [`turns_open`](Summary::turns_open) is the number of turns running
    /// now.
    #[must_use]
    pub fn counts(&self) -> Summary {
        match self.engine.upgrade() {
            Some(engine) => engine.locked(|state| state.summary()),
            None => Summary { turns_open: 0, ..self.completion.summary().unwrap_or_default() },
        }
    }

    /// The groups, open turns, records and bytes that the consumer holds now.
    ///
    /// The bytes are those of keys, payloads and headers, plus an estimate of the bookkeeping: 200
    /// per record and 160 per group. They may exceed the
    /// [`budget`](crate::ConsumerBuilder::budget), but not twice the budget. On Kafka, the bytes
    /// that the member has [read ahead](crate::Seat::buffered_bytes) are added.
    #[must_use]
    pub fn load(&self) -> Load {
        self.engine.upgrade().map(|engine| with_overhead(engine.load())).unwrap_or_default()
    }

    /// The partitions that this member owns now, ascending.
    #[must_use]
    pub fn partitions(&self) -> Vec<PartitionId> {
        self.engine.upgrade().map(|engine| engine.partitions()).unwrap_or_default()
    }
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("subscription", &self.subscription).finish_non_exhaustive()
    }
}
