//! The dead-letter side of a claim: fences earlier owners, loads held groups, and handles resets and losses.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::FutureExt;

use super::overtaken::is_any_overtaken;
use super::report::{AFTER_A_COPY, report_loss, report_replaced};
use crate::consumer::config::Config;
use crate::consumer::driver::wait::retry;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::dead_letter::{
    ControlRecord, Group, Letter, LoadRequest, LoadedIndex, Loader, PartitionIndex, Reconciler,
    Renames, Resolution, Retired, Survey, Uncovered, append_one, end_of, finished_records,
    is_replaceable, passed_mark, read_next, resolve, restore_skipped, retire, retry_if_trimmed,
    time_limit, unfinished_letters, with_logs, with_tenant_function,
};
use crate::log::{Batch, Log, Position};
use crate::membership::OutOfRange;
use crate::production::AFTER_A_LOSS;
use crate::runtime::BoxFuture;
use crate::store::Key;
use crate::types::{
    Checkpoint, Claim, Continuation, Epoch, LogName, Marks, Offset, Partition, PartitionId,
    Progress, Ranges, Record, Replay,
};
use crate::{Error, ErrorKind, Remedy, wording};

/// What a claim found in the dead-letter logs.
pub(crate) enum Indexes {
    Loaded(Vec<LoadedIndex>),
    /// Another owner has used this epoch, which is that of the claim or higher: claim above it.
    Conflict(Epoch),
}

/// Refuses a dead-letter log that may delete unfinished letters, unless the user has accepted its time limit.
pub(crate) fn check_cleanup(engine: &Engine) -> Result<(), Error> {
    for log in &engine.config.dead_letter_logs {
        if let Err(why) = time_limit(&**log) {
            let hint = format!("dead-letter log \"{}\" {why}", log.info().name);
            return Err(engine.config.error(ErrorKind::Config).with_hint(hint));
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
             reorder their records; if that log was deleted or recreated, follow {AFTER_A_LOSS}: seek back to replay \
             their records, and run once with {}; if it still exists, name it in a policy such as `on_exhausted`; \
             if you use a mirror of it, {AFTER_A_COPY}",
            Remedy::AbandonLetters
        )).with_remedy(Remedy::AbandonLetters)),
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
    log: &dyn Log,
    Claim { partition, epoch }: Claim,
    key: &Key,
) -> Record {
    let source = &*engine.log(partition);
    let claimed = Renames::announce(ControlRecord::Claimed { epoch }.write(key), source);
    with_tenant_function(with_logs(claimed, source, log), engine.options().tenant.as_ref())
}

async fn load_index(
    engine: &Engine,
    loader: &Loader,
    claim: Claim,
    key: &Arc<Key>,
    progress: &Progress,
) -> Result<LoadedIndex, Error> {
    let log = loader.log();
    let progress = &progress.with_renamed_log(log.former_uuid(), log.info().uuid);
    let mut load = ClaimLoad::begin(Io { engine, loader, claim, key }, progress).await?;
    // A step that finishes letters or ends redrives has changed the index, which is then read again.
    loop {
        let mut loaded = load.read().await?;
        if loaded.conflict.is_some() {
            return Ok(loaded);
        }
        let resolution = load.compare_with_source(&loaded).await?;
        if !resolution.retired.is_empty() || !resolution.displaced.is_empty() {
            load.retire_letters(&loaded.index, &resolution).await?;
            continue;
        }
        if !loaded.foreign.is_empty() {
            load.discard_foreign(&loaded.foreign).await?;
            continue;
        }
        report_loss(engine, log, claim.partition, loaded.loss)?;
        if load.inherit_replay(&loaded, &resolution.absorbed).await? == Inherited::Restored {
            // A claim loads only the letters before it.
            return Ok(LoadedIndex { conflict: Some(claim.epoch), ..loaded });
        }
        if load.end_crashing_redrives(&loaded.index).await? {
            continue;
        }
        if load.check_passed(&loaded.index).await? {
            continue;
        }
        load.check_replaced().await?;
        load.finish(&mut loaded, resolution).await?;
        return Ok(loaded);
    }
}

/// The requests of one claim to a dead-letter log and to its source log.
#[derive(Clone, Copy)]
struct Io<'a> {
    engine: &'a Engine,
    loader: &'a Loader,
    claim: Claim,
    key: &'a Arc<Key>,
}

impl Io<'_> {
    async fn retry_on_letters<'f, T>(
        self,
        request: impl Fn() -> BoxFuture<'f, Result<T, Error>>,
    ) -> Result<T, Error> {
        let refused = |error| Warning::LettersRefused { log: self.log_name(), error };
        retry(self.engine, || self.is_wanted(), refused, request).await
    }

    async fn retry_on_source<'f, T>(
        self,
        request: impl Fn() -> BoxFuture<'f, Result<T, Error>>,
    ) -> Result<T, Error> {
        let waits = |error| Warning::ClaimWaits { partition: self.claim.partition, error };
        retry(self.engine, || self.is_wanted(), waits, request).await
    }

    async fn append(self, target: Partition, record: Record) -> Result<Offset, Error> {
        let log = self.loader.log();
        self.retry_on_letters(|| append_one(log, target, record.clone()).boxed()).await
    }

    fn is_wanted(self) -> bool {
        self.engine.locked(|state| state.assignment().wants(self.claim.partition))
    }

    /// Whether this process has outlived its last claim of the partition, which other members take for a crash.
    fn has_survived(self) -> bool {
        self.engine.locked(|state| state.has_survived(self.claim.partition, self.key))
    }

    fn log_name(self) -> String {
        self.loader.log().info().name.clone()
    }
}

/// The steps of [`load_index`], and what they keep from one read of the index to the next.
struct ClaimLoad<'a> {
    io: Io<'a>,
    source: Arc<dyn Log>,
    progress: &'a Progress,
    request: LoadRequest,
    /// The replay that the previous claim has left unfinished, and the progress that it had made.
    previous_replay: Option<(Replay, Progress)>,
    has_inherited: bool,
    /// The replay of the letters that this claim has listed as retired.
    replay: Option<Replay>,
    /// Keeps the survey alive for this claim and concurrent ones. The loader has only a weak reference.
    _survey: Option<Arc<Survey>>,
}

/// What became of the letters that earlier claims have retired.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Inherited {
    /// They stay retired, if there are any.
    Retired,
    /// Some were written again, because their replay was skipped.
    Restored,
}

impl<'a> ClaimLoad<'a> {
    /// Writes the claim into the partition that stores the letters.
    async fn begin(io: Io<'a>, progress: &'a Progress) -> Result<Self, Error> {
        let Io { engine, loader, claim, key } = io;
        let (log, source) = (loader.log(), engine.log(claim.partition));
        let name = LogName::from(log.info().uuid);
        let reconciler =
            Reconciler::new(progress, name)?.with_tenants(engine.options().tenant.as_ref());
        let survey = match reconciler.partition() {
            Some(_) => None,
            None => Some(io.retry_on_letters(|| loader.survey(&key.subscription).boxed()).await?),
        };
        // `locate` also refreshes a partition count that is out of date.
        let readable = log.readable_partitions().get();
        let partition = match reconciler.partition().filter(|it| it.get() < readable) {
            Some(partition) => partition,
            None => io.retry_on_letters(|| loader.locate(key).boxed()).await?,
        };
        // Voids what older epochs write from here on. Readers ignore it if a higher epoch came first.
        let claimed = io.append(partition, claim_record(engine, log, claim, key)).await?;
        let config = Arc::clone(&engine.config);
        let request = LoadRequest {
            key: Arc::clone(key),
            epoch: claim.epoch,
            partition,
            claimed,
            reconciler,
            control_records: Vec::new(),
            is_foreign: Arc::new(move |letter| is_foreign(&config, letter)),
            has_extractor: engine.options().extractor.is_some(),
            summarizes: true,
            releases: false,
        };
        let previous_replay = replay_of(progress, name)?;
        Ok(Self {
            io,
            source,
            progress,
            request,
            previous_replay,
            has_inherited: false,
            replay: None,
            _survey: survey,
        })
    }

    async fn read(&self) -> Result<LoadedIndex, Error> {
        self.io.retry_on_letters(|| self.io.loader.load(&self.request).boxed()).await
    }

    /// Decides about the letters that the progress does not cover. Fails if their replay would reorder a group.
    async fn compare_with_source(&self, loaded: &LoadedIndex) -> Result<Resolution, Error> {
        let Io { engine, claim, key, .. } = self.io;
        let compare = || resolve(&*self.source, key.partition, &loaded.uncovered).boxed();
        let resolution = self.io.retry_on_source(compare).await?;
        let held = &resolution.still_held;
        let check = || check_replay(engine, claim.partition, self.progress, loaded, held).boxed();
        self.io.retry_on_source(check).await?;
        Ok(resolution)
    }

    /// Finishes the letters whose records are delivered again, were skipped, or have lost their offsets to others.
    async fn retire_letters(
        &mut self,
        index: &PartitionIndex,
        Resolution { absorbed, retired, displaced, .. }: &Resolution,
    ) -> Result<(), Error> {
        let Io { engine, claim: Claim { partition, epoch }, .. } = self.io;
        report_displaced(engine, &self.io.log_name(), displaced.len())?;
        let again: Vec<_> = retired.iter().filter(|letter| !letter.is_skipped).collect();
        let is_kept = |it: &&Uncovered| !index.is_dropped(it.at, &it.stored.key().cloned());
        // A discarded letter must not come back.
        let kept: Vec<_> = again.iter().copied().filter(is_kept).map(Retired::from).collect();
        self.list_as_retired(&kept).await?;
        // A group continues after a skipped record, also if a crash has left its successors parked.
        let is_followed = |head: &Uncovered| {
            absorbed.iter().any(|it| it.waits && it.stored.key() == head.stored.key())
        };
        let heads = retired.iter().filter(|it| it.is_skipped && it.kind.holds() && is_followed(it));
        let mut controls: Vec<_> =
            heads.filter_map(|it| index.redrive_after(it.at, &it.stored.key().cloned())).collect();
        let letters = retired.iter().chain(displaced).map(|letter| letter.at);
        controls.extend(finished_records(&letters.collect::<Vec<_>>(), epoch));
        for control in controls {
            self.write_for_next_read(control).await?;
        }
        if let Some(first) = again.iter().map(|letter| letter.stored.offset).min() {
            let (log, next, records) = (self.io.log_name(), self.progress.next, again.len() as u64);
            engine.warn(&Warning::DeadLettersRetired { partition, log, next, first, records });
        }
        Ok(())
    }

    /// Finishes the held letters of another ordering, if the consumer may abandon them.
    async fn discard_foreign(&mut self, letters: &[Offset]) -> Result<(), Error> {
        report_foreign(self.io.engine, &self.io.log_name(), letters.len())?;
        for control in finished_records(letters, self.io.claim.epoch) {
            self.write_for_next_read(control).await?;
        }
        Ok(())
    }

    /// Takes over the letters that earlier claims have retired, and whose records have not run yet.
    async fn inherit_replay(
        &mut self,
        loaded: &LoadedIndex,
        absorbed: &[Uncovered],
    ) -> Result<Inherited, Error> {
        let (io, request, previous) = (self.io, &self.request, self.previous_replay.as_ref());
        let lists = previous.map(|(replay, _)| replay.claimed).or(loaded.uncommitted_replay);
        let Some(lists) = lists.filter(|_| !self.has_inherited) else {
            return Ok(Inherited::Retired);
        };
        self.has_inherited = true;
        let log = io.loader.log();
        let read = || unfinished_letters(log, request, lists, previous).boxed();
        let mut letters = io.retry_on_letters(read).await?;
        Retired::remove_replayed(&mut letters, absorbed);
        let mut next = self.progress.next;
        if io.engine.options().out_of_range != OutOfRange::Fail {
            let earliest = || end_of(&*self.source, io.key.partition, Position::Earliest).boxed();
            next = next.max(io.retry_on_source(earliest).await?);
        }
        let (skipped, to_come) = letters.split_at(letters.partition_point(|it| it.source < next));
        let restore = || restore_skipped(log, request, &loaded.index, skipped).boxed();
        let records = io.retry_on_letters(restore).await?;
        if records > 0 {
            let (partition, log) = (io.claim.partition, io.log_name());
            io.engine.warn(&Warning::DeadLettersRestored { partition, log, records });
            return Ok(Inherited::Restored);
        }
        self.list_as_retired(to_come).await?;
        Ok(Inherited::Retired)
    }

    /// Fails the requested redrives if too many owners have crashed during them. Returns whether there were any.
    async fn end_crashing_redrives(&mut self, index: &PartitionIndex) -> Result<bool, Error> {
        let (Io { engine, claim, .. }, crashes) = (self.io, index.crashes());
        if !index.is_busy()
            || self.io.has_survived()
            || crashes < engine.options().retry.crashes_max().max(2)
        {
            return Ok(false);
        }
        let failed = index.give_up(claim.epoch);
        let has_failed = !failed.is_empty();
        for (offset, group, control) in failed {
            self.write_for_next_read(control).await?;
            engine.warn(&crash_loop(claim.partition, offset, group, crashes));
        }
        Ok(has_failed)
    }

    /// Reports held groups that the progress has passed without knowing of them. It first fails their requested
    /// redrives, which could run after newer records, and returns whether there were any.
    async fn check_passed(&mut self, index: &PartitionIndex) -> Result<bool, Error> {
        if self.request.reconciler.expects_letters() || self.has_inherited {
            return Ok(false);
        }
        let Io { engine, claim: Claim { partition, epoch }, .. } = self.io;
        let held = index
            .groups()
            .filter(|(group, it)| it.kind().holds() && !index.is_dropped(it.last, group));
        let passed: HashSet<_> =
            held.map(|(_, entry)| entry.source).filter(|at| *at < self.progress.next).collect();
        let Some(&first) = passed.iter().min() else { return Ok(false) };
        let mut redrives = index.give_up(epoch);
        redrives.retain(|(offset, ..)| passed.contains(offset));
        if redrives.is_empty() {
            let held: HashMap<_, _> = index
                .groups()
                .filter(|(_, it)| passed.contains(&it.source))
                .map(|(group, it)| (group.clone(), it.last_source))
                .collect();
            let search = || is_any_overtaken(engine, partition, &held, self.progress.next).boxed();
            if self.io.retry_on_source(search).await? {
                let mark = passed_mark(self.io.key, epoch, self.progress.next);
                self.io.append(self.request.partition, mark).await?;
            }
            let (log, keys) = (self.io.log_name(), passed.len() as u64);
            engine.warn(&Warning::ParkedKeysPassed { partition, log, keys, first });
            return Ok(false);
        }
        for (offset, group, control) in redrives {
            self.write_for_next_read(control).await?;
            let error = "its redrive is cancelled, because another client may have handled newer records of the key; \
                         seek back to it"
                .to_owned();
            engine.warn(&Warning::Failed {
                partition,
                offset,
                group,
                becomes: "stays in its log",
                error,
            });
        }
        Ok(true)
    }

    /// If the progress has no checkpoint for this log, looks for the letters of a source that this one has replaced.
    async fn check_replaced(&self) -> Result<(), Error> {
        let Io { engine, loader, claim: Claim { partition, .. }, key } = self.io;
        if self.request.reconciler.partition().is_some() || !is_replaceable(&*self.source) {
            return Ok(());
        }
        let count = self.source.info().partitions;
        let found = self.io.retry_on_letters(|| loader.replaced(key, count).boxed()).await?;
        report_replaced(engine, loader.log(), partition, &found)
    }

    /// Writes what the next claim reads, and leaves in `loaded.uncovered` the records that count as finished.
    async fn finish(
        &self,
        loaded: &mut LoadedIndex,
        Resolution { absorbed, not_replayed, .. }: Resolution,
    ) -> Result<(), Error> {
        let Io { engine, loader, claim, key } = self.io;
        loaded.index.replay = self.replay;
        if loaded.index.is_busy() {
            if !self.io.has_survived() {
                self.write(&ControlRecord::Resumed).await?;
            } else if loaded.index.crashes() > 0 {
                // Resets the count. A record that did crash the others crashes this process too.
                let letters = Ranges::default();
                self.write(&ControlRecord::Finished { letters, epoch: claim.epoch }).await?;
            }
        }
        if loaded.long_scan && loaded.summary.is_empty() {
            // The next claim must absorb the same letters if this one commits nothing.
            let needed = absorbed.first().map_or(self.request.claimed, |letter| letter.at);
            loaded.summary.push(loaded.index.snapshot(needed).write(key));
        }
        for record in std::mem::take(&mut loaded.summary) {
            // Only shortens the next claim's scan, so its outcome does not matter.
            drop(loader.log().append(Batch::one(self.request.partition, record)));
        }
        let complete =
            || with_predecessors(engine, claim.partition, self.progress, &absorbed).boxed();
        let mut uncovered = self.io.retry_on_source(complete).await?;
        uncovered.extend(not_replayed.into_iter().filter(|it| !is_leaving(loaded, it)));
        uncovered.sort_by_key(|record| record.stored.offset);
        loaded.uncovered = uncovered;
        Ok(())
    }

    async fn list_as_retired(&mut self, letters: &[Retired]) -> Result<(), Error> {
        let (replay, records) = retire(letters, self.request.claimed);
        self.replay = self.replay.into_iter().chain(replay).reduce(Replay::and);
        for control in records {
            self.write(&control).await?;
        }
        Ok(())
    }

    /// A read ends at the claim, so it must be given the records after that.
    async fn write_for_next_read(&mut self, control: ControlRecord) -> Result<(), Error> {
        self.write(&control).await?;
        self.request.control_records.push(control);
        Ok(())
    }

    async fn write(&self, control: &ControlRecord) -> Result<(), Error> {
        self.io.append(self.request.partition, control.write(self.io.key)).await.map(drop)
    }
}

/// Adds the uncovered records that precede the `absorbed` ones in their groups. They were finished before those letters
/// were written. A repeat could run after a redrive, or after the successors that a resize has put in another partition.
async fn with_predecessors(
    engine: &Engine,
    partition: PartitionId,
    progress: &Progress,
    absorbed: &[Uncovered],
) -> Result<Vec<Uncovered>, Error> {
    let mut all = absorbed.to_vec();
    let in_order = absorbed.iter().filter(|letter| letter.covers_predecessors);
    // The last letter of a group has its highest source offset.
    let last: HashMap<_, _> = in_order.map(|it| (it.stored.key().cloned(), it)).collect();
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
    let key = last
        .stored
        .key()
        .map_or_else(|| "no key".to_owned(), |key| format!("key \"{}\"", wording::key(key)));
    let error = engine.config.error(ErrorKind::Trimmed).in_partition(partition).at_offset(offset);
    Err(error.with_hint(format!(
        "cannot replay this record in order: a later record with {key} is parked, and retention has deleted \
         the source of that one; seek to offset {} or later with `drop_unfinished` (--drop-unfinished) and redrive the \
         key first, or discard its parked records",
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
    let Some(Checkpoint { continuation, replay: Some(replay), .. }) =
        checkpoints.find(|it| it.log == log)
    else {
        return Ok(None);
    };
    // The records that a seek passes have not run.
    let is_moved = continuation == Continuation::Reset;
    let finished = if is_moved { progress.left_by_seek() } else { Some(progress.clone()) };
    Ok(Some((replay, finished.unwrap_or_default())))
}

fn crash_loop(partition: PartitionId, offset: Offset, group: Group, crashes: u32) -> Warning {
    let error = format!(
        "the process ended {crashes} times while the redrives of this partition made no progress; redrive one \
         group at a time to find the record, then supersede it, or skip it so that it never runs"
    );
    Warning::Failed { partition, offset, group, becomes: "remains a dead letter", error }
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
            "{cause}; continuing would reorder them; redrive them with the previous setting running; to discard \
             them instead, run once with"
        )).with_remedy(Remedy::AbandonLetters));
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
            "{cause}; save them with `procession parked show`; then, to discard them, run once with"
        )).with_remedy(Remedy::AbandonLetters));
    }
    tracing::warn!(subscription = &*engine.config.subscription, "{cause}; discarding them");
    Ok(())
}
