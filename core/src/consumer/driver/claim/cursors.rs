//! Decides whether a new owner can use the cursors of isolated groups. If not, their records repeat.

use std::ops::Range;

use futures::FutureExt;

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

const CHANGED: &str = "the `ordering_key` or `tenant` function has changed but kept its name, or compaction has removed records";
const CUT: &str = "retention has removed records that the checksum of their ordering keys covers";
const UNVERIFIED: &str = "they lack a checksum of the ordering keys that covers their records";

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
    let mut progress = check_settings(engine, partition, &progress.with_key_digest(None))?;
    if let Some(isolated) = progress.isolated().filter(|_| options.checks_keys()) {
        let digest = digest.filter(|digest| reaches_end(digest, &progress, &isolated));
        let waits = |error| Warning::ClaimWaits { partition, error };
        let verify = || verify(engine, partition, (&progress, &isolated), digest, &wanted).boxed();
        match retry(engine, &wanted, waits, verify).await? {
            Ok(keys) => return Ok((progress, Some(keys))),
            Err(why) => progress = discard(engine, partition, &progress, why)?,
        }
    }
    Ok((progress, None))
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
        read_keys(engine, partition, from..to, &mut keys, &wanted).await.map(|()| keys)
    };
    let waits = |error| Warning::ClaimWaits { partition, error };
    retry(engine, &wanted, waits, || read().boxed()).await
}

/// Returns the progress from which the records repeat. Fails if that would commit their outputs again.
pub(super) fn discard(
    engine: &Engine,
    partition: PartitionId,
    progress: &Progress,
    why: &'static str,
) -> Result<Progress, Error> {
    if engine.options().exactly_once {
        let error = engine.config.error(ErrorKind::Mismatch).in_partition(partition);
        return Err(error.at_offset(progress.next).with_hint(format!(
            "the cursors of isolated keys cannot be used, because {why}; continuing would repeat outputs; restore \
             the previous settings, or accept the repeats with a seek to this offset"
        )));
    }
    engine.warn(&Warning::IsolationDiscarded { partition, next: progress.next, why });
    // The cursors still say which retired letters have been replayed.
    Ok(progress.for_repeat().with_left_by_seek(Some(progress)))
}

fn check_settings(
    engine: &Engine,
    partition: PartitionId,
    progress: &Progress,
) -> Result<Progress, Error> {
    // A writer that does not know the cursors has made them void, and has repeated the records.
    let Some(isolated) = progress.isolated() else { return Ok(progress.without_cursors()) };
    let options = engine.options();
    let why = if options.isolated_groups_max == 0 {
        "this consumer's order, executor or `isolated_groups_max` does not allow isolation"
    } else if !options.can_use(&isolated) {
        "they were written under another rule for assigning records to groups or tenants"
    } else if options.progress_bytes_max.is_some_and(|max| {
        isolated.bytes_max() > IsolatedProgress::part_of(max)
            || progress.done.covered() > progress.skipped().len() as u64
    }) {
        "they were written under a higher size limit of the progress"
    } else {
        return Ok(progress.clone());
    };
    discard(engine, partition, progress, why)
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
    digest: Option<KeyDigest>,
    wanted: &(impl Fn() -> bool + Sync),
) -> Result<Result<KeyHistory, &'static str>, Error> {
    if engine.options().extractor.is_some()
        && !witnesses_match(engine, partition, &isolated.cursors).await?
    {
        return Ok(Err(CHANGED));
    }
    let (log, number) = (&*engine.log(partition), partition.partition);
    let earliest = log.end(number, Position::Earliest).await?.unwrap_or_default();
    let end = log.end(number, Position::End).await?.unwrap_or_default();
    let Some(digest) = digest.filter(|it| it.to <= end && it.from <= progress.next.max(earliest))
    else {
        return Ok(Err(UNVERIFIED));
    };
    // No record that is left counts as finished, or `out_of_range` would skip all of them without the cursors.
    let is_harmless = digest.to <= earliest
        || progress.next < earliest && engine.options().out_of_range == OutOfRange::Latest;
    let from = digest.from.max(earliest);
    let mut keys = KeyHistory::new(if is_harmless { from } else { digest.from })
        .with_tenants(engine.options().tenant.as_ref());
    if !is_harmless && digest.from < from {
        if from.get() - digest.from.get() > ASSUMED_MAX {
            return Ok(Err(CUT));
        }
        // A backlog often begins with a burst of one group. If the removed records were others, the sums differ.
        let key = |stored: &Stored| engine.config.rekeyed(&stored.record).key().cloned();
        let (first, _) = read_offsets(log, number, &[from].into(), key).await?;
        keys.assume(first.get(&from).and_then(Option::as_ref), from);
    }
    read_keys(engine, partition, from..digest.to, &mut keys, wanted).await?;
    if !is_harmless && keys.digest(digest.from) != digest {
        return Ok(Err(if digest.from < from { CUT } else { CHANGED }));
    }
    // A skip may have moved the start of the claim's reader.
    let rest = digest.to.max(from)..isolated.others.next.min(end);
    read_keys(engine, partition, rest, &mut keys, wanted).await?;
    Ok(Ok(keys))
}

async fn read_keys(
    engine: &Engine,
    partition: PartitionId,
    offsets: Range<Offset>,
    keys: &mut KeyHistory,
    wanted: &(impl Fn() -> bool + Sync),
) -> Result<(), Error> {
    let (log, mut spans) = (&*engine.log(partition), [(partition.partition, offsets)].into());
    while let Some(chunks) = read_next(log, &mut spans).await.map_err(retry_if_trimmed)? {
        for mut chunk in chunks {
            engine.config.rekey(&mut chunk.records);
            keys.add(&chunk.records, chunk.next);
        }
        if !wanted() {
            return Err(engine.config.error(ErrorKind::Fenced).in_partition(partition));
        }
        // A log that answers at once must not keep the other partitions from running.
        yield_now().await;
    }
    Ok(())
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
    let hash = |stored: &Stored| {
        GroupCursor::hash(engine.config.rekeyed(&stored.record).key().map(AsRef::as_ref))
    };
    let (hashes, _) =
        read_offsets(&*engine.log(partition), partition.partition, &witnesses, hash).await?;
    let found = |cursor: &GroupCursor| hashes.get(&cursor.witness?);
    Ok(cursors.iter().all(|cursor| found(cursor).is_none_or(|hash| *hash == cursor.group)))
}
