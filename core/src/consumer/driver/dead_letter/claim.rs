//! The dead-letter side of a claim: fences earlier owners, loads held groups, and handles resets and losses.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::FutureExt;

use super::report::report_loss;
use crate::consumer::config::Config;
use crate::consumer::driver::wait::retry;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::dead_letter::{
    ControlRecord, Group, Letter, LoadRequest, LoadedIndex, Loader, Reconciler, Renames,
    Resolution, Retired, Uncovered, append_one, end_of, finished_records, read_next, resolve,
    restore_skipped, retention_store, retire, retry_if_trimmed, unfinished_letters,
    with_tenant_function,
};
use crate::log::{Batch, CleanupPolicy, Position};
use crate::membership::OutOfRange;
use crate::store::Key;
use crate::types::{
    Checkpoint, Claim, Epoch, LogName, Marks, Offset, PartitionId, Progress, Record, Replay,
};
use crate::{Error, ErrorKind};

/// What a claim found in the dead-letter logs.
pub(crate) enum Indexes {
    Loaded(Vec<LoadedIndex>),
    /// Another owner has used this epoch, which is that of the claim or higher: claim above it.
    Conflict(Epoch),
}

/// Refuses a compacted dead-letter log and warns about one whose retention may remove unfinished letters.
pub(crate) fn check_cleanup(engine: &Engine) -> Result<(), Error> {
    for log in &engine.config.dead_letter_logs {
        let CleanupPolicy { retain_for, retain_bytes, compacts, .. } = log.cleanup_policy();
        let (is_protected, log) = (retention_store(&**log).is_some(), log.info().name.clone());
        if compacts {
            return Err(engine.config.error(ErrorKind::Config).with_hint(format!(
                "dead-letter log \"{log}\" uses compaction, which keeps only the last record of each key; \
                 use a topic with cleanup.policy=delete"
            )));
        }
        if !is_protected && (retain_for.is_some() || retain_bytes.is_some()) {
            engine.warn(&Warning::DeadLetterRetention { log, retain_for, retain_bytes });
        }
    }
    Ok(())
}

/// Fails if groups are held in a dead-letter log that this consumer does not have.
pub(crate) fn check_held_logs(config: &Config, progress: &Progress) -> Result<(), Error> {
    if config.options.abandons_letters {
        return Ok(());
    }
    let logs = config.dead_letter_logs.iter();
    let uuids = logs.flat_map(|log| log.former_uuid().into_iter().chain([log.info().uuid]));
    let used: Vec<_> = uuids.map(LogName::from).collect();
    match Marks::from_bytes(&progress.marks)?.letters.into_iter().find(|name| !used.contains(name)) {
        None => Ok(()),
        Some(name) => Err(config.error(ErrorKind::Config).with_hint(format!(
            "keys are held in dead-letter log {name}, which no configured policy uses; continuing would \
             reorder their records; configure that log, or call `abandon_letters()` if it is gone"
        ))),
    }
}

/// Reads the indexes of a claim before its first turn. Transient errors are retried while the claim is wanted.
pub(crate) async fn load_indexes(
    engine: &Engine,
    claim: Claim,
    key: &Arc<Key>,
    progress: &Progress,
) -> Result<Indexes, Error> {
    let mut indexes = Vec::new();
    for loader in &engine.loaders {
        let loaded = load_index(engine, loader, claim, key, progress).await;
        let loaded = loaded.map_err(|error| engine.config.in_partition(error, claim.partition))?;
        if let Some(epoch) = loaded.conflict {
            return Ok(Indexes::Conflict(epoch));
        }
        indexes.push(loaded);
    }
    Ok(Indexes::Loaded(indexes))
}

/// The control record of a claim.
pub(super) fn claim_record(
    engine: &Engine,
    Claim { partition, epoch }: Claim,
    key: &Key,
) -> Record {
    let claimed =
        Renames::announce(ControlRecord::Claimed { epoch }.write(key), &*engine.log(partition));
    with_tenant_function(claimed, engine.options().tenant.as_ref())
}

async fn load_index(
    engine: &Engine,
    loader: &Loader,
    Claim { partition, epoch }: Claim,
    key: &Arc<Key>,
    progress: &Progress,
) -> Result<LoadedIndex, Error> {
    let (log, source) = (loader.log(), &*engine.log(partition));
    let info = log.info();
    let progress = &progress.with_renamed_log(log.former_uuid(), info.uuid);
    let wanted = || engine.locked(|state| state.assignment().wants(partition));
    let refused = |error| Warning::LettersRefused { log: info.name.clone(), error };
    let waits = |error| Warning::ClaimWaits { partition, error };

    let reconciler = Reconciler::new(progress, info.uuid.into())?;
    let reconciler = reconciler.with_tenants(engine.options().tenant.as_ref());
    // `locate` also refreshes a partition count that is out of date.
    let readable = log.readable_partitions().get();
    let target = match reconciler.partition().filter(|target| target.get() < readable) {
        Some(target) => target,
        None => retry(engine, wanted, refused, || loader.locate(key).boxed()).await?,
    };
    let append = |record: Record| {
        retry(engine, wanted, refused, move || append_one(log, target, record.clone()).boxed())
    };
    let write = |control: &ControlRecord| append(control.write(key));
    // Voids what older epochs write from here on. Readers ignore it if a higher epoch came first.
    let claimed = append(claim_record(engine, Claim { partition, epoch }, key)).await?;
    let config = Arc::clone(&engine.config);
    let mut request = LoadRequest {
        key: Arc::clone(key),
        epoch,
        partition: target,
        claimed,
        reconciler,
        control_records: Vec::new(),
        is_foreign: Arc::new(move |letter| is_foreign(&config, letter)),
        has_extractor: engine.options().extractor.is_some(),
        summarizes: true,
        releases: false,
    };
    let (committed, mut replay, mut has_inherited) =
        (replay_of(progress, info.uuid.into())?, None, false);
    loop {
        let mut loaded = retry(engine, wanted, refused, || loader.load(&request).boxed()).await?;
        if loaded.conflict.is_some() {
            return Ok(loaded);
        }
        let compare = || resolve(source, key.partition, &loaded.uncovered).boxed();
        let Resolution { absorbed, retired, displaced, still_held, not_replayed } =
            retry(engine, wanted, waits, compare).await?;
        let check = || check_replay(engine, partition, progress, &loaded, &still_held).boxed();
        retry(engine, wanted, waits, check).await?;
        if retired.is_empty() && displaced.is_empty() && !loaded.foreign.is_empty() {
            report_foreign(engine, &info.name, loaded.foreign.len())?;
            for control in finished_records(&loaded.foreign, epoch) {
                write(&control).await?;
                request.control_records.push(control);
            }
            continue;
        }
        if retired.is_empty() && displaced.is_empty() {
            report_loss(engine, log, partition, loaded.loss)?;
            let lists = committed.as_ref().map(|(it, _)| it.claimed).or(loaded.uncommitted_replay);
            if let Some(lists) = lists
                && !std::mem::replace(&mut has_inherited, true)
            {
                let read = || unfinished_letters(log, &request, lists, committed.as_ref()).boxed();
                let mut letters = retry(engine, wanted, refused, read).await?;
                Retired::remove_replayed(&mut letters, &absorbed);
                let mut next = progress.next;
                if engine.options().out_of_range != OutOfRange::Fail {
                    let earliest = || end_of(source, key.partition, Position::Earliest).boxed();
                    next = next.max(retry(engine, wanted, waits, earliest).await?);
                }
                let (skipped, to_come) =
                    letters.split_at(letters.partition_point(|it| it.source < next));
                let restore = || restore_skipped(log, &request, &loaded.index, skipped).boxed();
                let count = retry(engine, wanted, refused, restore).await?;
                if count > 0 {
                    let log = info.name.clone();
                    engine.warn(&Warning::DeadLettersRestored { partition, log, records: count });
                    // A claim loads only the letters before it.
                    return Ok(LoadedIndex { conflict: Some(epoch), ..loaded });
                }
                let (continued, records) = retire(to_come, claimed);
                replay = replay.into_iter().chain(continued).reduce(Replay::and);
                for control in records {
                    write(&control).await?;
                }
            }
            loaded.index.replay = replay;
            if loaded.index.is_busy() {
                let crashes = loaded.index.crashes();
                let is_crash_loop = crashes >= engine.options().retry.crashes_max().max(2);
                let failed = if is_crash_loop { loaded.index.give_up(epoch) } else { Vec::new() };
                if !failed.is_empty() {
                    for (offset, group, control) in failed {
                        write(&control).await?;
                        request.control_records.push(control);
                        engine.warn(&crash_loop(partition, offset, group, crashes));
                    }
                    continue;
                }
                write(&ControlRecord::Resumed).await?;
            }
            if loaded.long_scan && loaded.summary.is_empty() {
                // The next claim must absorb the same letters if this one commits nothing.
                let needed = absorbed.first().map_or(claimed, |letter| letter.at);
                loaded.summary.push(loaded.index.snapshot(needed).write(key));
            }
            for record in std::mem::take(&mut loaded.summary) {
                // Only shortens the next claim's scan, so its outcome does not matter.
                drop(log.append(Batch::one(target, record)));
            }
            let complete = || with_predecessors(engine, partition, progress, &absorbed).boxed();
            let mut uncovered = retry(engine, wanted, waits, complete).await?;
            uncovered.extend(not_replayed.into_iter().filter(|it| !is_leaving(&loaded, it)));
            uncovered.sort_by_key(|record| record.stored.offset);
            return Ok(LoadedIndex { uncovered, ..loaded });
        }
        report_displaced(engine, &info.name, displaced.len())?;
        let again: Vec<_> = retired.iter().filter(|letter| !letter.is_skipped).collect();
        let is_kept = |it: &&Uncovered| !loaded.index.is_dropped(it.at, &it.stored.key().cloned());
        // A discarded letter must not come back.
        let kept: Vec<_> = again.iter().copied().filter(is_kept).map(Retired::from).collect();
        let (replayed, records) = retire(&kept, claimed);
        replay = replay.into_iter().chain(replayed).reduce(Replay::and);
        for control in records {
            write(&control).await?;
        }
        // A group continues after a skipped record, also if a crash has left its successors parked.
        let is_followed = |head: &Uncovered| {
            absorbed.iter().any(|it| it.waits && it.stored.key() == head.stored.key())
        };
        let heads = retired.iter().filter(|it| it.is_skipped && it.kind.holds() && is_followed(it));
        let mut controls: Vec<_> = heads
            .filter_map(|it| loaded.index.redrive_after(it.at, &it.stored.key().cloned()))
            .collect();
        let letters = retired.iter().chain(&displaced).map(|letter| letter.at);
        controls.extend(finished_records(&letters.collect::<Vec<_>>(), epoch));
        for control in controls {
            write(&control).await?;
            request.control_records.push(control);
        }
        if let Some(first) = again.iter().map(|letter| letter.stored.offset).min() {
            let (log, next, records) = (info.name.clone(), progress.next, again.len() as u64);
            engine.warn(&Warning::DeadLettersRetired { partition, log, next, first, records });
        }
    }
}

/// Adds the uncovered records that precede the `absorbed` parked and cascaded ones in their groups. They were finished
/// before those were written, and repeating them after a redrive would reorder the group.
async fn with_predecessors(
    engine: &Engine,
    partition: PartitionId,
    progress: &Progress,
    absorbed: &[Uncovered],
) -> Result<Vec<Uncovered>, Error> {
    let mut all = absorbed.to_vec();
    let held = absorbed.iter().filter(|letter| letter.kind.holds() && !letter.is_foreign);
    // The last letter of a group has its highest source offset.
    let last: HashMap<_, _> = held.map(|letter| (letter.stored.key().cloned(), letter)).collect();
    let Some(to) = last.values().map(|letter| letter.stored.offset).max() else { return Ok(all) };
    let known: HashSet<_> = absorbed.iter().map(|letter| letter.stored.offset).collect();
    // The cursor of an isolated group passes its predecessors anyway.
    let isolated = progress.isolated_under(engine.options().tenant.as_ref());
    let shared =
        isolated.iter().flat_map(|it| last.keys().flat_map(|key| it.shared_by(key.as_ref())));
    let from = shared.map(|it| it.next).min().unwrap_or(progress.next);
    let (source, number) = (&*engine.log(partition), partition.partition);
    let from = from.max(end_of(source, number, Position::Earliest).await?);
    let mut spans = [(number, from..to)].into();
    while let Some(chunks) = read_next(source, &mut spans).await.map_err(retry_if_trimmed)? {
        for mut chunk in chunks {
            engine.config.rekey(&mut chunk.records);
            for stored in &chunk.records {
                if let Some(&letter) = last.get(&stored.key().cloned())
                    && stored.offset < letter.stored.offset
                    && !known.contains(&stored.offset)
                    && !progress.covers(stored.offset)
                    && !isolated.as_ref().is_some_and(|it| it.covers(stored.offset, stored.key()))
                {
                    let mut predecessor = letter.clone();
                    (predecessor.stored.offset, predecessor.waits) = (stored.offset, false);
                    all.push(predecessor);
                }
            }
        }
    }
    Ok(all)
}

/// Fails if a reset replays records that precede a group's `held` letters, which it cannot retire. Those records could
/// neither run while the group is held, nor be parked in front of the letters.
async fn check_replay(
    engine: &Engine,
    partition: PartitionId,
    progress: &Progress,
    loaded: &LoadedIndex,
    held: &[Uncovered],
) -> Result<(), Error> {
    let stays = |letter: &&Uncovered| {
        loaded.index.holds(&letter.stored.key().cloned()).is_some() && !is_leaving(loaded, letter)
    };
    let held: Vec<_> = held.iter().filter(stays).cloned().collect();
    let all = with_predecessors(engine, partition, progress, &held).await?;
    let Some(last) = all.iter().filter(|it| !it.waits).max_by_key(|it| it.stored.offset) else {
        return Ok(());
    };
    let offset = last.stored.offset;
    let key = last.stored.key().map_or_else(|| "no key".to_owned(), |key| format!("key \"{key}\""));
    let error = engine.config.error(ErrorKind::Trimmed).in_partition(partition).at_offset(offset);
    Err(error.with_hint(format!(
        "cannot replay this record in order: a later record with {key} is parked, and retention has deleted \
         the source of that one; seek to offset {} or later and redrive the key first, or discard its parked records",
        offset.after()
    )))
}

/// Whether a command is about to drop the letter. A replay then delivers its source like any other record.
fn is_leaving(LoadedIndex { index, .. }: &LoadedIndex, letter: &Uncovered) -> bool {
    let group = letter.stored.key().cloned();
    index.is_redriving(&group) && index.is_dropped(letter.at, &group)
}

/// The replay that the previous claim has left unfinished, and the progress that it had made.
fn replay_of(progress: &Progress, log: LogName) -> Result<Option<(Replay, Progress)>, Error> {
    let mut checkpoints = Marks::from_bytes(&progress.marks)?.checkpoints.into_iter().flatten();
    Ok(checkpoints.find(|it| it.log == log).and_then(|Checkpoint { epoch, replay, .. }| {
        // A seek sets that epoch. The records that it passes have not run.
        let is_moved = epoch == Epoch::LAST;
        let finished = if is_moved { progress.left_by_seek() } else { Some(progress.clone()) };
        Some((replay?, finished.unwrap_or_default()))
    }))
}

fn crash_loop(partition: PartitionId, offset: Offset, group: Group, crashes: u32) -> Warning {
    let error = format!(
        "the process ended {crashes} times while the redrives of this partition made no progress; redrive one \
         group at a time to find the record, then skip or supersede it"
    );
    Warning::Failed { partition, offset, group, becomes: "waits on in its log", error }
}

/// Whether a dead letter was written under another key extractor. The key reveals one that kept its name.
fn is_foreign(config: &Config, letter: &Letter) -> bool {
    letter.ordering_key.as_deref() != config.extractor_name()
        || letter.ordering_key.is_some()
            && config.rekeyed(&letter.original()).key() != letter.stored.key()
}

/// Groups that are held under other keys would not hold the newer records of their entities.
fn report_foreign(engine: &Engine, log: &str, count: usize) -> Result<(), Error> {
    let cause = format!(
        "{count} parked or cascaded records in log \"{log}\" were grouped by another `ordering_key` than this \
         consumer's ({})",
        engine.config.extractor_name().unwrap_or("the record key")
    );
    if !engine.options().abandons_letters {
        return Err(engine.config.error(ErrorKind::Config).with_hint(format!(
            "{cause}; continuing would reorder them; redrive or discard them with the previous setting \
             running, or run once with `abandon_letters()` to discard them"
        )));
    }
    tracing::warn!(subscription = &*engine.config.subscription, "{cause}; discarding them");
    Ok(())
}

/// New records at the offsets of unfinished dead letters would be taken for duplicates of them.
fn report_displaced(engine: &Engine, log: &str, count: usize) -> Result<(), Error> {
    if count == 0 {
        return Ok(());
    }
    let cause = format!(
        "the source log was restored or truncated, and reuses the offsets of {count} dead letters in log \"{log}\""
    );
    if !engine.options().abandons_letters {
        return Err(engine.config.error(ErrorKind::Mismatch).with_hint(format!(
            "{cause}; save them with `Letters::show_all`, then run once with `abandon_letters()` to discard them"
        )));
    }
    tracing::warn!(subscription = &*engine.config.subscription, "{cause}; discarding them");
    Ok(())
}
