//! Decides whether a new owner can use the cursors of isolated groups. If not, their records repeat.

use std::ops::Range;

use futures::FutureExt;

use super::rewind::{Cause, discard};
use crate::consumer::config::Options;
use crate::consumer::driver::wait::retry;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::consumer::state::KeyHistory;
use crate::dead_letter::{read_next, read_offsets};
use crate::log::Position;
use crate::membership::OutOfRange;
use crate::runtime::yield_now;
use crate::types::{
    GroupCursor, IsolatedProgress, KeyDigest, Offset, PartitionId, Progress, Stored,
};
use crate::{Error, ErrorKind};

/// The keys of at most this many removed records are assumed, to complete a checksum.
const ASSUMED_MAX: u64 = 1 << 20;

/// Returns the progress with which the claim continues, and the history of its keys if they were verified.
pub(super) async fn check(
    engine: &Engine,
    partition: PartitionId,
    progress: &Progress,
    wanted: impl Fn() -> bool + Sync,
) -> Result<(Progress, Option<KeyHistory>), Error> {
    let (options, digest) = (engine.options(), progress.key_digest());
    let progress = progress.with_key_digest(None);
    // A writer that does not know the cursors has made them void, and has repeated the records.
    let Some(isolated) = progress.isolated() else { return Ok((progress.without_cursors(), None)) };
    let checked = match check_settings(options, &progress, &isolated) {
        Ok(()) if options.checks_keys() => {
            let digest = digest.filter(|digest| reaches_end(digest, &progress, &isolated));
            let waits = |error| Warning::ClaimWaits { partition, error };
            let verify = || {
                verify(engine, partition, (&progress, &isolated), digest.as_ref(), &wanted).boxed()
            };
            retry(engine, &wanted, waits, verify).await?.map(Some)
        }
        checked => checked.map(|()| None),
    };
    match checked {
        Ok(keys) => Ok((progress, keys)),
        Err(cause) => Ok((discard(engine, partition, &progress, cause, &wanted).await?, None)),
    }
}

/// Adds the keys of the records that dead letters have added to the progress, so that its next digest covers them.
pub(super) async fn extend(
    engine: &Engine,
    partition: PartitionId,
    (progress, keys): (&Progress, &KeyHistory),
    wanted: impl Fn() -> bool + Sync,
) -> Result<KeyHistory, Error> {
    let log = &*engine.log(partition);
    let read = async || {
        let offset_at = |position| log.end(partition.partition, position);
        let from = keys.end().max(offset_at(Position::Earliest).await?.unwrap_or_default());
        let to = progress.end().min(offset_at(Position::End).await?.unwrap_or_default());
        let mut keys = keys.clone();
        read_keys(engine, partition, from..to, &mut keys, &wanted).await.map(|_| keys)
    };
    let waits = |error| Warning::ClaimWaits { partition, error };
    retry(engine, &wanted, waits, || read().boxed()).await
}

/// Why the consumer's settings rule out these cursors, if they do.
fn check_settings(
    options: &Options,
    progress: &Progress,
    isolated: &IsolatedProgress,
) -> Result<(), Cause> {
    if options.isolated_groups_max == 0 {
        Err(Cause::NoIsolation)
    } else if !options.can_use(isolated) {
        Err(Cause::OtherRule)
    } else if options.progress_bytes_max.is_some_and(|max| {
        isolated.bytes_max() > IsolatedProgress::part_of(max)
            || progress.done.covered() > progress.skipped().len() as u64
    }) {
        Err(Cause::SizeLimit)
    } else {
        Ok(())
    }
}

/// Whether only records that are finished in any group count as finished beyond the digest. An earlier version does
/// not update it.
fn reaches_end(digest: &KeyDigest, progress: &Progress, isolated: &IsolatedProgress) -> bool {
    let skipped = progress.skipped().range(digest.to..).count() as u64;
    let shared = || isolated.tenants.iter().map(|it| &it.progress).chain([&isolated.others]);
    let end = shared().map(Progress::end).fold(digest.to, Offset::max);
    let finished = |it: &Progress| end.get() - digest.to.get() - it.lag(digest.to, end);
    shared().all(|it| finished(it) <= skipped.max(finished(progress)))
        && isolated
            .cursors
            .iter()
            .all(|it| it.next.get().saturating_sub(digest.to.get()) <= skipped)
}

/// Extracts the keys of the digest's records again. The inner error says why the cursors cannot be trusted.
async fn verify(
    engine: &Engine,
    partition: PartitionId,
    (progress, isolated): (&Progress, &IsolatedProgress),
    digest: Option<&KeyDigest>,
    wanted: &(impl Fn() -> bool + Sync),
) -> Result<Result<KeyHistory, Cause>, Error> {
    let options = engine.options();
    if options.extractor.is_some() && !witnesses_match(engine, partition, &isolated.cursors).await?
    {
        return Ok(Err(Cause::Changed));
    }
    let (log, number) = (&*engine.log(partition), partition.partition);
    let earliest = log.end(number, Position::Earliest).await?.unwrap_or_default();
    let end = log.end(number, Position::End).await?.unwrap_or_default();
    let digest = digest.filter(|it| it.to <= end && it.from <= progress.next.max(earliest));
    // The cursors of record keys depend on no function. The keys are still read, for the next digest.
    let needs_proof = options.extractor.is_some() || !isolated.tenants.is_empty();
    if digest.is_none() && needs_proof && !options.trusts_names {
        return Ok(Err(Cause::Unverified));
    }
    let (from, to) = digest.map_or_else(|| (progress.next, progress.end()), |it| (it.from, it.to));
    let offsets = from.max(earliest)..to.min(end);
    let finished = digest.and_then(|it| it.unfinished.as_ref()).map(|it| it.finished.clone());
    let mut keys = KeyHistory::new(offsets.start).with_tenants(options.tenant.as_ref()).resuming(
        progress,
        finished.unwrap_or_default(),
        options.budget.records,
    );
    let records = read_keys(engine, partition, offsets.clone(), &mut keys, wanted).await?;
    // No record that is left counts as finished, or `out_of_range` would skip all of them without the cursors.
    let is_harmless =
        to <= earliest || progress.next < earliest && options.out_of_range == OutOfRange::Latest;
    if let Some(digest) = digest.filter(|it| needs_proof && !is_harmless && !keys.confirms(it)) {
        let cause = if from < earliest {
            let is_burst = confirms_burst(engine, partition, &keys, digest, earliest).await?;
            (!is_burst).then_some(Cause::Cut)
        } else if records == to.get() - from.get() {
            Some(Cause::Changed)
        } else if log.cleanup_policy().compacts {
            Some(Cause::Compacted)
        } else {
            Some(Cause::ChangedOrRemoved)
        };
        if let Some(cause) = cause.filter(|it| *it == Cause::Changed || !options.trusts_names) {
            return Ok(Err(cause));
        }
    }
    // A skip may have moved the start of the claim's reader.
    let rest = offsets.end.max(offsets.start)..isolated.others.next.min(end);
    read_keys(engine, partition, rest, &mut keys, wanted).await?;
    Ok(Ok(keys))
}

/// Whether the digest matches if the records below `earliest` had the key of the record there. A backlog often begins
/// with a burst of one group.
async fn confirms_burst(
    engine: &Engine,
    partition: PartitionId,
    keys: &KeyHistory,
    digest: &KeyDigest,
    earliest: Offset,
) -> Result<bool, Error> {
    if earliest.get() - digest.from.get() > ASSUMED_MAX {
        return Ok(false);
    }
    let key = |stored: &Stored| engine.config.rekeyed(&stored.record).key().cloned();
    let (first, _) =
        read_offsets(&*engine.log(partition), partition.partition, &[earliest].into(), key).await?;
    Ok(keys.confirms_assuming(digest, first.get(&earliest).and_then(Option::as_ref)))
}

/// Returns the number of records.
async fn read_keys(
    engine: &Engine,
    partition: PartitionId,
    offsets: Range<Offset>,
    keys: &mut KeyHistory,
    wanted: &(impl Fn() -> bool + Sync),
) -> Result<u64, Error> {
    let (log, mut spans) = (&*engine.log(partition), [(partition.partition, offsets)].into());
    let mut records = 0;
    while let Some(chunks) = read_next(log, &mut spans).await.map_err(retry_if_trimmed)? {
        for mut chunk in chunks {
            records += chunk.records.len() as u64;
            engine.config.rekey(&mut chunk.records);
            keys.add(&chunk.records, chunk.next, Vec::new);
        }
        if !wanted() {
            return Err(engine.config.error(ErrorKind::Fenced).in_partition(partition));
        }
        // A log that answers at once must not keep the other partitions from running.
        yield_now().await;
    }
    Ok(records)
}

fn retry_if_trimmed(error: Error) -> Error {
    if error.kind() != ErrorKind::Trimmed {
        return error;
    }
    Error::new(ErrorKind::Unavailable, "check the keys of isolated groups").caused_by(error)
}

/// Whether the key extractor still assigns each cursor's witness to the cursor's group. Deleted records match.
async fn witnesses_match(
    engine: &Engine,
    partition: PartitionId,
    cursors: &[GroupCursor],
) -> Result<bool, Error> {
    let witnesses = cursors.iter().filter_map(|cursor| cursor.witness).collect();
    let hash = |stored: &Stored| GroupCursor::hash_of(engine.config.rekeyed(&stored.record).key());
    let (hashes, _) =
        read_offsets(&*engine.log(partition), partition.partition, &witnesses, hash).await?;
    let found = |cursor: &GroupCursor| hashes.get(&cursor.witness?);
    Ok(cursors.iter().all(|cursor| found(cursor).is_none_or(|hash| *hash == cursor.group)))
}
