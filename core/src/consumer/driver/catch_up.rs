//! Reads the backlog of isolated groups, and warns before retention deletes it.

use std::collections::HashSet;
use std::time::Duration;

use futures::future::join;

use super::barrier::look_up;
use super::each_log::for_each_log;
use super::growth::look_up_moved;
use super::wait::{RETRY_AFTER, changed_before, sleep, until};
use crate::consumer::attempt::error_chain;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::log::{CleanupPolicy, Log, Position, Want};
use crate::membership::OutOfRange;
use crate::runtime::{later, yield_now};
use crate::signal::Seen;
use crate::types::{Budget, Claim, LogId, Offset, Timestamp};
use crate::{Error, ErrorKind};

/// The limit of one read over all partitions, which bounds the memory that it takes on top of the budget.
const READ_MAX: Budget = Budget::new(4096, 2 << 20);
/// A group that waits to share a read with another checks this often whether that one is stuck.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// Retention is checked eight times per retention period, within these bounds.
const CHECK_EVERY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// An upper estimate of the bytes that a log stores per record, in addition to its key, payload and headers.
const RECORD_OVERHEAD: u64 = 100;

type Read = (Claim, Offset, Budget);

pub(super) async fn run(engine: &Engine) {
    for_each_log(engine, |id, log| async move {
        join(read_loop(engine, id, &*log), retention_loop(engine, id, &*log)).await;
    })
    .await;
}

/// Runs one read at a time. Claims that get nothing from it are read alone in the next, because a log may serve the
/// same partition every time.
async fn read_loop(engine: &Engine, id: LogId, log: &dyn Log) {
    let (mut unserved, mut failing) = (HashSet::new(), false);
    loop {
        let mut reads = next_reads(engine, id).await;
        if reads.iter().any(|(claim, ..)| unserved.contains(claim)) {
            reads.retain(|(claim, ..)| unserved.contains(claim));
        }
        unserved = reads.iter().map(|(claim, ..)| *claim).collect();
        let result = match read(engine, log, &reads, &mut unserved).await {
            Err(error) if error.kind() == ErrorKind::Trimmed => {
                skip_trimmed(engine, log, &reads, error).await
            }
            result => result,
        };
        let Err(error) = result else {
            failing = false;
            continue;
        };
        if !error.is_transient() && !reads.iter().all(|(claim, ..)| engine.is_cancelled(*claim)) {
            return engine.fail(error);
        }
        if !std::mem::replace(&mut failing, true) {
            let (log, error) = (log.info().name.clone(), error_chain(&error));
            engine.warn(&Warning::CatchUpWaits { log, error });
        }
        unserved.clear();
        sleep(engine, RETRY_AFTER).await;
    }
}

async fn next_reads(engine: &Engine, id: LogId) -> Vec<Read> {
    let mut seen = Seen::default();
    loop {
        let now = engine.runtime.now();
        match engine.locked(|state| state.backlog_reads(id, now)) {
            None => engine.changed.changed(&mut seen).await,
            Some(reads) if reads.is_empty() => {
                changed_before(
                    engine,
                    &mut seen,
                    &mut *engine.runtime.timer(),
                    later(now, WAIT_MAX),
                )
                .await;
            }
            Some(reads) => return reads,
        }
    }
}

/// Removes the claims that advance from `unserved`, and fails if there are none.
async fn read(
    engine: &Engine,
    log: &dyn Log,
    reads: &[Read],
    unserved: &mut HashSet<Claim>,
) -> Result<(), Error> {
    let want =
        |&(claim, from, max): &Read| Want { partition: claim.partition.partition, from, max };
    let mut awaits_survey = false;
    for mut chunk in log.read(&reads.iter().map(want).collect::<Vec<_>>(), READ_MAX).await? {
        let is_answered = |(claim, from, _): &&Read| {
            claim.partition.partition == chunk.partition && *from < chunk.next
        };
        let Some(&(claim, from, _)) = reads.iter().find(is_answered) else { continue };
        if !engine.locked(|state| state.barriers().knows_from(claim, from)) {
            look_up(engine, claim, &chunk).await?;
            if let Some(next) = look_up_moved(engine, claim, &chunk) {
                chunk.records.retain(|stored| stored.offset < next);
                chunk.next = next;
                awaits_survey = true;
            }
        }
        unserved.remove(&claim);
        if chunk.next == from {
            continue;
        }
        engine.config.rekey(&mut chunk.records);
        let now = engine.runtime.now();
        engine.update(|state, effects| state.admit_backlog(claim, from, chunk, now, effects));
    }
    if unserved.len() == reads.len() {
        return Err(empty_read(engine));
    }
    if awaits_survey {
        sleep(engine, WAIT_MAX).await;
    }
    // A log that answers at once must not keep the driver's other loops from running.
    yield_now().await;
    Ok(())
}

pub(super) fn empty_read(engine: &Engine) -> Error {
    let error = engine.config.error(ErrorKind::Unavailable);
    error.with_hint("the log returned nothing for offsets that it has delivered before")
}

/// Applies `out_of_range` to the cursors that retention has passed.
async fn skip_trimmed(
    engine: &Engine,
    log: &dyn Log,
    reads: &[Read],
    error: Error,
) -> Result<(), Error> {
    let mut trimmed = false;
    for &(claim, from, _) in reads {
        let earliest = log.end(claim.partition.partition, Position::Earliest).await?;
        let Some(earliest) = earliest.filter(|earliest| from < *earliest) else { continue };
        trimmed = true;
        // Retention follows the commits, which pass records that were finished before the isolation.
        let finished_below = engine.locked(|state| state.assignment().snapshot_offset(claim));
        if finished_below.is_some_and(|next| earliest <= next) {
            engine.update(|state, _| state.pass_finished_backlog(claim, earliest));
            continue;
        }
        let to = match engine.options().out_of_range {
            // The new owner of the partition may have handled the records.
            _ if engine.is_cancelled(claim) => continue,
            OutOfRange::Earliest => earliest,
            OutOfRange::Latest => Offset::new(u64::MAX),
            OutOfRange::Fail => {
                let error = engine.config.error(ErrorKind::Trimmed).in_partition(claim.partition);
                return Err(error.at_offset(from).with_hint(
                    "retention deleted the backlog of an isolated key; set `out_of_range` to skip it",
                ));
            }
        };
        // Cursors below `from` move too.
        let committed = engine.locked(|state| state.assignment().last_commit(claim.partition));
        if engine.begin_out_of_range(claim, committed.map_or(from, |(next, _)| next)..to) {
            engine.update(|state, effects| state.skip_backlog(claim, (earliest, to), effects));
        }
    }
    if trimmed { Ok(()) } else { Err(error) }
}

/// Sets no timer while no group is isolated.
async fn retention_loop(engine: &Engine, id: LogId, log: &dyn Log) {
    let claims = || engine.locked(|state| state.isolating_claims(id));
    let isolation = || until(engine, || (!claims().is_empty()).then_some(()));
    // A log that cannot determine its policy may log a warning, which matters only from here on.
    isolation().await;
    let policy = log.cleanup_policy();
    if policy.keeps_unfinished || (policy.retain_for.is_none() && policy.retain_bytes.is_none()) {
        return;
    }
    let interval =
        (policy.retain_for.unwrap_or(Duration::MAX) / 8).clamp(CHECK_EVERY.0, CHECK_EVERY.1);
    let mut reported = HashSet::new();
    loop {
        isolation().await;
        // After a claim, the groups are known only once they have been read.
        sleep(engine, CHECK_EVERY.0).await;
        let before = std::mem::take(&mut reported);
        for claim in claims() {
            let Some((scope, group)) = engine.locked(|state| state.oldest_isolated(claim)) else {
                continue;
            };
            // Reads and commits report an unavailable log.
            let near = last_quarter_end(engine, log, claim, policy).await.ok();
            if near.map_or_else(|| before.contains(&claim), |near| group.head < near) {
                reported.insert(claim);
                if !before.contains(&claim) {
                    let (partition, offset) = (claim.partition, group.head);
                    engine.warn(&Warning::RetentionNear { partition, group: scope.key, offset });
                }
            }
        }
        sleep(engine, interval.saturating_sub(CHECK_EVERY.0)).await;
    }
}

/// The offset below which records have used up three quarters of their retention. A size limit is assumed to be
/// reached once records have been deleted, unless the log seems to hold less than half of it.
pub(super) async fn last_quarter_end(
    engine: &Engine,
    log: &dyn Log,
    claim: Claim,
    policy: CleanupPolicy,
) -> Result<Offset, Error> {
    let offset_at = async |at| {
        Ok::<_, Error>(log.end(claim.partition.partition, at).await?.unwrap_or_default())
    };
    let mut near = Offset::ZERO;
    if let Some(time) =
        policy.retain_for.and_then(|it| engine.runtime.wall().checked_sub(it / 4 * 3))
    {
        near = offset_at(Position::Time(Timestamp::from(time))).await?;
    }
    if let Some(limit) = policy.retain_bytes
        && let earliest @ 1.. = offset_at(Position::Earliest).await?.get()
    {
        let retained = offset_at(Position::End).await?.get().saturating_sub(earliest);
        let records = match policy.limits_each_partition {
            true => retained,
            false => count_offsets(log).await?,
        };
        let size = engine.locked(|state| state.average_record_bytes(claim));
        if size.is_none_or(|size| records.saturating_mul(size + RECORD_OVERHEAD) >= limit / 2) {
            near = near.max(Offset::new(earliest + retained / 4));
        }
    }
    Ok(near)
}

async fn count_offsets(log: &dyn Log) -> Result<u64, Error> {
    let (starts, ends) = (log.ends(Position::Earliest).await?, log.ends(Position::End).await?);
    let counts = starts.iter().zip(ends).map(|(start, end)| end.get().saturating_sub(start.get()));
    Ok(counts.fold(0, u64::saturating_add))
}
