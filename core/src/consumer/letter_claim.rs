//! The dead-letter side of a claim: fences earlier owners, loads held groups, and handles resets and losses.

use std::sync::Arc;

use futures::FutureExt;

use super::control::answer;
use super::engine::Engine;
use crate::consumer::report::Warning;
use crate::dead_letter::{
    ControlRecord, LoadRequest, LoadedIndex, Loader, Loss, Reconciler, Resolution, append_one,
    finished_records, resolve,
};
use crate::log::{Batch, CleanupPolicy, Log};
use crate::store::Key;
use crate::types::{Claim, Epoch, PartitionId, Progress};
use crate::{Error, ErrorKind};

/// What a claim found in the dead-letter logs.
pub(super) enum Lanes {
    Opened(Vec<LoadedIndex>),
    /// Another owner has used this epoch, which is that of the claim or higher: claim above it.
    Above(Epoch),
}

/// Refuses a compacted dead-letter log and warns about one with limited retention.
pub(super) fn check_cleanup(engine: &Engine) -> Result<(), Error> {
    for log in &engine.letters {
        let CleanupPolicy { retain_for, retain_bytes, compacts } = log.cleanup_policy();
        let log = log.info().name.clone();
        if compacts {
            return Err(engine.error(ErrorKind::Config).with_hint(format!(
                "dead-letter log \"{log}\" uses compaction, which keeps only the last record of each key; \
                 use a topic with cleanup.policy=delete"
            )));
        }
        if retain_for.is_some() || retain_bytes.is_some() {
            engine.warn(&Warning::DeadLetterRetention { log, retain_for, retain_bytes });
        }
    }
    Ok(())
}

/// Reads the lanes of a claim before its first turn. Transient errors are retried while the claim is wanted.
pub(super) async fn open_lanes(
    engine: &Engine,
    claim: Claim,
    key: &Arc<Key>,
    progress: &Progress,
) -> Result<Lanes, Error> {
    let mut lanes = Vec::new();
    for loader in &engine.loaders {
        let found = open_lane(engine, loader, claim, key, progress).await;
        let found = found.map_err(|error| engine.in_partition(error, claim.partition))?;
        if let Some(epoch) = found.conflict {
            return Ok(Lanes::Above(epoch));
        }
        lanes.push(found);
    }
    Ok(Lanes::Opened(lanes))
}

async fn open_lane(
    engine: &Engine,
    loader: &Loader,
    Claim { partition, epoch }: Claim,
    key: &Arc<Key>,
    progress: &Progress,
) -> Result<LoadedIndex, Error> {
    let (log, source) = (loader.log(), &*engine.logs[partition.log.get() as usize]);
    let info = log.info();
    let wanted = || engine.wants(partition);
    let refused = |error| Warning::LettersRefused { log: info.name.clone(), error };
    let waits = |error| Warning::ClaimWaits { partition, error };

    let reconciler = Reconciler::new(progress, info.uuid.into())?;
    // `locate` also refreshes a partition count that is out of date.
    let home = match reconciler.partition().filter(|home| home.get() < info.partitions.get()) {
        Some(home) => home,
        None => answer(engine, wanted, refused, || loader.locate(key).boxed()).await?,
    };
    let write = |note: &ControlRecord| {
        let record = note.write(key);
        answer(engine, wanted, refused, move || append_one(log, home, record.clone()).boxed())
    };
    // Voids what older epochs write from here on. Readers ignore it if a higher epoch came first.
    let claimed = write(&ControlRecord::Claimed { epoch }).await?;
    let mut request = LoadRequest {
        key: Arc::clone(key),
        epoch,
        partition: home,
        claimed,
        reconciler,
        control_records: Vec::new(),
    };
    loop {
        let found = answer(engine, wanted, refused, || loader.load(&request).boxed()).await?;
        if found.conflict.is_some() {
            return Ok(found);
        }
        let compare = || resolve(source, key.partition, &found.uncovered).boxed();
        let Resolution { absorbed, retired, displaced } =
            answer(engine, wanted, waits, compare).await?;
        if retired.is_empty() && displaced.is_empty() {
            report_loss(engine, log, partition, found.loss)?;
            if found.long_scan {
                // Only shortens the next claim's scan, so its outcome does not matter.
                drop(log.append(Batch::one(home, found.index.snapshot(claimed).write(key))));
            }
            return Ok(LoadedIndex { uncovered: absorbed, ..found });
        }
        report_displaced(engine, &info.name, displaced.len())?;
        let letters = retired.iter().chain(&displaced).map(|letter| letter.at);
        for note in finished_records(&letters.collect::<Vec<_>>(), epoch) {
            write(&note).await?;
            request.control_records.push(note);
        }
        if let Some(first) = retired.iter().map(|letter| letter.stored.offset).min() {
            let (log, next, records) = (info.name.clone(), progress.next, retired.len() as u64);
            engine.warn(&Warning::DeadLettersRetired { partition, log, next, first, records });
        }
    }
}

/// New records at the offsets of unfinished dead letters would be taken for duplicates of them.
fn report_displaced(engine: &Engine, log: &str, count: usize) -> Result<(), Error> {
    if count == 0 {
        return Ok(());
    }
    let cause = format!(
        "the source log was restored or truncated, and reuses the offsets of {count} dead letters in log \"{log}\""
    );
    if !engine.options.abandons_letters {
        return Err(engine.error(ErrorKind::Mismatch).with_hint(format!(
            "{cause}; save them with `Letters::show_all`, then run once with `abandon_letters()` to discard them"
        )));
    }
    tracing::warn!(subscription = &*engine.subscription, "{cause}; discarding them");
    Ok(())
}

/// Warns about deleted dead letters, or fails if newer records would overtake them.
pub(super) fn report_loss(
    engine: &Engine,
    log: &dyn Log,
    partition: PartitionId,
    loss: Option<Loss>,
) -> Result<(), Error> {
    let Some(loss) = loss else { return Ok(()) };
    let log = log.info().name.clone();
    if loss == Loss::HeldRecords && !engine.options.abandons_letters {
        return Err(engine.error(ErrorKind::Trimmed).in_partition(partition).with_hint(format!(
            "parked records are missing from log \"{log}\", and newer records of their groups would overtake \
             them; reset the subscription to replay them, or run once with `abandon_letters()` to accept the loss"
        )));
    }
    engine.warn(&Warning::DeadLettersLost { partition, log });
    Ok(())
}
