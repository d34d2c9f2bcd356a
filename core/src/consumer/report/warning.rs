//! Conditions that need attention but do not stop the consumer.

use std::time::Duration;

use super::status::GroupCondition;
use crate::executor::BarrierWait;
use crate::types::{GroupKey, Offset, Partition, PartitionId};

/// A condition that needs attention but does not itself stop the consumer. Logged with `tracing`
/// and passed to [`on_warning`](crate::ConsumerBuilder::on_warning). The `Display` text may change;
/// match on the variant. The event has the variant's name in snake case as its field `warning`, and `subscription`,
/// `partition`, `offset`, `group`, `tenant` and `attempts` where they apply.
/// It also has `log` if the subscription reads several logs.
///
/// The variants are sorted by what is at stake:
/// 1. From [`Failed`](Self::Failed): records are set aside, lost, repeated or reordered, or soon may be.
/// 2. From [`CircuitOpened`](Self::CircuitOpened): keys wait.
/// 3. From [`HandlerBlocks`](Self::HandlerBlocks): advice and notices.
///
/// `KeepsFailing`, `KeepsWaiting`, `CircuitOpened`, `Overloaded`, `GroupHot`, `IsolationFull`, `TurnSlow`, `DeliveryDropped`, `EndWaits`, isolations,
/// rejoins, and `Failed` for a record that goes to a dead-letter or park log, are each logged at most five times a minute, and at `DEBUG` after that. The next such event has the number in its `suppressed` field.
/// `on_warning` gets them all.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Warning {
    // Records are set aside, lost, repeated or reordered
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
    /// Retention or compaction removed records that this subscription had not handled.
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
    /// A partition had no committed offset, and [`Start`](crate::Start) put its position past existing
    /// records. This is expected for a new subscription. For an existing one it means that its progress
    /// was deleted, and that it has no copy in its [controls](crate::ConsumerBuilder::controls).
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
    /// The oldest backlog of the partition's isolated or stuck groups is in the last quarter of the log's retention.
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
    /// The oldest parked or cascaded record of a partition has used half of the time limit of its log. If it is deleted,
    /// the consumer stops at the next claim or redrive. Reported again only after the oldest record was younger than that.
    ///
    /// Remedy: Redrive or discard the oldest keys, or raise the retention of that log and restart the consumer.
    #[non_exhaustive]
    ParkRetentionNear {
        /// The source partition.
        partition: PartitionId,
        /// The name of the park log.
        log: String,
        /// The record's group, if it has a key.
        group: Option<GroupKey>,
        /// The time until the log may delete the record.
        expires_in: Duration,
    },
    /// Dead letters were deleted from their log before they were redriven or discarded. For parked and cascaded
    /// records, the next claim or redrive stops the consumer, unless
    /// [`abandon_letters`](crate::ConsumerBuilder::abandon_letters) is set.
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
    /// A dead-letter log has unfinished letters of a source log that was since recreated, or replaced by a mirror. They
    /// hold no key, and cannot be redriven. Reported at the first claim in the new log.
    ///
    /// Remedy: Seek back to their records, or send those again. Then discard the letters.
    #[non_exhaustive]
    SourceReplaced {
        /// The partition of the new source log.
        partition: PartitionId,
        /// The name of the dead-letter log.
        log: String,
        /// The number of letters.
        records: u64,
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
    /// The member could not renew its lease or session, so it has cancelled its running turns before another member
    /// can own their partitions. Their records run again, and no attempt is spent.
    ///
    /// Remedy: Restore the connection. If slow turns must outlast such outages, raise `lease` or `session.timeout.ms`.
    #[non_exhaustive]
    TurnsCancelled {
        /// The keys and offsets of the oldest turns.
        turns: String,
        /// The cause, and the setting that decides the time.
        why: String,
    },
    /// Turns were cancelled because they outlasted `drain_within`, or because their handover could not be renewed. Their
    /// records run again, and no attempt is spent. By default, their keys first wait for the rest of the five minutes.
    ///
    /// Remedy: Raise `drain_within` above your longest turn. If a handover was not renewed, restore the stored controls.
    #[non_exhaustive]
    DrainExpired {
        /// The partition.
        partition: PartitionId,
        /// The cause, with the keys and offsets of the oldest turns.
        why: String,
    },
    /// The member has lost a partition before it had finished and committed its turns, so its uncommitted records run
    /// again.
    ///
    /// Remedy: Look at the earlier warnings: usually the member was cut off or suspended, or a drain or a commit took too
    /// long.
    #[non_exhaustive]
    PartitionLost {
        /// The partition.
        partition: PartitionId,
    },
    /// A commit failed and is being retried, or has had no answer for 30 s. Until one succeeds, a crash repeats everything since the last
    /// commit. Reported again only after a commit has succeeded.
    ///
    /// Remedy: Restore the progress store: the disk, the database or the group coordinator.
    CommitFailed {
        /// The error, with its causes.
        error: String,
    },
    /// The stream or the consumer's future was dropped before its delivered records were committed, so they run again.
    ///
    /// Remedy: Await `Deliveries::close` or `Handle::shutdown` first.
    #[non_exhaustive]
    ConsumerDropped {
        /// The records that have finished since the last commit that the store confirmed, and the unfinished deliveries.
        records: u64,
    },
    /// A [delivery](crate::Delivery) was dropped without a result, so it is delivered again. Reported at the first drop
    /// of a record.
    ///
    /// Remedy: Use `Delivery::run`, or call `complete` on every path. Look for a `?` or a panic in the loop.
    #[non_exhaustive]
    DeliveryDropped {
        /// The partition.
        partition: PartitionId,
        /// The offset of the turn's first record.
        offset: Offset,
        /// The group, if the record has a key.
        group: Option<GroupKey>,
    },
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
    /// The [overflow log](crate::ConsumerBuilder::progress_overflow) of an `exactly_once` consumer has a size limit,
    /// or keeps records for less than 30 days. If it deletes progress while the subscription is stopped, only a seek that
    /// repeats outputs lets it continue.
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
    /// Another client commits in the Kafka consumer group of a consumer that parks or cascades keys. It does not know
    /// those keys, and runs their newer records. The commits are checked every 20 s. Reported again only after the health
    /// problem [`ForeignMember`](crate::HealthProblem::ForeignMember) has ended.
    ///
    /// Remedy: Stop that client, or give it another `group.id`. The status lists the owner of each partition. Then look
    /// for the warning `ParkedKeysPassed`.
    #[non_exhaustive]
    ForeignCommits {
        /// The partitions in which it has committed.
        partitions: Vec<PartitionId>,
    },
    /// Another client or tool has committed an offset beyond parked records, or the park log was restored without its
    /// source. If newer records of the parked keys may have run, a redrive is refused.
    ///
    /// Remedy: Seek the partition to `first`, which runs the parked records and the later ones in order. Or discard the
    /// parked records, so that they never run.
    #[non_exhaustive]
    ParkedKeysPassed {
        /// The source partition.
        partition: PartitionId,
        /// The name of the dead-letter log.
        log: String,
        /// The number of parked and cascading keys.
        keys: u64,
        /// The source offset of the first of their records.
        first: Offset,
    },
    /// A Kafka topic has gained partitions, so keys have moved. It is logged at INFO if their order is kept.
    ///
    /// Remedy: None if order is kept. Otherwise remove `allow_split_groups`, or correct the producers' timestamps, and
    /// check the keys that had unfinished records.
    #[non_exhaustive]
    PartitionsChanged {
        /// The name of the log.
        log: String,
        /// The previous count.
        from: u32,
        /// The current count.
        to: u32,
        /// Whether the order of those keys is kept. It is not if the consumer is set to ignore it, or if the timestamps
        /// of the records made partitions wait for each other. New records can then overtake unfinished older ones.
        ordered: bool,
    },
    /// In a sample of a Kafka topic, a record key has records in two of this member's partitions, so they can run in any
    /// order. Reported once.
    ///
    /// Remedy: Make all producers use the same partitioner.
    #[non_exhaustive]
    GroupSplit {
        /// The partition that was just read.
        partition: PartitionId,
        /// The other partition of the same log.
        other: Partition,
        /// The key.
        group: GroupKey,
    },

    // Keys wait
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
    /// Turns have timed out together, so fewer run at once. The limit rises again as they succeed, and the status shows it.
    ///
    /// Remedy: If it recurs, give the dependency more capacity, lower the concurrency, or raise the timeout.
    #[non_exhaustive]
    Overloaded {
        /// The first limit. Further timeouts can lower it.
        turns: usize,
    },
    /// A record keeps failing and delays its group. Reported once after three quarters of its
    /// attempts, and once after about a minute.
    ///
    /// With [`Retry::for_up_to`](crate::Retry::for_up_to) and [`Retry::unlimited`](crate::Retry::unlimited),
    /// it is reported after about a minute or three quarters of the time limit, whichever is sooner,
    /// and again each time the wait has doubled. With a circuit breaker, it is also reported when the record gets extra
    /// retries.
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
    /// A tenant or the consumer has been postponed or in an outage for 15 minutes, without a success. It is repeated
    /// each time that the wait has doubled.
    ///
    /// Remedy: Fix the dependency or raise its rate limit, before retention deletes the waiting records.
    #[non_exhaustive]
    KeepsWaiting {
        /// The [tenant](crate::ConsumerBuilder::tenant), if the consumer has tenants.
        tenant: Option<GroupKey>,
        /// How long it has waited in this process.
        for_how_long: Duration,
    },
    /// A call for several keys, by `Bulk` or `--http-batch`, has failed as a whole. Reported at most every 30 s.
    ///
    /// Remedy: Fix the cause in the error. If it is a bad record, the consumer finds that by itself.
    #[non_exhaustive]
    BulkFailed {
        /// The failure, with its sources.
        error: String,
    },
    /// A turn is overdue or has run for 30 s, and its group waits. Reported once per turn, unless the
    /// [`turn_timeout`](crate::ConsumerBuilder::turn_timeout) is shorter.
    ///
    /// Remedy: Look for the slow call, and give its client a connect timeout and TCP keepalive. If the call can no
    /// longer take effect, run `procession admin retry KEY --force`.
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
    /// A shutdown or handoff has waited 10 s for the turns of a partition. Its other keys wait too, and on Kafka so may
    /// all members. Reported once per drain.
    ///
    /// Remedy: Follow the advice in the warning, which says why the turns are not handed over.
    #[non_exhaustive]
    DrainSlow {
        /// The partition.
        partition: PartitionId,
        /// The keys and offsets of its oldest turns.
        turns: String,
        /// How long it has waited.
        for_how_long: Duration,
        /// What this consumer can do about it.
        remedy: &'static str,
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
    /// No turn can start, because the member has not received its assignment or has lost contact
    /// with the coordinator. Reported once per occurrence.
    ///
    /// Remedy: Check the connection to the broker, the database or the primary of a shared log.
    MemberWaits {
        /// The likely cause.
        why: String,
    },
    /// The start offsets of a new subscription, or the partitioner of an output, cannot be resolved because the store
    /// or a log is unavailable. The member retries, and joins when it succeeds. Reported once per request.
    ///
    /// Remedy: Restore the store or log that the error names.
    StartWaits {
        /// The error.
        error: String,
    },
    /// A partition cannot be claimed because a store, fence or log is unavailable, or
    /// [`on_claim`](crate::ConsumerBuilder::on_claim) has failed. The claim is retried. Each cause is reported once per
    /// claim, up to four.
    ///
    /// Remedy: Fix what the error names.
    ClaimWaits {
        /// The partition.
        partition: PartitionId,
        /// The error.
        error: String,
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
    /// Records that isolated or stuck groups have left in the log cannot be read. The read is retried. Reported again only after a read has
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
    /// `Slots` or another custom executor reads no more of a partition until a key continues. Reported after five seconds
    /// if the key is paused or blocked, after two minutes if its turn hangs, and otherwise after one.
    ///
    /// Remedy: Resume the key, or fix its failure. With the default executor, other keys do not wait.
    #[non_exhaustive]
    PartitionWaits {
        /// The partition.
        partition: PartitionId,
        /// The group's first unfinished record.
        offset: Offset,
        /// The group, if the record has a key.
        group: Option<GroupKey>,
        /// What the group is doing.
        state: GroupCondition,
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
    /// A key or a tenant is paused, so [`until_end`](crate::ConsumerBuilder::until_end) does not end while it has
    /// records.
    ///
    /// Remedy: Resume it, or shut the consumer down when the other records are finished.
    #[non_exhaustive]
    EndWaits {
        /// The paused key.
        group: Option<GroupKey>,
        /// Or the paused tenant.
        tenant: Option<GroupKey>,
    },
    /// The consumer leases its turns, and has had no worker process for the duration of a lease. Reported again only
    /// after a worker has connected.
    ///
    /// Remedy: Start a worker with the lease server's folder.
    NoWorkers,
    /// A stream without a runtime had work for five seconds and was not polled, which delays commits and handoffs.
    /// Reported once, at its next poll.
    ///
    /// Remedy: Handle deliveries with `Delivery::run`, or set `runtime`.
    #[non_exhaustive]
    StreamNotPolled {
        /// How long the work waited.
        for_how_long: Duration,
    },

    // Advice and notices
    /// Kafka had no committed offsets for these partitions, because they had expired or were deleted. The subscription
    /// resumes from the copy in its [controls](crate::ConsumerBuilder::controls).
    ///
    /// Remedy: None. If you deleted the offsets to replay the topic, seek to `earliest` instead.
    #[non_exhaustive]
    OffsetsRestored {
        /// The name of the topic.
        log: String,
        /// The number of partitions.
        partitions: usize,
    },
    /// An async handler has repeatedly blocked its thread for 10 ms or more, so the turns on that thread run one at a
    /// time. Reported once.
    ///
    /// Remedy: Use `run_blocking`, or an async client. A call in `spawn_blocking` is not cancelled with its turn, so it can
    /// finish after the key's later records.
    #[non_exhaustive]
    HandlerBlocks {
        /// How long it last blocked.
        for_how_long: Duration,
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
    /// This member has no partitions, because there are more members than partitions.
    ///
    /// Remedy: Run fewer members or add partitions, unless you want a standby.
    NothingAssigned,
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
    /// Another setting keeps the calls of `Bulk` or `--http-batch` smaller than you have asked for. Reported once for each
    /// setting.
    ///
    /// Remedy: Change the setting that the warning names.
    #[non_exhaustive]
    BulkLimited {
        /// The setting, and its effect.
        cause: String,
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
    /// A partition without a committed offset starts at its first record despite `start`, because other partitions have
    /// progress. It may have been added, or another client may never have committed it.
    ///
    /// Remedy: None for an added partition. To skip old records, seek the partition to its end.
    #[non_exhaustive]
    StartIgnored {
        /// The partition.
        partition: PartitionId,
        /// Where it starts.
        from: Offset,
        /// Its end.
        to: Offset,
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
            | Self::GroupSplit { partition, .. }
            | Self::GroupIsolated { partition, .. }
            | Self::GroupRejoined { partition, .. }
            | Self::TenantIsolated { partition, .. }
            | Self::TenantRejoined { partition, .. }
            | Self::IsolationFull { partition, .. }
            | Self::IsolationDiscarded { partition, .. }
            | Self::CrashLoop { partition, .. }
            | Self::DrainExpired { partition, .. }
            | Self::PartitionLost { partition }
            | Self::OutputsDiscarded { partition, .. }
            | Self::RetentionNear { partition, .. }
            | Self::ParkRetentionNear { partition, .. }
            | Self::ProgressFull { partition, .. }
            | Self::DeadLettersLost { partition, .. }
            | Self::DeadLettersRetired { partition, .. }
            | Self::DeadLettersRestored { partition, .. }
            | Self::ParkedKeysPassed { partition, .. }
            | Self::SourceReplaced { partition, .. }
            | Self::StartIgnored { partition, .. }
            | Self::Skipped { partition, .. }
            | Self::ProgressGrows { partition, .. }
            | Self::HeldBack { partition, .. }
            | Self::LeaseLost { partition, .. }
            | Self::ReplaySkipped { partition, .. }
            | Self::KeepsFailing { partition, .. }
            | Self::Failed { partition, .. }
            | Self::TurnSlow { partition, .. }
            | Self::DrainSlow { partition, .. }
            | Self::DeliveryDropped { partition, .. }
            | Self::PartitionWaits { partition, .. }
            | Self::TurnStuck { partition, .. } => Some(*partition),
            Self::KeysNearlyUnique { .. }
            | Self::DeadLetterIndexLarge { .. }
            | Self::SourceCompacted { .. }
            | Self::OverflowRetention { .. }
            | Self::OffsetsRestored { .. }
            | Self::GroupDominates { .. }
            | Self::CommitFailed { .. }
            | Self::StartWaits { .. }
            | Self::ControlsUnread { .. }
            | Self::MemberWaits { .. }
            | Self::TurnsCancelled { .. }
            | Self::NoWorkers
            | Self::ConsumerDropped { .. }
            | Self::StreamNotPolled { .. }
            | Self::HandlerBlocks { .. }
            | Self::BulkFailed { .. }
            | Self::BulkLimited { .. }
            | Self::EndWaits { .. }
            | Self::NothingAssigned
            | Self::PartitionsUnread { .. }
            | Self::ForeignCommits { .. }
            | Self::LogRemoved { .. }
            | Self::PartitionsChanged { .. }
            | Self::CircuitOpened { .. }
            | Self::Overloaded { .. }
            | Self::KeepsWaiting { .. }
            | Self::CatchUpWaits { .. }
            | Self::LettersRefused { .. } => None,
        }
    }
}
