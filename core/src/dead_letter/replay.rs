//! Retires dead letters whose source records are delivered again, and restores those that a seek or retention skips.
//!
//! Each claim during a replay lists the retired letters whose records are still unfinished, and its checkpoints point
//! to that list. Earlier lists are not read, so a letter whose record has finished once cannot come back.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::control::ControlRecord;
use super::index::{Group, OffsetSet, PartitionIndex, ranges_of};
use super::letter::{Cause, Letter};
use super::load::{LoadRequest, retry_if_trimmed};
use super::reconcile::Uncovered;
use super::scan::{end_of, for_each, read_next};
use super::tenants::with_tenant;
use crate::Error;
use crate::log::{Batch, Log, Outcome, Position};
use crate::types::{Epoch, GroupKey, Offset, Progress, Replay, Stored};

/// A letter that is finished because its record is delivered again.
pub(crate) struct Retired {
    /// Its offset in the dead-letter log.
    at: Offset,
    pub(crate) source: Offset,
    group: Group,
}

impl From<&Uncovered> for Retired {
    fn from(Uncovered { at, stored, .. }: &Uncovered) -> Self {
        Self { at: *at, source: stored.offset, group: stored.key().cloned() }
    }
}

impl Retired {
    /// Removes the letters whose records have run before a crash, as the `absorbed` letters prove.
    pub(crate) fn remove_replayed(letters: &mut Vec<Self>, absorbed: &[Uncovered]) {
        let sources: BTreeSet<_> = absorbed.iter().map(|it| it.stored.offset).collect();
        let in_order = absorbed.iter().filter(|it| it.covers_predecessors);
        // The last letter of a group has its highest source offset.
        let last: HashMap<_, _> =
            in_order.map(|it| (it.stored.key().cloned(), it.stored.offset)).collect();
        letters.retain(|it| {
            !sources.contains(&it.source)
                && last.get(&it.group).is_none_or(|last| *last < it.source)
        });
    }
}

/// What the checkpoints of the claim at `claimed` must remember about these letters, and the records that list them.
pub(crate) fn retire(letters: &[Retired], claimed: Offset) -> (Option<Replay>, Vec<ControlRecord>) {
    let replays =
        letters.iter().map(|it| Replay { from: it.source, to: it.source.after(), claimed });
    let ranges = ranges_of(&letters.iter().map(|letter| letter.at).collect::<Vec<_>>());
    let records = ranges.into_iter().map(|letters| ControlRecord::Retired { letters });
    (replays.reduce(Replay::and), records.collect())
}

/// The newest retired letter of each unfinished record, by source offset, according to the lists at `lists_from` and
/// later. `committed` is the replay of the checkpoint, and the progress that it has made.
pub(crate) async fn unfinished_letters(
    log: &dyn Log,
    LoadRequest { key, epoch, partition, claimed, reconciler, control_records, .. }: &LoadRequest,
    lists_from: Offset,
    committed: Option<&(Replay, Progress)>,
) -> Result<Vec<Retired>, Error> {
    let earliest = end_of(log, *partition, Position::Earliest).await?;
    let (mut claims, mut last) = (Vec::new(), ClaimLists::default());
    let (mut first, mut end) = (*claimed, Offset::ZERO);
    let read_list = |stored: Stored| match ControlRecord::read(&stored) {
        Some((origin, _)) if origin != **key => {}
        Some((_, ControlRecord::Claimed { epoch })) if last.epoch < Some(epoch) => {
            let next = ClaimLists { epoch: Some(epoch), ..ClaimLists::default() };
            let previous = std::mem::replace(&mut last, next);
            if stored.offset != lists_from {
                claims.push(previous);
            }
        }
        Some((_, ControlRecord::Retired { letters })) => {
            for (from, to) in letters.iter() {
                last.retired.add(from, to);
                (first, end) = (first.min(from), end.max(to));
            }
        }
        Some((_, control)) => last.add_finished(&control),
        None => {}
    };
    let from = lists_from.max(earliest);
    for_each(log, *partition, from, *claimed, read_list).await.map_err(retry_if_trimmed)?;
    // This claim has listed those that it has retired itself.
    let mut own = ClaimLists { epoch: Some(*epoch), ..ClaimLists::default() };
    control_records.iter().for_each(|control| own.add_finished(control));
    claims.extend([last, own]);

    let isolated = committed.and_then(|(_, it)| it.isolated_under(reconciler.tenants()));
    let mut letters = BTreeMap::new();
    let is_finished = |record: &Stored| {
        let Some((replay, finished)) = committed else { return false };
        !(replay.from..replay.to).contains(&record.offset)
            || finished.covers(record.offset)
            || isolated.as_ref().is_some_and(|it| it.covers(record.offset, record.key()))
    };
    let read_letter = |stored: Stored| {
        // Only the first claim can have committed. Its progress predates the lists of the others.
        let (at, is_listed) = (stored.offset, claims[0].retired.contains(stored.offset));
        if claims.iter().any(|claim| claim.retired.contains(at))
            && !claims.iter().any(|claim| claim.has_dropped(at))
            && let Some(Letter { stored: record, .. }) = Letter::read(&stored)
            && !(reconciler.is_skipped(record.offset) || is_listed && is_finished(&record))
        {
            let (source, group) = (record.offset, record.key().map(GroupKey::detached));
            letters.insert(source, Retired { at, source, group });
        }
    };
    let from = first.max(earliest);
    for_each(log, *partition, from, end, read_letter).await.map_err(retry_if_trimmed)?;
    Ok(letters.into_values().collect())
}

/// The letters that the control records of one claim name.
#[derive(Default)]
struct ClaimLists {
    epoch: Option<Epoch>,
    retired: OffsetSet,
    finished: OffsetSet,
}

impl ClaimLists {
    fn add_finished(&mut self, control: &ControlRecord) {
        if let ControlRecord::Finished { letters, epoch } = control
            && self.epoch == Some(*epoch)
        {
            letters.iter().for_each(|(from, to)| self.finished.add(from, to));
        }
    }

    /// Whether it has discarded or redriven the letter. An earlier claim may have listed it and then crashed.
    fn has_dropped(&self, at: Offset) -> bool {
        self.finished.contains(at) && !self.retired.contains(at)
    }
}

/// Writes the `skipped` letters again, which are sorted by source offset, and returns their number. They count from
/// the next claim on. Safe to repeat.
pub(crate) async fn restore_skipped(
    log: &dyn Log,
    request: &LoadRequest,
    index: &PartitionIndex,
    skipped: &[Retired],
) -> Result<u64, Error> {
    // A record that failed during a replay has a newer letter than its successors, so those need a further pass.
    let (mut passes, mut groups) = (BTreeMap::<usize, BTreeSet<_>>::new(), HashMap::new());
    for letter in skipped.iter().filter(|it| !index.has_letter(&it.group, it.source)) {
        let (pass, previous) = groups.entry(&letter.group).or_insert((0, letter.at));
        *pass += usize::from(letter.at < *previous);
        *previous = letter.at;
        passes.entry(*pass).or_default().insert(letter.at);
    }
    let mut count = 0;
    for letters in passes.values() {
        count += write_again(log, request, letters).await?;
    }
    Ok(count)
}

/// Copies the letters at these offsets to the end of their log, and returns their number.
async fn write_again(
    log: &dyn Log,
    LoadRequest { key, epoch, partition, is_foreign, reconciler, .. }: &LoadRequest,
    offsets: &BTreeSet<Offset>,
) -> Result<u64, Error> {
    let Some((first, last)) = offsets.first().zip(offsets.last()) else { return Ok(0) };
    let (mut spans, mut count) = ([(*partition, *first..last.after())].into(), 0);
    while let Some(chunks) = read_next(log, &mut spans).await? {
        let stored = chunks.iter().flat_map(|chunk| &chunk.records);
        let letters = stored.filter(|it| offsets.contains(&it.offset)).filter_map(Letter::read);
        let (mut records, mut behind) = (Vec::new(), None::<Offset>);
        for letter in letters.filter(|letter| !is_foreign(letter)) {
            let Letter { kind, at, attempts, class, error, detail, ordering_key, stored, .. } =
                letter;
            let cause = class.map(|class| Cause {
                class,
                attempts,
                error: error.unwrap_or_default(),
                detail,
            });
            let record = Letter::write(kind, key, *epoch, at, &stored, cause.as_ref(), behind);
            let record = with_tenant(record, reconciler.tenants());
            records.push((*partition, Letter::with_extractor(record, ordering_key.as_deref())));
            behind = Some(stored.offset);
        }
        if records.is_empty() {
            continue;
        }
        for outcome in log.append(Batch::many(records)).await {
            match outcome {
                Outcome::Stored(_) => count += 1,
                Outcome::Refused(_, error) | Outcome::Unknown(error) => return Err(error),
            }
        }
    }
    Ok(count)
}
