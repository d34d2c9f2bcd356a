//! Health checks, the status and the explanation of any group.

use std::sync::Arc;

use super::handle::Handle;
use crate::consumer::config::with_overhead;
use crate::consumer::driver::{explain_group, status};
use crate::consumer::report::{GroupStatus, Health, HealthProblem, Status, Summary};
use crate::dead_letter::Letters;
use crate::executor::{Explain, Load, PartitionExplain};
use crate::runtime::BoxFuture;
use crate::types::{GroupKey, PartitionId};
use crate::{Error, ErrorKind};

impl Handle {
    /// Liveness and readiness, with the reasons. It does no I/O, so it suits a probe.
    ///
    /// ```
    /// # fn f(handle: &procession_core::Handle) {
    /// for problem in handle.health().problems {
    ///     println!("not ready: {problem}");
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn health(&self) -> Health {
        match self.engine() {
            Some(engine) => engine.health(),
            None => Health::of(vec![HealthProblem::Stopped { error: self.completion().error() }]),
        }
    }

    /// A snapshot of this member: its health, partitions and most notable groups.
    ///
    /// It asks each log for its ends and the membership for its members, and omits what is not answered within two
    /// seconds. Its cost grows with the partitions, but not with the groups. With a custom
    /// [`executor`](crate::ConsumerBuilder::executor), only the hottest groups are listed. After the consumer has
    /// stopped, only the names, the health and the counters are set.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    pub async fn status(&self) -> Status {
        self.status_boxed().await
    }

    #[inline(never)]
    fn status_boxed(&self) -> BoxFuture<'_, Status> {
        Box::pin(async move {
            match self.engine() {
                Some(engine) => status(&engine).await,
                None => Status {
                    subscription: self.subscription().to_owned(),
                    member: self.member().to_owned(),
                    health: self.health(),
                    counters: self.counts(),
                    ..Status::default()
                },
            }
        })
    }

    /// Says why the records of a key are or are not being processed, whatever their state.
    ///
    /// The result has an entry for each log, and more if the key occurs in several partitions of one.
    /// It has the head record, and is also found for a group that is parked, idle, not fetched yet
    /// or owned by another member. For the last three this searches the partition that the log's router chooses, as
    /// [`Unfinished::find`](crate::Unfinished::find) does. Each entry names the [owner](GroupStatus::owner) of its
    /// partition.
    ///
    /// ```
    /// # async fn f(handle: &procession_core::Handle) -> Result<(), procession_core::Error> {
    /// for group in handle.explain_group("case-7").await? {
    ///     // "case-7" in partition 3: parked for 12s at offset 18, 5 to redrive, attempts: 8, last error: no such case
    ///     println!("{group}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// If a log cannot be searched; [`Closed`](ErrorKind::Closed) if the consumer has stopped.
    pub async fn explain_group(&self, key: impl Into<GroupKey>) -> Result<Vec<GroupStatus>, Error> {
        self.explain_group_boxed(key.into()).await
    }

    #[inline(never)]
    fn explain_group_boxed(&self, key: GroupKey) -> BoxFuture<'_, Result<Vec<GroupStatus>, Error>> {
        Box::pin(async move {
            let Some(engine) = self.engine() else {
                return Err(Error::new(ErrorKind::Closed, "explain a group")
                    .with_hint("the consumer has stopped"));
            };
            explain_group(&engine, &key).await
        })
    }

    /// The ids of the logs that it consumes, with their [former ids](crate::Log::former_uuid). Empty after it has
    /// stopped. It exists for the admin routes, and is not stable.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn log_uuids(&self) -> Vec<crate::LogUuid> {
        let logs = self.engine().map(|engine| engine.logs()).unwrap_or_default();
        logs.iter()
            .flat_map(|(_, log)| [Some(log.info().uuid), log.former_uuid()])
            .flatten()
            .collect()
    }

    /// The dead-letter and park logs of this consumer's policies. Empty after it has stopped.
    ///
    /// The handles cover only this consumer's letters: not those of another subscription that shares the log, nor those
    /// of a consumer that reads other logs under the same name, as two Kafka topics can share a group.
    #[must_use]
    pub fn letters(&self) -> Vec<Letters> {
        let Some(engine) = self.engine() else { return Vec::new() };
        let (name, tenants) = (&engine.config.subscription, engine.options().tenant.as_ref());
        let logs = engine.config.dead_letter_logs.iter();
        let sources: Vec<_> = engine.logs().into_iter().map(|(_, log)| log).collect();
        logs.map(|log| Letters::of_consumer(Arc::clone(log), name, &sources, tenants)).collect()
    }
}

/// # Synchronous reads
///
/// These read parts of the consumer's memory without I/O, for tests and tight loops. Otherwise use
/// [`status`](Self::status) and [`explain_group`](Self::explain_group).
impl Handle {
    /// The current counters. [`turns_open`](Summary::turns_open) is the number of turns running
    /// now.
    #[must_use]
    pub fn counts(&self) -> Summary {
        match self.engine() {
            Some(engine) => engine.locked(|state| state.summary()),
            None => Summary { turns_open: 0, ..self.completion().summary().unwrap_or_default() },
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
        self.engine().map(|engine| with_overhead(engine.load())).unwrap_or_default()
    }

    /// The partitions that this member owns now, ascending.
    #[must_use]
    pub fn partitions(&self) -> Vec<PartitionId> {
        self.engine().map(|engine| engine.partitions()).unwrap_or_default()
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
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn explain(&self, group: impl Into<GroupKey>) -> Option<Explain> {
        let (group, engine) = (group.into(), self.engine()?);
        let (routed, now) = (engine.routed(&group), engine.runtime.now());
        engine.locked(|state| state.explain(&group, &routed, now))
    }

    /// Describes a partition: how far it is read, which group keeps it from being read further, and which groups
    /// are [isolated](crate::ConsumerBuilder::isolated_groups_max). Use it when [`explain`](Self::explain) knows no
    /// record of a group, because that record may not have been read yet.
    ///
    /// Returns `None` if this member does not own the partition, or has a custom
    /// [`executor`](crate::ConsumerBuilder::executor).
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn explain_partition(&self, partition: PartitionId) -> Option<PartitionExplain> {
        self.engine()?.locked(|state| state.explain_partition(partition))
    }
}
