//! Conditions that need attention but do not stop the consumer.

use std::fmt;
use std::time::Duration;

use crate::executor::BarrierWait;
use crate::types::{GroupKey, Offset, PartitionId};

/// What helps if more groups lag than can be isolated.
pub(super) const ISOLATION_REMEDIES: &str = "fix the lagging keys, raise `budget`, or add what is not set yet: `tenant`, `park_when_full` or, on Kafka, `progress_overflow`";

/// A condition that needs attention but does not itself stop the consumer. Logged with `tracing`
/// and passed to [`on_warning`](crate::ConsumerBuilder::on_warning). The `Display` text may change;
/// match on the variant. The event has the variant's name in snake case as its field `warning`, and `subscription`,
/// `partition`, `offset`, `group`, `tenant` and `attempts` where they apply.
/// It also has `log` if the subscription reads several logs.
///
/// `KeepsFailing`, `CircuitOpened`, `GroupHot`, `IsolationFull`, `TurnSlow`, isolations and rejoins are each logged at
/// most five times a minute, and at `DEBUG` after that. The next such event has the number in its `suppressed` field.
/// `on_warning` gets them all.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Warning {
    /// Almost every record has a distinct key, so almost nothing is ordered. The key may contain an
    /// operation or a serial number instead of only the entity.
    ///
    /// Remedy: Use only the entity's id as the key. Ignore this if each entity really has one record.
    KeysNearlyUnique {
        /// The number of sampled records.
        records: u64,
        /// The estimated number of distinct keys among them.
        keys: u64,
    },
    /// The [circuit breaker](crate::CircuitBreaker) has opened. Its closing is logged at `INFO`.
    ///
    /// Remedy: Fix the dependency that the error names. The breaker closes by itself.
    #[non_exhaustive]
    CircuitOpened {
        /// The failure that opened it, with its sources.
        error: String,
        /// The [tenant](crate::ConsumerBuilder::tenant) whose breaker it is; `None` for that of the consumer.
        tenant: Option<GroupKey>,
    },
    /// One group has so many of the records that it limits throughput, because a group runs one
    /// turn at a time.
    ///
    /// Remedy: Use a finer key, or handle several records per turn with `batch`.
    GroupDominates {
        /// The group.
        group: GroupKey,
        /// The number of sampled records.
        records: u64,
        /// A lower bound for the group's records among them.
        of_group: u64,
    },
    /// For ten seconds, a group's records have arrived faster than its turns finished them. Reported again only
    /// after it has caught up.
    ///
    /// Remedy: Use a finer key, `batch` or a faster handler. More concurrency does not help.
    #[non_exhaustive]
    GroupHot {
        /// The partition.
        partition: PartitionId,
        /// The group.
        group: Option<GroupKey>,
        /// Its arrival rate in records per second.
        arrivals_per_second: u64,
        /// The time that it takes per record.
        service_time: Duration,
    },
    /// A lagging group was [isolated](crate::ConsumerBuilder::isolated_groups_max): its backlog stays in the log,
    /// and the other groups continue.
    ///
    /// Remedy: None, unless the key stays behind. In that case, explain the key.
    #[non_exhaustive]
    GroupIsolated {
        /// The partition.
        partition: PartitionId,
        /// The group.
        group: Option<GroupKey>,
        /// Its first unfinished record.
        offset: Offset,
        /// Its unfinished records that had been read. The log may have more.
        records: u64,
        /// The time that it took per record; `None` if it finished none while it was measured.
        service_time: Option<Duration>,
    },
    /// An isolated group has caught up. Logged at `INFO`.
    ///
    /// Remedy: None.
    #[non_exhaustive]
    GroupRejoined {
        /// The partition.
        partition: PartitionId,
        /// The group.
        group: Option<GroupKey>,
    },
    /// More groups lag than can be [isolated](crate::ConsumerBuilder::isolated_groups_max), so the partition is
    /// read only as fast as they continue. Reported again only after the partition has had room.
    ///
    /// Remedy: Fix the lagging keys, raise `budget`, or set `tenant`, `park_when_full` or, on Kafka,
    /// `progress_overflow`.
    #[non_exhaustive]
    IsolationFull {
        /// The partition.
        partition: PartitionId,
        /// How many of its groups are isolated.
        isolated: usize,
        /// How many can be, under the setting, the budget and the size limit of the progress.
        isolated_max: usize,
        /// How many of its groups wait at the barrier of a [resize](crate::Log::resize).
        at_barrier: usize,
    },
    /// The committed cursors of isolated groups cannot be used, so finished records are delivered again. If they are
    /// from before a resize, the consumer stops with [`Mismatch`](crate::ErrorKind::Mismatch) instead.
    ///
    /// Remedy: None now: the records repeat in order. Next time, let isolated keys catch up before you change the
    /// setting that the warning names.
    #[non_exhaustive]
    IsolationDiscarded {
        /// The partition.
        partition: PartitionId,
        /// Every record from this offset on is delivered.
        next: Offset,
        /// The reason.
        why: &'static str,
    },
    /// A partition has had a second unclean stop within an hour, before the records of the first were finished. One
    /// of them may crash the process, so each is committed as running before it starts, which is slower.
    ///
    /// Remedy: Find out why the process was killed. If a record is the cause, the failure policy eventually takes it.
    #[non_exhaustive]
    CrashLoop {
        /// The partition.
        partition: PartitionId,
        /// The records from this offset on run as usual.
        below: Offset,
    },
    /// A log has refused an [output](crate::Turn::emit), or the outcome of a transaction is unknown. The consumer has
    /// dropped the partition's unsent outputs, and its uncommitted records run again.
    ///
    /// Remedy: Fix the cause in the error. A refused output makes its `emit` fail when the record runs again.
    #[non_exhaustive]
    OutputsDiscarded {
        /// The source partition.
        partition: PartitionId,
        /// The error, with its sources.
        error: String,
    },
    /// The backlog of isolated groups cannot be read. The read is retried. Reported again only after a read has
    /// succeeded.
    ///
    /// Remedy: Restore access to the log.
    #[non_exhaustive]
    CatchUpWaits {
        /// The name of the log.
        log: String,
        /// The error.
        error: String,
    },
    /// The oldest backlog of the partition's isolated groups is in the last quarter of the log's retention.
    /// [`OutOfRange`](crate::OutOfRange) applies when it is deleted. Reported again only after it has left that
    /// quarter.
    ///
    /// Remedy: Unblock the key, or raise the retention.
    #[non_exhaustive]
    RetentionNear {
        /// The partition.
        partition: PartitionId,
        /// The isolated group that is furthest behind.
        group: Option<GroupKey>,
        /// Its first unfinished record.
        offset: Offset,
    },
    /// A partition cannot be claimed because a store, fence or log is unavailable. The claim is
    /// retried. Each cause is reported once per claim, up to four.
    ///
    /// Remedy: Restore the store, fence or log that the error names.
    ClaimWaits {
        /// The partition.
        partition: PartitionId,
        /// The error.
        error: String,
    },
    /// The start offsets of a new subscription cannot be resolved because the store or a log is
    /// unavailable. The member retries, and joins when it succeeds. Reported once per request.
    ///
    /// Remedy: Restore the store or log that the error names.
    StartWaits {
        /// The error.
        error: String,
    },
    /// No turn can start, because the member has not received its assignment or has lost contact
    /// with the coordinator. Reported once per occurrence.
    ///
    /// Remedy: Check the connection to the broker, the database or the primary of a shared log.
    MemberWaits {
        /// The likely cause.
        why: String,
    },
    /// A log that matched the subscription's pattern was deleted, or is no source any more. Its running turns were
    /// cancelled, and its unfinished records do not run. The other logs continue.
    ///
    /// Remedy: None if the deletion was intended.
    #[non_exhaustive]
    LogRemoved {
        /// The name of the log.
        log: String,
    },
    /// The partition count of a log has changed, so keys have moved to other partitions.
    ///
    /// Remedy: None if order is kept. Otherwise check the keys that had unfinished records, and next time drain first
    /// or use a barrier.
    #[non_exhaustive]
    PartitionsChanged {
        /// The name of the log.
        log: String,
        /// The previous count.
        from: u32,
        /// The current count.
        to: u32,
        /// Whether [barriers](crate::Log::barriers) keep the order of those keys. If not, a key's new records can
        /// overtake its unfinished older ones.
        ordered: bool,
    },
    /// After a [resize](crate::Log::resize), groups have waited for another partition for 30 s. Reported for the one
    /// that has waited longest, again each time its wait has doubled, and when
    /// [`until_end`](crate::ConsumerBuilder::until_end) stops without them. Also reported when a redrive or discard
    /// begins to wait for parked records in an earlier partition that no command covers.
    ///
    /// Remedy: Explain the key in its earlier partition. If it is parked there, redrive or discard it.
    #[non_exhaustive]
    BarrierWaits {
        /// The partition of the waiting record.
        partition: PartitionId,
        /// Its group.
        group: Option<GroupKey>,
        /// Its offset.
        offset: Offset,
        /// What it waits for.
        barrier: BarrierWait,
        /// How many groups of this member wait for the same partition.
        groups: usize,
        /// How long it has waited.
        for_how_long: Duration,
    },
    /// The barriers of a partition, or the progress that they wait for, cannot be read. The records wait, and the
    /// read is retried. Reported again only after a read has succeeded.
    ///
    /// Remedy: Restore access to the log and its progress store.
    #[non_exhaustive]
    BarrierUnavailable {
        /// The partition that cannot be queried.
        partition: PartitionId,
        /// The error.
        error: String,
    },
    /// Partitions of the subscription are not being read, although this member works: no member owns them, or
    /// their broker returns no records. Reported once per occurrence.
    ///
    /// Remedy: Follow the advice in the warning. Check the other members and the partitions' brokers.
    #[non_exhaustive]
    PartitionsUnread {
        /// The partitions.
        partitions: Vec<PartitionId>,
        /// The likely cause, and what to do.
        why: String,
    },
    /// This member has no partitions, because there are more members than partitions.
    ///
    /// Remedy: Run fewer members or add partitions, unless you want a standby.
    NothingAssigned,
    /// A partition had no committed offset, and [`Start`](crate::Start) put its position past existing
    /// records. This is expected for a new subscription. For an existing one it means that its offsets
    /// expired or were deleted.
    ///
    /// Remedy: If the subscription is not new, seek back to handle those records.
    BacklogSkipped {
        /// The partition.
        partition: PartitionId,
        /// The earliest offset in the log.
        from: Offset,
        /// The offset at which the subscription starts.
        to: Offset,
    },
    /// A commit failed and is being retried, or has had no answer for 30 s. Until one succeeds, a crash repeats everything since the last
    /// commit. Reported again only after a commit has succeeded.
    ///
    /// Remedy: Restore the progress store: the disk, the database or the group coordinator.
    CommitFailed {
        /// The error, with its causes.
        error: String,
    },
    /// A waiting group is being parked to free its partition; see
    /// [`park_when_full`](crate::ConsumerBuilder::park_when_full). If a retry is running and succeeds, the group
    /// continues instead.
    ///
    /// Remedy: Fix the failure, then redrive the key.
    GroupParked {
        /// The partition.
        partition: PartitionId,
        /// The record that the group was waiting for.
        offset: Offset,
        /// The group.
        group: Option<GroupKey>,
    },
    /// The progress of a partition has as many holes as the executor tracks, so the partition is not read
    /// until waiting groups continue. Reported again only after half of them have.
    ///
    /// Remedy: Fix the failing keys, or set `park_when_full`.
    ProgressFull {
        /// The partition.
        partition: PartitionId,
        /// How many of its groups are blocked or retrying.
        groups: usize,
    },
    /// Retention removed records that this subscription had not handled.
    ///
    /// Remedy: Recover those records from their source. Raise the retention, or reduce the lag.
    Skipped {
        /// The partition.
        partition: PartitionId,
        /// The first skipped offset.
        from: Offset,
        /// The offset at which reading continues.
        to: Offset,
    },
    /// The progress of a partition exceeds half of its [size
    /// limit](crate::ConsumerBuilder::progress_bytes_max), because many records have finished above
    /// an unfinished one. At the limit most of the partition waits, unless groups are
    /// [parked](crate::ConsumerBuilder::park_when_full). Reported again only after the size has
    /// fallen below a quarter.
    ///
    /// Remedy: Fix the first unfinished record, or set `park_when_full` or `progress_overflow`.
    ProgressGrows {
        /// The partition.
        partition: PartitionId,
        /// The first unfinished record.
        next: Offset,
        /// The encoded size in bytes.
        bytes: usize,
        /// The limit in bytes.
        bytes_max: usize,
    },
    /// Blocked or retrying groups hold more than half of an equal share of the budget. If they fill their
    /// partition, they are [isolated](crate::ConsumerBuilder::isolated_groups_max) or
    /// [parked](crate::ConsumerBuilder::park_when_full); otherwise its other groups stall. Reported again
    /// only after they have held less.
    ///
    /// Remedy: Fix the failing keys, raise `budget`, or set `park_when_full`.
    HeldBack {
        /// The partition.
        partition: PartitionId,
        /// The number of waiting groups.
        groups: usize,
        /// The number of records that they hold.
        records: u64,
    },
    /// A record keeps failing and delays its group. Reported once after three quarters of its
    /// attempts, and once after about a minute.
    ///
    /// With [`Retry::for_up_to`](crate::Retry::for_up_to) and [`Retry::unlimited`](crate::Retry::unlimited),
    /// it is reported after about a minute or three quarters of the time limit, whichever is sooner,
    /// and again each time the wait has doubled.
    ///
    /// Remedy: Fix the cause in the error. Pause the key to keep its remaining attempts meanwhile.
    KeepsFailing {
        /// The partition.
        partition: PartitionId,
        /// The offset of the record.
        offset: Offset,
        /// The group, if the record has a key.
        group: Option<GroupKey>,
        /// Attempts so far.
        attempts: u32,
        /// The number of attempts after which the policy applies; `u32::MAX` if there is no limit.
        attempts_max: u32,
        /// The last failure, with all causes.
        error: String,
    },
    /// A record failed permanently or exhausted its retries, and the [`Policy`](crate::Policy)
    /// applies.
    ///
    /// Remedy: Fix the cause. Then redrive the key, or retry it if it is blocked.
    Failed {
        /// The partition.
        partition: PartitionId,
        /// The offset of the record.
        offset: Offset,
        /// The group, if the record has a key.
        group: Option<GroupKey>,
        /// The policy's action as a phrase, such as `"is skipped"`.
        becomes: &'static str,
        /// The failure, with all causes.
        error: String,
    },
    /// Writes to a dead-letter or park log are failing. The failed records stay in place, and their
    /// groups wait. Reported again after a write has succeeded, and during a claim once for each cause.
    ///
    /// Remedy: Restore that log, or give it more space or a higher limit on record size.
    LettersRefused {
        /// The name of the log.
        log: String,
        /// The error.
        error: String,
    },
    /// A turn has run for 30 s, and its group waits. Reported once per turn, unless the
    /// [`turn_timeout`](crate::ConsumerBuilder::turn_timeout) is shorter.
    ///
    /// Remedy: If the handler hangs, skip the record, and set `turn_timeout`.
    #[non_exhaustive]
    TurnSlow {
        /// The partition.
        partition: PartitionId,
        /// The offset of the turn's first record.
        offset: Offset,
        /// The group, if the record has a key.
        group: Option<GroupKey>,
        /// How long it has run.
        for_how_long: Duration,
    },
    /// A turn exceeded the [`turn_timeout`](crate::ConsumerBuilder::turn_timeout) but cannot be
    /// cancelled, because its handler blocks the thread or the application holds its delivery. Its
    /// group waits, and its eventual result counts. Reported once per turn.
    ///
    /// Remedy: Give the blocking call its own timeout, or finish the delivery. A restart also ends the turn.
    TurnStuck {
        /// The partition.
        partition: PartitionId,
        /// The offset of the turn's first record.
        offset: Offset,
        /// The group, if the record has a key.
        group: Option<GroupKey>,
        /// How long the current poll has lasted, or the delivery has been held.
        for_how_long: Duration,
    },
    /// A dead-letter or park log has limited retention, so it can delete records before they are redriven.
    /// Reported at start.
    ///
    /// Remedy: Remove the limit. On Kafka, set `retention.ms=-1` and `retention.bytes=-1`.
    #[non_exhaustive]
    DeadLetterRetention {
        /// The name of the log.
        log: String,
        /// Its time limit.
        retain_for: Option<Duration>,
        /// Its size limit.
        retain_bytes: Option<u64>,
    },
    /// Dead letters were deleted from their log before they were redriven or discarded. For parked and cascaded
    /// records this is an error, unless [`abandon_letters`](crate::ConsumerBuilder::abandon_letters) is set.
    ///
    /// Remedy: Check that log's retention. Seek back if the source log still has the records.
    #[non_exhaustive]
    DeadLettersLost {
        /// The source partition.
        partition: PartitionId,
        /// The name of the dead-letter log.
        log: String,
    },
    /// The progress of a partition was reset. Dead letters at or above the new position were retired, and their
    /// records are delivered again from the source log.
    ///
    /// Remedy: Let the replay finish. To abandon it, use procession's seek, which restores the dead letters.
    #[non_exhaustive]
    DeadLettersRetired {
        /// The source partition.
        partition: PartitionId,
        /// The name of the dead-letter log.
        log: String,
        /// The new position.
        next: Offset,
        /// The lowest source offset among them. Moving the progress beyond it skips these records.
        first: Offset,
        /// The number of retired dead letters.
        records: u64,
    },
    /// A seek or retention has skipped records whose dead letters were [retired](Self::DeadLettersRetired). The letters
    /// are back in their log, and parked keys are parked again.
    ///
    /// Remedy: Redrive or discard them.
    #[non_exhaustive]
    DeadLettersRestored {
        /// The source partition.
        partition: PartitionId,
        /// The name of the dead-letter log.
        log: String,
        /// The number of restored dead letters.
        records: u64,
    },
    /// The SQL inbox skips records that it has applied before. That is expected for a few records after a crash.
    /// After a seek it means that the replay has no effect. Reported once per claim.
    ///
    /// Remedy: None after a crash. To apply records again, seek with `forget`.
    #[non_exhaustive]
    ReplaySkipped {
        /// The partition.
        partition: PartitionId,
        /// The first skipped record.
        offset: Offset,
    },
    /// The SQL inbox skipped a record because it has applied an event with the same id and another key. Reported once
    /// per claim.
    ///
    /// Remedy: Give each event its own id. Do not copy the event id header to derived records.
    #[non_exhaustive]
    EventIdReused {
        /// The partition.
        partition: PartitionId,
        /// The skipped record.
        offset: Offset,
    },
    /// The consumer leases its turns, and has had no worker process for the duration of a lease. Reported again only
    /// after a worker has connected.
    ///
    /// Remedy: Start a worker with the lease server's folder.
    NoWorkers,
    /// A worker process disconnected or stopped renewing its leases while it held this turn. It counts as an attempt,
    /// unless the worker held other leases too.
    ///
    /// Remedy: Find out why the worker exited or was suspended. The turn runs again.
    #[non_exhaustive]
    LeaseLost {
        /// The partition.
        partition: PartitionId,
        /// The first record of the turn.
        offset: Offset,
        /// Its group.
        group: Option<GroupKey>,
        /// The worker's name.
        worker: String,
        /// What happened.
        cause: String,
    },
    /// A [tenant](crate::ConsumerBuilder::tenant) was isolated: its backlog stays in the log, and the other tenants
    /// continue.
    ///
    /// Remedy: None, unless the tenant stays behind. In that case, check its limits and its errors.
    #[non_exhaustive]
    TenantIsolated {
        /// The partition.
        partition: PartitionId,
        /// The tenant.
        tenant: GroupKey,
        /// Its first unfinished record.
        offset: Offset,
        /// Its unfinished records that had been read. The log may have more.
        records: u64,
    },
    /// An isolated tenant has caught up. Logged at `INFO`.
    ///
    /// Remedy: None.
    #[non_exhaustive]
    TenantRejoined {
        /// The partition.
        partition: PartitionId,
        /// The tenant.
        tenant: GroupKey,
    },
    /// A source log is compacted, which can make the cursors of isolated keys and tenants unusable; see
    /// [`trust_function_names`](crate::ConsumerBuilder::trust_function_names). Reported at start.
    ///
    /// Remedy: Set `trust_function_names`, and rename the function whenever its results change.
    #[non_exhaustive]
    SourceCompacted {
        /// The name of the log.
        log: String,
    },
    /// The [overflow log](crate::ConsumerBuilder::progress_overflow) of an `exactly_once` consumer has limited retention.
    /// If it deletes progress while the subscription is stopped, only a seek that repeats outputs lets it continue.
    /// Reported at start.
    ///
    /// Remedy: Make the limit longer than any downtime, or remove it.
    #[non_exhaustive]
    OverflowRetention {
        /// The name of the log.
        log: String,
        /// Its time limit.
        retain_for: Option<Duration>,
        /// Its size limit.
        retain_bytes: Option<u64>,
    },
    /// The [stored controls](crate::Handle::store_control) cannot be read, or one needs a newer release. A starting
    /// member waits until it can read them, and a running one keeps those that it has. Reported once per cause.
    ///
    /// Remedy: Restore access to the log of controls, or upgrade this member.
    #[non_exhaustive]
    ControlsUnread {
        /// The error.
        error: String,
    },
    /// The index of this member's unfinished dead letters and parked records takes more memory than the byte
    /// [`budget`](crate::ConsumerBuilder::budget), and more than 16 MiB. Nothing limits it: it grows by about 180 bytes
    /// plus the key for each key that fails. Reported again each time it has doubled.
    ///
    /// Remedy: Pause the consumer if records keep failing. Fix the cause, then redrive or discard the records. A restart
    /// frees nothing.
    #[non_exhaustive]
    DeadLetterIndexLarge {
        /// The number of those records.
        records: u64,
        /// An estimate of the memory.
        bytes: u64,
    },
}

impl Warning {
    /// The affected partition, if any. Its [`LogId`](crate::LogId) counts the subscription's logs
    /// from 0, in the order in which they were added.
    #[must_use]
    pub const fn partition(&self) -> Option<PartitionId> {
        match self {
            Self::ClaimWaits { partition, .. }
            | Self::BacklogSkipped { partition, .. }
            | Self::BarrierWaits { partition, .. }
            | Self::BarrierUnavailable { partition, .. }
            | Self::GroupParked { partition, .. }
            | Self::GroupHot { partition, .. }
            | Self::GroupIsolated { partition, .. }
            | Self::GroupRejoined { partition, .. }
            | Self::TenantIsolated { partition, .. }
            | Self::TenantRejoined { partition, .. }
            | Self::IsolationFull { partition, .. }
            | Self::IsolationDiscarded { partition, .. }
            | Self::CrashLoop { partition, .. }
            | Self::OutputsDiscarded { partition, .. }
            | Self::RetentionNear { partition, .. }
            | Self::ProgressFull { partition, .. }
            | Self::DeadLettersLost { partition, .. }
            | Self::DeadLettersRetired { partition, .. }
            | Self::DeadLettersRestored { partition, .. }
            | Self::Skipped { partition, .. }
            | Self::ProgressGrows { partition, .. }
            | Self::HeldBack { partition, .. }
            | Self::LeaseLost { partition, .. }
            | Self::ReplaySkipped { partition, .. }
            | Self::EventIdReused { partition, .. }
            | Self::KeepsFailing { partition, .. }
            | Self::Failed { partition, .. }
            | Self::TurnSlow { partition, .. }
            | Self::TurnStuck { partition, .. } => Some(*partition),
            Self::KeysNearlyUnique { .. }
            | Self::DeadLetterRetention { .. }
            | Self::DeadLetterIndexLarge { .. }
            | Self::SourceCompacted { .. }
            | Self::OverflowRetention { .. }
            | Self::GroupDominates { .. }
            | Self::CommitFailed { .. }
            | Self::StartWaits { .. }
            | Self::ControlsUnread { .. }
            | Self::MemberWaits { .. }
            | Self::NoWorkers
            | Self::NothingAssigned
            | Self::PartitionsUnread { .. }
            | Self::LogRemoved { .. }
            | Self::PartitionsChanged { .. }
            | Self::CircuitOpened { .. }
            | Self::CatchUpWaits { .. }
            | Self::LettersRefused { .. } => None,
        }
    }
}

fn describe_limits(retain_for: Option<Duration>, retain_bytes: Option<u64>) -> String {
    let time = retain_for.map(|time| format!("{time:?}"));
    let size = retain_bytes.map(|bytes| format!("{bytes} bytes"));
    time.into_iter().chain(size).collect::<Vec<_>>().join(", ")
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KeysNearlyUnique { records, keys } => write!(
                f,
                "about {keys} different keys in {records} records: only records with equal \
                 keys are ordered; check that the key contains only the entity's id"
            ),
            Self::GroupDominates { group, records, of_group } => write!(
                f,
                "key \"{group}\" has at least {of_group} of {records} records: a key \
                 runs one turn at a time, so more concurrency will not help; use a finer key \
                 or `batch`"
            ),
            Self::LogRemoved { log } => write!(
                f,
                "log \"{log}\" was deleted or can no longer be read as a source; its unfinished and parked \
                 records will not run; continuing with the other logs"
            ),
            Self::PartitionsChanged { log, from, to, ordered } => {
                write!(
                    f,
                    "log \"{log}\" has changed from {from} to {to} partitions, so keys have moved: "
                )?;
                f.write_str(if *ordered {
                    "their new records wait at a barrier until the older ones are finished"
                } else {
                    "their new records can overtake older ones that are unfinished or parked; to keep the \
                     order, stop the producers and drain the subscription before such a change, or use a barrier"
                })
            }
            Self::BarrierWaits { partition, group, offset, barrier, groups, for_how_long } => {
                write!(
                    f,
                    "partition {partition}: after a resize, {} has waited at offset {offset} for {for_how_long:.0?}, \
                 behind {barrier}; keys that wait for that partition: {groups}; {}",
                    GroupName(group),
                    if barrier.parked {
                        "redrive or discard the key"
                    } else {
                        "check why it does not advance"
                    }
                )
            }
            Self::BarrierUnavailable { partition, error } => {
                write!(
                    f,
                    "partition {partition}: cannot check the barriers of a resize, retrying: {error}"
                )
            }
            Self::ReplaySkipped { partition, offset } => write!(
                f,
                "partition {partition}: the inbox skips records that it has already applied, such as offset {offset}; \
                 that is expected after a crash; to apply records again, seek with `Inbox::seek` or call `Inbox::forget`"
            ),
            Self::EventIdReused { partition, offset } => write!(
                f,
                "partition {partition}: the inbox skipped offset {offset}, because it has applied an event with the same \
                 id and another key; give each event its own id, and do not copy the event id header to derived records"
            ),
            Self::NoWorkers => f.write_str(
                "no worker is connected, so no turn runs; start a worker with the lease server's folder",
            ),
            Self::LeaseLost { partition, offset, worker, cause, .. } => write!(
                f,
                "partition {partition}: worker {worker} lost its lease on offset {offset}: {cause}"
            ),
            Self::PartitionsUnread { partitions, why } => {
                write!(f, "{} partitions are not being read: {why}", partitions.len())
            }
            Self::NothingAssigned => f.write_str(
                "this member has no partitions: there are more members than partitions; it \
                 stays on standby",
            ),
            Self::BacklogSkipped { partition, from, to } => write!(
                f,
                "partition {partition}: no committed offset; starting at offset {to}, which skips \
                 offsets {from}..{to}; if the subscription is not new, its offsets expired or were \
                 deleted: reset them to process these records"
            ),
            Self::CommitFailed { error } => write!(f, "cannot commit progress, retrying: {error}"),
            Self::GroupParked { partition, offset, group } => write!(
                f,
                "partition {partition}: {} is parked from offset {offset}, because waiting keys fill the \
                 partition; redrive it when the failure is fixed",
                GroupName(group)
            ),
            Self::GroupHot { partition, group, arrivals_per_second, service_time } => write!(
                f,
                "partition {partition}: {} is hot: {arrivals_per_second} records arrive per second, and each \
                 takes {service_time:?}; use a finer key, `batch` or a faster handler",
                GroupName(group)
            ),
            Self::GroupIsolated { partition, group, offset, records, service_time } => {
                let group = GroupName(group);
                write!(
                    f,
                    "partition {partition}: {group} is isolated at offset {offset}, because "
                )?;
                match service_time {
                    Some(time) => write!(f, "it has {records} records that take {time:?} each")?,
                    None => write!(f, "{records} records wait for that one")?,
                }
                f.write_str("; its backlog stays in the log, and the other keys continue")
            }
            Self::GroupRejoined { partition, group } => write!(
                f,
                "partition {partition}: {} has caught up and is no longer isolated",
                GroupName(group)
            ),
            Self::IsolationFull { partition, at_barrier: groups @ 1.., .. } => write!(
                f,
                "partition {partition}: more keys lag than can be isolated, so newer records wait for them; after a \
                 resize, {groups} keys wait at a barrier for their earlier records; redrive or discard them if they \
                 are parked, or raise `budget`"
            ),
            Self::IsolationFull { partition, isolated, isolated_max, .. } => write!(
                f,
                "partition {partition}: more keys lag than can be isolated ({isolated} of {isolated_max} are), so newer records \
                 wait for them; {ISOLATION_REMEDIES}"
            ),
            Self::IsolationDiscarded { partition, next, why } => write!(
                f,
                "partition {partition}: delivering every record from offset {next} again: the cursors of \
                 isolated keys cannot be used, because {why}"
            ),
            Self::CrashLoop { partition, below } => write!(
                f,
                "partition {partition}: repeated unclean stops; records below offset {below} run more slowly, to find \
                 one that crashes the process"
            ),
            Self::OutputsDiscarded { partition, error } => write!(
                f,
                "partition {partition}: dropping its unsent outputs, and running its uncommitted records again: {error}"
            ),
            Self::CatchUpWaits { log, error } => write!(
                f,
                "cannot read the backlog of isolated keys from log \"{log}\", retrying: {error}"
            ),
            Self::RetentionNear { partition, group, offset } => write!(
                f,
                "partition {partition}: retention will soon delete the backlog of isolated {}, which is at \
                 offset {offset}; unblock the key or increase the retention",
                GroupName(group)
            ),
            Self::ProgressFull { partition, groups } => write!(
                f,
                "partition {partition}: reading is paused, because {groups} blocked or retrying keys \
                 leave too many holes in its progress; fix their failures or set `park_when_full`"
            ),
            Self::Skipped { partition, from, to } => write!(
                f,
                "partition {partition}: skipped offsets {from}..{to}, because retention \
                 deleted unprocessed records; increase the retention or reduce the lag"
            ),
            Self::HeldBack { partition, groups, records } => write!(
                f,
                "partition {partition}: {groups} blocked or retrying keys hold {records} \
                 records, over half of its share of the budget; other keys stall when it is full, unless \
                 these can be isolated; fix the failures, raise `budget` or set `park_when_full`"
            ),
            Self::KeepsFailing { partition, offset, group, attempts, attempts_max, error } => {
                write!(f, "partition {partition}: offset {offset}")?;
                if let Some(group) = group {
                    write!(f, " of key \"{group}\"")?;
                }
                write!(f, " has failed {attempts} times")?;
                if *attempts_max < u32::MAX {
                    write!(f, " of {attempts_max}")?;
                }
                write!(f, ": {error}")
            }
            Self::Failed { partition, offset, group, becomes, error } => {
                write!(f, "partition {partition}: offset {offset}")?;
                if let Some(group) = group {
                    write!(f, " of key \"{group}\"")?;
                }
                write!(f, " {becomes}: {error}")
            }
            Self::ClaimWaits { partition, error } => {
                write!(f, "cannot claim partition {partition}, retrying: {error}")
            }
            Self::StartWaits { error } => {
                write!(f, "cannot resolve start offsets, retrying: {error}")
            }
            Self::ControlsUnread { error } => {
                write!(f, "cannot read the stored pauses and limits: {error}")
            }
            Self::MemberWaits { why } => write!(f, "this member cannot start turns: {why}"),
            Self::LettersRefused { log, error } => write!(
                f,
                "cannot write to dead-letter log \"{log}\", so the keys of failed records \
                 wait: {error}"
            ),
            Self::DeadLetterRetention { log, retain_for, retain_bytes } => {
                let limits = describe_limits(*retain_for, *retain_bytes);
                write!(
                    f,
                    "dead-letter log \"{log}\" has limited retention ({limits}) and can delete records before \
                     they are redriven; remove the limit (on Kafka: retention.ms=-1, retention.bytes=-1)"
                )
            }
            Self::SourceCompacted { log } => write!(
                f,
                "log \"{log}\" is compacted, and a restart cannot tell removed records from a changed `tenant` or \
                 `ordering_key` function: it may repeat records, or stop under `exactly_once`; set \
                 `trust_function_names`, and rename the function whenever it changes"
            ),
            Self::OverflowRetention { log, retain_for, retain_bytes } => write!(
                f,
                "overflow log \"{log}\" has limited retention ({}): if it deletes progress while the subscription \
                 is stopped, `exactly_once` cannot continue without repeating outputs; make the limit exceed any \
                 downtime, or remove it (on Kafka: retention.ms=-1, retention.bytes=-1)",
                describe_limits(*retain_for, *retain_bytes)
            ),
            Self::DeadLetterIndexLarge { records, bytes } => write!(
                f,
                "the index of {records} dead letters and parked records takes {} MiB of memory outside the budget, \
                 and grows with each key that fails; fix the failures, then redrive or discard the records",
                bytes >> 20
            ),
            Self::DeadLettersLost { partition, log } => write!(
                f,
                "partition {partition}: dead letters were deleted from log \"{log}\" before they were \
                 redriven; check its retention"
            ),
            Self::DeadLettersRetired { partition, log, next, first, records } => write!(
                f,
                "partition {partition}: progress was reset to offset {next}; {records} dead letters in log \
                 \"{log}\" were retired, and their records are delivered again; moving the progress beyond \
                 offset {first} would skip them"
            ),
            Self::DeadLettersRestored { partition, log, records } => write!(
                f,
                "partition {partition}: a seek or retention skipped the replay of {records} dead letters; they are \
                 back in log \"{log}\"; redrive or discard them"
            ),
            Self::ProgressGrows { partition, next, bytes, bytes_max } => write!(
                f,
                "partition {partition}: progress uses {bytes} of {bytes_max} bytes, because \
                 many records have finished above unfinished offset {next}; the partition \
                 stalls at the limit; check that record or set `park_when_full`"
            ),
            Self::TenantIsolated { partition, tenant, offset, records } => write!(
                f,
                "partition {partition}: tenant \"{tenant}\" is isolated at offset {offset}, because {records} or \
                 more of its records wait; its backlog stays in the log, and the other tenants continue"
            ),
            Self::TenantRejoined { partition, tenant } => write!(
                f,
                "partition {partition}: tenant \"{tenant}\" has caught up and is no longer isolated"
            ),
            Self::CircuitOpened { error, tenant: Some(tenant) } => write!(
                f,
                "circuit breaker of tenant \"{tenant}\" opened: it runs only probes, and its failures spend no \
                 attempts, until its turns succeed again; last error: {error}"
            ),
            Self::CircuitOpened { error, tenant: None } => write!(
                f,
                "circuit breaker opened: only probes run, and failures spend no attempts, until turns \
                 succeed again; last error: {error}"
            ),
            Self::TurnSlow { partition, offset, group, for_how_long } => write!(
                f,
                "partition {partition}: the turn of {} at offset {offset} has run for {for_how_long:.0?}, and the \
                 key's later records wait for it; if the handler hangs, set a timeout",
                GroupName(group)
            ),
            Self::TurnStuck { partition, offset, group, for_how_long } => {
                write!(f, "partition {partition}: the turn at offset {offset}")?;
                if let Some(group) = group {
                    write!(f, " of key \"{group}\"")?;
                }
                write!(
                    f,
                    " has been stuck for {for_how_long:?} and cannot be cancelled: its handler \
                     blocks the thread, or its delivery was not acknowledged"
                )
            }
        }
    }
}

/// Formats as `key "order-7"`.
struct GroupName<'a>(&'a Option<GroupKey>);

impl fmt::Display for GroupName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(group) => write!(f, "key \"{group}\""),
            None => f.write_str("(no key)"),
        }
    }
}
