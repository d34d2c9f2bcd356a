//! What a person should look at, though it stops nothing.

use std::fmt;
use std::time::Duration;

use crate::types::{GroupKey, Offset, PartitionId};

/// Something that works, and probably not as it was meant. Given to
/// [`on_warning`](crate::ConsumerBuilder::on_warning) and logged with `tracing`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Warning {
    /// Nearly every record has a key of its own, so there is next to no order to keep. Often the key
    /// holds an operation or a serial number where it should name the entity.
    KeysNearlyUnique {
        /// Records looked at.
        records: u64,
        /// About how many different keys they had.
        keys: u64,
    },
    /// One group has so many of the records that the others can add little to its speed: a group
    /// runs one turn at a time.
    GroupDominates {
        /// Which group.
        group: GroupKey,
        /// Records looked at.
        records: u64,
        /// At least so many of them were the group's.
        of_group: u64,
    },
    /// A store, a fence or a log does not answer the claim of a partition, which begins once it does. Told
    /// once for each claim.
    ClaimWaits {
        /// Of which partition.
        partition: PartitionId,
        /// What the answer was.
        error: String,
    },
    /// The store or a log does not say where a new subscription is to begin. The member joins once they do.
    /// Told once for each.
    StartWaits {
        /// What the answer was.
        error: String,
    },
    /// No turn starts: the other members, or who gives partitions to them, have not said yet which ones this one
    /// gets, or have not been heard from for long. Told once each time.
    MemberWaits {
        /// Why that may be.
        why: String,
    },
    /// There are more members than partitions: this one has none.
    NothingAssigned,
    /// A partition had no committed offset, and [`Start`](crate::Start) put its position past existing
    /// records. This is expected for a new subscription. For an existing one it means that its offsets
    /// expired or were deleted.
    BacklogSkipped {
        /// The partition.
        partition: PartitionId,
        /// The earliest offset in the log.
        from: Offset,
        /// The offset at which the subscription starts.
        to: Offset,
    },
    /// A commit failed and is being retried. Until one succeeds, a crash repeats everything since the last
    /// commit. Reported again only after a commit has succeeded.
    CommitFailed {
        /// The error, with its causes.
        error: String,
    },
    /// A waiting group is being parked to free its partition; see
    /// [`park_when_full`](crate::ConsumerBuilder::park_when_full).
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
    ProgressFull {
        /// The partition.
        partition: PartitionId,
        /// How many of its groups are blocked or retrying.
        groups: usize,
    },
    /// Retention removed records that this subscription had not handled.
    Skipped {
        /// In which partition.
        partition: PartitionId,
        /// The first that is gone.
        from: Offset,
        /// Where reading goes on.
        to: Offset,
    },
    /// The progress of a partition takes more than half of what its store can keep: many records are
    /// finished behind one that is not. At the limit most others of the partition wait for it, unless groups
    /// are [parked](crate::ConsumerBuilder::park_when_full). Told once, and again only after it took less than
    /// a quarter.
    ProgressGrows {
        /// Of which partition.
        partition: PartitionId,
        /// The first unfinished record.
        next: Offset,
        /// How much it takes.
        bytes: usize,
        /// How much it may take.
        bytes_max: usize,
    },
    /// Groups that wait hold more than half of what may be held of their partition. When it is all of it,
    /// the others of the partition wait too, unless one is
    /// [parked](crate::ConsumerBuilder::park_when_full). Told again only after it was less.
    HeldBack {
        /// Of which partition.
        partition: PartitionId,
        /// How many groups wait.
        groups: usize,
        /// How many records they hold.
        records: u64,
    },
    /// A record fails again and again, and its group waits for it: three quarters of its attempts are used
    /// up, or it goes on for about a minute. Told once for either.
    ///
    /// With [`Retry::for_up_to`](crate::Retry::for_up_to) and [`Retry::unlimited`](crate::Retry::unlimited),
    /// it is reported after about a minute or three quarters of the time limit, whichever is sooner,
    /// and again each time the wait has doubled.
    KeepsFailing {
        /// In which partition.
        partition: PartitionId,
        /// Which record.
        offset: Offset,
        /// Of which group.
        group: Option<GroupKey>,
        /// Attempts so far.
        attempts: u32,
        /// When they are used up, the policy decides. `u32::MAX` if attempts are not limited.
        attempts_max: u32,
        /// The last failure, with all causes.
        error: String,
    },
    /// A record failed for good, and the policy has decided.
    Failed {
        /// In which partition.
        partition: PartitionId,
        /// Which record.
        offset: Offset,
        /// Of which group.
        group: Option<GroupKey>,
        /// What becomes of it.
        becomes: &'static str,
        /// Why, with all causes.
        error: String,
    },
    /// A log takes no letters: what failed for good stays where it is, and its groups wait. Told once,
    /// until the log takes one again.
    LettersRefused {
        /// Which log.
        log: String,
        /// Why.
        error: String,
    },
    /// A turn's time is over, and nobody can drop it: its handler blocks the thread, or the user
    /// still holds its delivery. Told once a turn; it ends as it ends, and its group waits for it.
    /// Only with a [`turn_timeout`](crate::ConsumerBuilder::turn_timeout).
    TurnStuck {
        /// In which partition.
        partition: PartitionId,
        /// Its first record.
        offset: Offset,
        /// Of which group, if the record has a key.
        group: Option<GroupKey>,
        /// For how long it has been inside one poll, or in the hands of the user.
        for_how_long: Duration,
    },
    /// A dead-letter or park log has limited retention, so it can delete records before they are redriven.
    /// Reported at start.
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
    #[non_exhaustive]
    DeadLettersLost {
        /// The source partition.
        partition: PartitionId,
        /// The name of the dead-letter log.
        log: String,
    },
    /// The progress of a partition was reset. Dead letters at or above the new position were retired, and their
    /// records are delivered again from the source log.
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
}

impl Warning {
    /// The partition it is about. Its log has a number, which counts the logs of the subscription from 0 in the
    /// order in which they were given.
    #[must_use]
    pub const fn partition(&self) -> Option<PartitionId> {
        match self {
            Self::ClaimWaits { partition, .. }
            | Self::BacklogSkipped { partition, .. }
            | Self::GroupParked { partition, .. }
            | Self::ProgressFull { partition, .. }
            | Self::DeadLettersLost { partition, .. }
            | Self::DeadLettersRetired { partition, .. }
            | Self::Skipped { partition, .. }
            | Self::ProgressGrows { partition, .. }
            | Self::HeldBack { partition, .. }
            | Self::KeepsFailing { partition, .. }
            | Self::Failed { partition, .. }
            | Self::TurnStuck { partition, .. } => Some(*partition),
            Self::KeysNearlyUnique { .. }
            | Self::DeadLetterRetention { .. }
            | Self::GroupDominates { .. }
            | Self::CommitFailed { .. }
            | Self::StartWaits { .. }
            | Self::MemberWaits { .. }
            | Self::NothingAssigned
            | Self::LettersRefused { .. } => None,
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KeysNearlyUnique { records, keys } => write!(
                f,
                "about {keys} different keys in {records} records: order is kept inside a key, \
                 so hardly any is; does the key name the entity, and nothing else?"
            ),
            Self::GroupDominates { group, records, of_group } => write!(
                f,
                "group \"{group}\" has at least {of_group} of {records} records: a group runs one \
                 turn at a time, so more concurrency will not help; is its key too coarse?"
            ),
            Self::NothingAssigned => f.write_str(
                "no partition is left for this member: there are more members than partitions",
            ),
            Self::BacklogSkipped { partition, from, to } => write!(
                f,
                "partition {partition}: no committed offset; starting at offset {to}, which skips \
                 offsets {from}..{to}; if the subscription is not new, its offsets expired or were \
                 deleted: reset them to process these records"
            ),
            Self::CommitFailed { error } => write!(f, "cannot commit progress, retrying: {error}"),
            Self::GroupParked { partition, offset, group } => {
                match group {
                    Some(group) => write!(f, "partition {partition}: group \"{group}\"")?,
                    None => write!(f, "partition {partition}: the group without a key")?,
                }
                write!(
                    f,
                    " is parked from offset {offset}, because waiting groups fill the partition; \
                     redrive it when the failure is fixed"
                )
            }
            Self::ProgressFull { partition, groups } => write!(
                f,
                "partition {partition}: reading is paused, because {groups} blocked or retrying groups \
                 leave too many holes in its progress; fix their failures or set `park_when_full`"
            ),
            Self::Skipped { partition, from, to } => write!(
                f,
                "partition {partition}: records from offset {from} up to {to} were removed by \
                 retention before they were handled"
            ),
            Self::HeldBack { partition, groups, records } => write!(
                f,
                "partition {partition}: {groups} groups that wait hold {records} records, more than half of \
                 what may be held; when they hold all of it the others wait too"
            ),
            Self::KeepsFailing { partition, offset, group, attempts, attempts_max, error } => {
                write!(f, "partition {partition}: offset {offset}")?;
                if let Some(group) = group {
                    write!(f, " of group \"{group}\"")?;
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
                    write!(f, " of group \"{group}\"")?;
                }
                write!(f, " {becomes}: {error}")
            }
            Self::ClaimWaits { partition, error } => {
                write!(f, "partition {partition} cannot begin yet: {error}")
            }
            Self::StartWaits { error } => {
                write!(f, "nobody says where the subscription is to begin, so it waits: {error}")
            }
            Self::MemberWaits { why } => write!(f, "this member waits: {why}"),
            Self::LettersRefused { log, error } => write!(
                f,
                "log \"{log}\" takes no records that failed for good, so their groups wait: {error}"
            ),
            Self::DeadLetterRetention { log, retain_for, retain_bytes } => {
                let time = retain_for.map(|time| format!("{time:?}"));
                let size = retain_bytes.map(|bytes| format!("{bytes} bytes"));
                let limits = time.into_iter().chain(size).collect::<Vec<_>>().join(", ");
                write!(
                    f,
                    "dead-letter log \"{log}\" has limited retention ({limits}) and can delete records before \
                     they are redriven; remove the limit (on Kafka: retention.ms=-1, retention.bytes=-1)"
                )
            }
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
            Self::ProgressGrows { partition, next, bytes, bytes_max } => write!(
                f,
                "partition {partition}: its progress takes {bytes} of {bytes_max} bytes, since many \
                 records are finished behind offset {next}, which is not; at the limit they wait: \
                 what keeps that record?"
            ),
            Self::TurnStuck { partition, offset, group, for_how_long } => {
                write!(f, "partition {partition}: the turn at offset {offset}")?;
                if let Some(group) = group {
                    write!(f, " of group \"{group}\"")?;
                }
                write!(
                    f,
                    " has been stuck for {for_how_long:?} and cannot be dropped: its handler blocks \
                     the thread, or its delivery has no verdict"
                )
            }
        }
    }
}
