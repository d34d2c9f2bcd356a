//! Claims assigned partitions: raises the epoch in the store, the fences and the dead-letter logs.

mod cursors;
mod overflowed;
mod rewind;

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use self::rewind::Cause;
use super::controls::refresh_for_claim;
use super::dead_letter::{Indexes, check_held_logs, load_indexes};
use super::expiry;
use super::growth::KnownPartitions;
use super::handovers::before_claim;
use super::restore;
use super::wait::{retry, run_jobs, sleep};
use crate::consumer::config::Start;
use crate::consumer::engine::Engine;
use crate::consumer::observe::{asking, observe};
use crate::consumer::report::Warning;
use crate::consumer::state::{Accepted, ClaimFuture};
use crate::dead_letter::LoadedIndex;
use crate::log::Position;
use crate::offsets::has_moved;
use crate::resize::Growth;
use crate::store::Key;
use crate::types::{Claim, Epoch, Marks, Offset, PartitionId, Progress};
use crate::{Error, ErrorKind};

/// Claims that complete within this time of the first start together, and share the budget from the
/// beginning. A slower claim does not delay the others further.
pub(super) const BATCH_WITHIN: Duration = Duration::from_secs(1);

pub(super) async fn claim_loop(engine: &Arc<Engine>, known: &Arc<KnownPartitions>) {
    let (name, logs) = (&engine.config.subscription, &engine.options().guest_of);
    let _guests: Vec<_> = logs.iter().map(|announce| announce(name)).collect();
    rewind::warn_of_cleanup(engine);
    run_jobs(engine, |jobs, _| {
        let start =
            |partition| claim(Arc::clone(engine), Arc::clone(known), partition).boxed().shared();
        let started = engine.locked(|state| state.assignment().start_claims(start));
        if !started.is_empty() {
            jobs.push(finish_in_batches(engine, started));
        }
    })
    .await;
}

pub(super) async fn finish_in_batches(engine: &Engine, started: Vec<(PartitionId, ClaimFuture)>) {
    let (partitions, mut claims): (Vec<_>, FuturesUnordered<_>) = started.into_iter().unzip();
    while claims.next().await.is_some() {
        let others = claims.by_ref().for_each(|_| ready(()));
        select(pin!(others), pin!(sleep(engine, BATCH_WITHIN))).await;
        engine.finish_claims(&partitions);
    }
}

/// Claims a partition with an epoch above every one that the store, a fence or a dead-letter log has seen.
pub(super) async fn claim(
    engine: Arc<Engine>,
    known: Arc<KnownPartitions>,
    partition: PartitionId,
) -> Result<Accepted, Error> {
    let (config, log) = (&engine.config, &*engine.log(partition));
    let subscription = Arc::clone(&config.subscription);
    let key = Arc::new(Key { subscription, log: log.info().uuid, partition: partition.partition });
    let error = |kind| config.error(kind).in_partition(partition);
    let waits = |error| Warning::ClaimWaits { partition, error };
    let wanted = || engine.locked(|state| state.assignment().wants(partition));
    let offset_at =
        |position| retry(&engine, wanted, waits, move || log.end(partition.partition, position));
    let (mut floor, mut earliest, mut start) = (Epoch::FIRST, None, None);
    let mut is_outdated = false;
    let number = known.origins.begin();
    config.renames.note_source(log);
    refresh_for_claim(&engine).await;
    check_removed_store(&engine, partition, &key, wanted).await?;
    loop {
        if !wanted() {
            // Raising the epoch now would fence the new owner.
            return Err(error(ErrorKind::Fenced));
        }
        let asked = asking(config);
        let claimed = retry(&engine, wanted, waits, || engine.store.claim(&key, floor, start));
        let Some((epoch, mut progress)) = claimed.await? else {
            if start.is_some() {
                let hint = "`OffsetStore::claim` returned no progress although it was given a start offset";
                return Err(error(ErrorKind::Unsupported).with_hint(hint));
            }
            check_replaced_store(&engine, partition, &key, wanted).await?;
            start = expiry::offset_for_claim(&engine, partition, &key, wanted).await?;
            if start.is_some() {
                continue;
            }
            earliest = offset_at(Position::Earliest).await?;
            let chosen = engine.locked(|state| state.assignment().start_of(partition));
            let from = chosen.or(earliest).ok_or_else(|| error(ErrorKind::NotFound))?;
            // Where the log coordinates its growth, such a partition was added, and has only new records.
            if chosen.is_none()
                && config.options.start != Start::Earliest
                && log.growth() != Growth::Coordinated
                && let Some(to) = offset_at(Position::End).await?.filter(|end| from < *end)
            {
                engine.warn(&Warning::StartIgnored { partition, from, to });
            }
            start = Some(from);
            continue;
        };
        let claim = Claim { partition, epoch };
        if start.take().is_some() {
            observe(config, claim, |events| events.moved(progress.next));
            known.claimed(&engine, partition);
            if let Some(earliest) = earliest {
                report_start(&engine, partition, earliest, progress.next);
            }
        }
        before_claim(&engine, partition, &progress.handovers(), wanted).await?;
        check_held_logs(config, &progress).map_err(|error| error.in_partition(partition))?;
        // `until_end` would read nothing here, and so miss that the log is too short. Other members may have
        // committed beyond the end that this one saw at its start, so the log is asked again.
        let stops_at = engine.locked(|state| state.assignment().end_of(partition));
        // A seek may have passed an open transaction, and so the readable end.
        let view = log.uncommitted();
        let appended = || view.as_deref().unwrap_or(log).end(partition.partition, Position::End);
        if stops_at.is_some_and(|end| end < progress.next)
            && let Some(end) = retry(&engine, wanted, waits, appended).await?
            && end < progress.next
        {
            return Err(error(ErrorKind::NotYetWritten).at_offset(progress.next).with_hint(format!(
                "the log ends at {end}, below the committed offset; if it was recreated, reset the \
                 subscription with `procession seek --to earliest`, or in Rust `OffsetStore::forget`"
            )));
        }
        let had_cursors = progress.isolated().is_some();
        let had_pointer =
            config.options.progress_overflow.is_some() && progress.overflow().is_some();
        let mut may_be_outdated = !is_outdated && had_pointer;
        progress = overflowed::restore(&engine, partition, progress, is_outdated, wanted).await?;
        if let Some(plain) = progress.with_real_epochs() {
            may_be_outdated |= !is_outdated && plain.isolated().is_some();
            progress = plain;
        }
        if is_outdated && progress.isolated().is_some() {
            progress =
                rewind::discard(&engine, partition, &progress, Cause::Outdated, wanted).await?;
        }
        let mut keys;
        (progress, keys) = cursors::check(&engine, partition, &progress, wanted).await?;
        let mut highest = epoch;
        for fence in &config.options.fences {
            highest =
                highest.max(retry(&engine, wanted, waits, || fence.raise(&key, epoch)).await?);
        }
        let mut conflict = (highest > epoch).then_some(highest);
        if conflict.is_none() && !engine.loaders.is_empty() {
            let voids_cursors = |it: &LoadedIndex| {
                let has_retired = it.uncommitted_replay.is_some() && progress.isolated().is_some();
                it.is_ahead && (may_be_outdated || has_retired)
            };
            match load_indexes(&engine, claim, &key, &progress).await? {
                // A member that could not use the cursors may have retired letters of the records that they cover.
                Indexes::Loaded(indexes) if indexes.iter().any(voids_cursors) => {
                    (is_outdated, conflict) = (true, Some(epoch));
                }
                Indexes::Loaded(indexes) => {
                    let has_foreign =
                        indexes.iter().any(|it| it.uncovered.iter().any(|it| it.is_foreign));
                    // Such a letter does not imply that the earlier records of a present group are finished.
                    if has_foreign && progress.isolated().is_some() {
                        let cause = Cause::ForeignLetters;
                        progress =
                            rewind::discard(&engine, partition, &progress, cause, wanted).await?;
                    }
                    let diverted = indexes.iter().flat_map(|index| &index.uncovered);
                    let records = diverted.map(|it| (it.stored.offset, it.stored.key()));
                    progress = progress.and_records(records, config.options.tenant.as_ref());
                    if let Some(known) = keys.as_ref().filter(|it| it.end() < progress.end()) {
                        let extended =
                            cursors::extend(&engine, partition, (&progress, known), wanted);
                        keys = Some(extended.await?);
                    }
                    engine.locked(|state| state.dead_letters().set_loaded(claim, indexes));
                }
                Indexes::Conflict(epoch) => conflict = Some(epoch),
            }
        }
        let Some(used) = conflict else {
            known.refresh_outputs(&engine, partition).await?;
            expiry::claimed(&engine, claim, &key, wanted).await?;
            let crashed = config.options.guards()
                && Marks::from_bytes(&progress.marks).is_ok_and(|marks| marks.open);
            let end = if crashed { offset_at(Position::End).await? } else { None };
            let is_rewound = had_cursors && progress.left_by_seek().is_some();
            let progress = progress.with_marks(|marks| {
                // Their dead letters are retired, and nothing before them is unfinished.
                marks.skipped.retain(|offset| *offset >= progress.next);
                marks.is_copied = false;
                marks.left_by_seek = None;
                marks.committer = None;
            });
            if is_rewound {
                rewind::commit(&engine, claim, &key, &progress, wanted).await?;
            }
            let growth =
                known.origins.mark_of(&engine, (partition, number), &progress, wanted).await?;
            restore::before_first_turn(&engine, claim).await;
            return Ok(Accepted { claim, key, progress, end, keys, asked, had_pointer, growth });
        };
        let hint = "a fence has recorded the highest possible epoch; use a new subscription name";
        floor = used.next().ok_or_else(|| config.error(ErrorKind::Exhausted).with_hint(hint))?;
    }
}

/// Fails if the consumer uses the log's own store, whose progress is out of date because a custom store has had it since.
async fn check_removed_store(
    engine: &Engine,
    partition: PartitionId,
    key: &Key,
    wanted: impl Fn() -> bool + Sync,
) -> Result<(), Error> {
    // The progress of further logs is in the first one's store, so their notes are valid.
    let is_own = engine.options().has_own_store && partition.log.get() == 0;
    let Some(own) = engine.log(partition).own_store().filter(|_| is_own) else { return Ok(()) };
    let waits = |error| Warning::ClaimWaits { partition, error };
    if !retry(engine, wanted, waits, || has_moved(&*own, key).boxed()).await? {
        return Ok(());
    }
    Err(engine.config.error(ErrorKind::Mismatch).in_partition(partition).with_hint(
        "it last ran with a custom store, so finished records would run again; set that `store`, or stop all members, \
         delete any older progress in the log with `procession remove-subscription`, and choose once: to continue, \
         call `SubscriptionOffsets::new(name, log, store).copy_to(log.store())`; to start again or elsewhere, execute \
         `SubscriptionOffsets::new(name, log, log.store()).seek(position)`",
    ))
}

/// The store has no progress for the partition. Fails if the log's own store has some. That is not adopted, because it
/// is long out of date if the custom store was wiped.
async fn check_replaced_store(
    engine: &Engine,
    partition: PartitionId,
    key: &Key,
    wanted: impl Fn() -> bool + Sync,
) -> Result<(), Error> {
    let own = || engine.log(partition).own_store().filter(|_| engine.store.is_durable());
    let Some(replaced) = engine.options().replaced_store.clone().or_else(own) else {
        return Ok(());
    };
    let waits = |error| Warning::ClaimWaits { partition, error };
    let left = match retry(engine, wanted, waits, || replaced.read(key)).await {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        result => result?,
    };
    let starts_elsewhere =
        |left: &Progress| left.end() > Offset::ZERO || engine.options().start != Start::Earliest;
    let Some(left) = left.filter(starts_elsewhere) else { return Ok(()) };
    // The store may wrap the replaced one, and another member may have claimed the partition meanwhile.
    if engine.store.read(key).await.is_ok_and(|progress| progress.is_some()) {
        return Ok(());
    }
    let error = engine.config.error(ErrorKind::Mismatch).in_partition(partition);
    Err(error.at_offset(left.next).with_hint(
        "the custom store has no progress, but the log's own store is at this offset; stop all members, and choose \
         once: to continue there, call `log.offsets(name).copy_to(store)`; to start again or elsewhere, as after the \
         custom store was wiped, execute `SubscriptionOffsets::new(name, log, store).seek(position)`",
    ))
}

/// A partition without a committed offset starts at `start`.
fn report_start(engine: &Engine, partition: PartitionId, earliest: Offset, start: Offset) {
    match earliest < start {
        true => engine.warn(&Warning::BacklogSkipped { partition, from: earliest, to: start }),
        false => tracing::info!(
            subscription = &*engine.config.subscription,
            log = engine.config.log_name(partition),
            "partition {}: no committed offset; starting at offset {start}, the earliest",
            engine.config.describe(partition)
        ),
    }
}
