//! The message of each warning.

use std::fmt;
use std::time::Duration;

use super::status::ISOLATION_REMEDIES;
use super::warning::Warning;
use crate::types::GroupKey;
use crate::wording;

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
                "key \"{}\" has at least {of_group} of {records} records: a key \
                 runs one turn at a time, so more concurrency will not help; use a finer key, or handle its records \
                 together", wording::key(group)
            ),
            Self::GroupSplit { partition, other, group } => write!(
                f,
                "partition {partition}: the key \"{}\" also has records in partition {other}, and there is no order \
                 across partitions; make all producers use the same partitioner",
                 wording::key(group)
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
                    "their new records can overtake older ones that are unfinished or parked, because the \
                     records' timestamps contradict their order, or the consumer is set to ignore that order \
                     (`allow_split_groups`)"
                })
            }
            Self::BarrierWaits { partition, group, offset, barrier, groups, for_how_long } => {
                write!(
                    f,
                    "partition {partition}: after a resize, {} has waited at offset {offset} for {for_how_long:.0?}, \
                 behind {barrier}; keys that wait for that partition: {groups}; {}",
                    GroupName(group),
                    if barrier.parked {
                        "redrive the key"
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
            Self::OffsetsRestored { log, partitions } => write!(
                f,
                "the committed offsets of {log:?} had expired or were deleted in {partitions} of its partitions; \
                 resuming from their copy; to replay the topic instead, seek to `earliest`"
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
                 takes {service_time:?}; use a finer key or a faster handler, or handle its records together",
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
                 resize, {groups} keys wait at a barrier for their earlier records; redrive them if they are \
                 parked, or raise the memory budget"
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
                "cannot read the backlog of waiting keys from log \"{log}\", retrying: {error}"
            ),
            Self::RetentionNear { partition, group, offset } => write!(
                f,
                "partition {partition}: retention will soon delete the backlog of {}, which is at \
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
                 or compaction deleted unprocessed records; increase the retention or reduce the lag"
            ),
            Self::HeldBack { partition, groups, records } => write!(
                f,
                "partition {partition}: {groups} blocked or retrying keys hold {records} \
                 records, over half of its share of the budget; other keys stall when it is full, unless \
                 these can be isolated, or read again from the log; fix the failures, \
                 raise the memory budget or set `park_when_full`"
            ),
            Self::KeepsFailing { partition, offset, group, attempts, attempts_max, error } => {
                write!(f, "partition {partition}: offset {offset}")?;
                if let Some(group) = group {
                    write!(f, " of key \"{}\"", wording::key(group))?;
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
                    write!(f, " of key \"{}\"", wording::key(group))?;
                }
                // The park log may still refuse the record. Applications match on `becomes`, so only the text says so.
                write!(f, " {}: {error}", becomes.replace("is parked", "is being parked"))
            }
            Self::ClaimWaits { partition, error } => {
                write!(f, "cannot claim partition {partition}, retrying: {error}")
            }
            Self::StartWaits { error } => {
                write!(f, "cannot start yet, retrying: {error}")
            }
            Self::ControlsUnread { error } => {
                write!(f, "cannot read the stored pauses and limits: {error}")
            }
            Self::MemberWaits { why } => write!(f, "this member cannot start turns: {why}"),
            Self::DrainExpired { partition, why } => {
                write!(f, "partition {partition}: cancelling turns, whose records will be redelivered, because {why}")
            }
            Self::PartitionLost { partition } => write!(
                f,
                "partition {partition}: lost without a complete drain; uncommitted records will be redelivered"
            ),
            Self::TurnsCancelled { turns, why } => write!(
                f,
                "cancelling the turns of {turns}, because another member may soon own their partitions; their \
                 records will run again: {why}"
            ),
            Self::LettersRefused { log, error } => write!(
                f,
                "cannot write to dead-letter log \"{log}\", so the keys of failed records \
                 wait: {error}"
            ),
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
                 and grows with each key that fails; fix the failures, then redrive the records",
                bytes >> 20
            ),
            Self::ForeignCommits { partitions } => {
                f.write_str("another client commits in this consumer group")?;
                if let Some(first) = partitions.first() {
                    write!(f, ", in partition {first}")?;
                }
                if partitions.len() > 1 {
                    write!(f, " and {} more", partitions.len() - 1)?;
                }
                f.write_str(
                    "; it does not know which keys are parked, and runs their newer records; stop it, or give it \
                     another `group.id`; `procession admin status` lists the members",
                )
            }
            Self::ParkRetentionNear { partition, log, group, expires_in } => write!(
                f,
                "partition {partition}: the retention of log \"{log}\" may delete the oldest parked record, of {}, \
                 within {} minutes; redrive or discard the oldest keys in `procession parked list`, or raise the retention",
                GroupName(group),
                expires_in.as_secs().div_ceil(60).max(1)
            ),
            Self::DeadLettersLost { partition, log } => write!(
                f,
                "partition {partition}: dead letters were deleted from log \"{log}\" before they were \
                 redriven; check its retention, and for parked records follow \"After parked records were lost\" under \
                 \"Recovering from a disaster\" in the manual"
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
                 back in log \"{log}\"; redrive them"
            ),
            Self::ParkedKeysPassed { partition, log, keys, first } => write!(
                f,
                "partition {partition}: another client has committed an offset while {keys} keys were parked in log \
                 \"{log}\", or that log was restored; if it has passed their newer records, a redrive is refused; \
                 seek the partition to offset {first} to run them in order, or discard them, so that they never run"
            ),
            Self::SourceReplaced { partition, log, records } => write!(
                f,
                "partition {partition}: log \"{log}\" has {records} dead letters of a source log that was replaced, \
                 which cannot be redriven; seek back to their records or send those again, and then discard them"
            ),
            Self::StartIgnored { partition, from, to } => write!(
                f,
                "partition {partition}: no committed offset; starting at offset {from} of {to}, because `start` \
                 applies only if no partition has one; to skip those records, seek the partition to its end \
                 (`procession seek --partition {} --to latest`)",
                partition.partition
            ),
            Self::ProgressGrows { partition, next, bytes, bytes_max } => write!(
                f,
                "partition {partition}: progress uses {bytes} of {bytes_max} bytes, because \
                 many records have finished above unfinished offset {next}; the partition \
                 stalls at the limit; check that record or set `park_when_full`"
            ),
            Self::TenantIsolated { partition, tenant, offset, records } => write!(
                f,
                "partition {partition}: tenant \"{}\" is isolated at offset {offset}, because {records} or \
                 more of its records wait; its backlog stays in the log, and the other tenants continue",
                 wording::tenant(tenant)
            ),
            Self::TenantRejoined { partition, tenant } => write!(
                f,
                "partition {partition}: tenant \"{}\" has caught up and is no longer isolated", wording::tenant(tenant)
            ),
            Self::CircuitOpened { error, tenant: Some(tenant) } => write!(
                f,
                "circuit breaker of tenant \"{}\" opened: it runs only probes, and its failures spend no \
                 attempts, until its turns succeed again; last error: {error}", wording::tenant(tenant)
            ),
            Self::CircuitOpened { error, tenant: None } => write!(
                f,
                "circuit breaker opened: only probes run, and failures spend no attempts, until turns \
                 succeed again; last error: {error}"
            ),
            Self::Overloaded { turns } => write!(
                f,
                "turns time out, so the concurrency is lowered to {turns} or less, and rises as they succeed; if \
                 this recurs, add capacity, lower the concurrency or raise the timeout"
            ),
            Self::KeepsWaiting { tenant, for_how_long } => write!(
                f,
                "{} has been postponed or in an outage for {} minutes without a success; fix the dependency or \
                 raise its rate limit",
                tenant.as_ref().map_or_else(|| "the consumer".to_owned(), |it| format!("tenant \"{}\"", wording::tenant(it))),
                for_how_long.as_secs() / 60
            ),
            Self::TurnSlow { partition, offset, group, for_how_long } => write!(
                f,
                "partition {partition}: the turn of {} at offset {offset} has run for {for_how_long:.0?}, and the \
                 key's later records wait for it; look for the slow call in the handler",
                GroupName(group)
            ),
            Self::DrainSlow { partition, turns, for_how_long, remedy } => write!(
                f,
                "partition {partition}: its handoff has waited {for_how_long:.0?} for {turns}; its other keys wait \
                 too, and on Kafka so may all members; {remedy}"
            ),
            Self::DeliveryDropped { partition, offset, group } => write!(
                f,
                "partition {partition}: the delivery of {} at offset {offset} was dropped without a result, and is \
                 delivered again; use `Delivery::run`, or call `complete` on every path",
                GroupName(group)
            ),
            Self::ConsumerDropped { records } => write!(
                f,
                "consumer dropped without a shutdown; up to {records} delivered records are not committed, and will \
                 be redelivered; await `Deliveries::close` or `Handle::shutdown` first"
            ),
            Self::StreamNotPolled { for_how_long } => write!(
                f,
                "the stream was not polled for {for_how_long:.0?}, which delays commits and handoffs; handle \
                 deliveries with `Delivery::run`, or set `runtime`"
            ),
            Self::BulkFailed { error } => {
                write!(f, "a call for several keys failed, and is repeated whole or in smaller parts: {error}")
            }
            Self::BulkLimited { cause } => f.write_str(cause),
            Self::HandlerBlocks { for_how_long } => write!(
                f,
                "the handler blocks its thread for {for_how_long:.0?}, so turns on that thread run one at a time; \
                 use `run_blocking`, or an async client; a call in `spawn_blocking` is not cancelled with its turn, and \
                 can finish after the key's later records"
            ),
            Self::PartitionWaits { partition, offset, group, state } => write!(
                f,
                "partition {partition} is not read further, because its executor waits for {} at offset {offset} \
                 ({state}); resume the key, or fix its failure",
                GroupName(group)
            ),
            Self::EndWaits { group, tenant } => {
                match tenant {
                    Some(tenant) => write!(f, "tenant \"{}\"", wording::tenant(tenant))?,
                    None => write!(f, "{}", GroupName(group))?,
                }
                f.write_str(" is paused; if it has records, this run does not end until it is resumed")
            }
            Self::TurnStuck { partition, offset, group, for_how_long } => {
                write!(f, "partition {partition}: the turn at offset {offset}")?;
                if let Some(group) = group {
                    write!(f, " of key \"{}\"", wording::key(group))?;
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
            Some(group) => write!(f, "key \"{}\"", wording::key(group)),
            None => f.write_str("(no key)"),
        }
    }
}
