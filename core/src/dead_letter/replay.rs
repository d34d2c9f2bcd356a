//! Retires dead letters whose source records are delivered again, and restores those that a later seek skips.

use super::control::ControlRecord;
use super::index::{OffsetSet, PartitionIndex, ranges_of};
use super::letter::{Cause, Letter};
use super::load::LoadRequest;
use super::reconcile::Uncovered;
use super::scan::{end_of, for_each, read_next};
use crate::Error;
use crate::log::{Batch, Log, Outcome, Position};
use crate::types::{Offset, Progress, Replay};

/// What the checkpoints must remember about these letters, and the records to write before they are finished.
pub(crate) fn retire(letters: &[&Uncovered]) -> (Option<Replay>, Vec<ControlRecord>) {
    let replays = letters.iter().map(|Uncovered { at, stored, .. }| Replay {
        from: stored.offset,
        to: stored.offset.after(),
        letters_from: *at,
    });
    let ranges = ranges_of(&letters.iter().map(|letter| letter.at).collect::<Vec<_>>());
    let records = ranges.into_iter().map(|letters| ControlRecord::Retired { letters });
    (replays.reduce(Replay::and), records.collect())
}

/// Writes the retired letters of the `skipped` source records again, and returns their number. They count from the
/// next claim on. Safe to repeat. `left` covers the records whose replay had finished.
pub(crate) async fn restore_skipped(
    log: &dyn Log,
    request: &LoadRequest,
    index: &PartitionIndex,
    skipped: Replay,
    left: &Progress,
) -> Result<u64, Error> {
    let LoadRequest { key, epoch, partition, claimed, is_foreign, .. } = request;
    let from = skipped.letters_from.max(end_of(log, *partition, Position::Earliest).await?);
    let mut retired = OffsetSet::default();
    for_each(log, *partition, from, *claimed, |stored| {
        if let Some((origin, ControlRecord::Retired { letters })) = ControlRecord::read(&stored)
            && origin == **key
        {
            letters.iter().for_each(|(from, to)| retired.add(from, to));
        }
    })
    .await?;
    let isolated = left.isolated_under(request.reconciler.tenants());
    let is_missing = |letter: &Letter| {
        let source = letter.stored.offset;
        (skipped.from..skipped.to).contains(&source)
            && !request.reconciler.is_skipped(source)
            && !left.covers(source)
            && !isolated.as_ref().is_some_and(|it| it.covers(source, letter.stored.key()))
            && !index.has_letter(&letter.stored.key().cloned(), source)
            && !is_foreign(letter)
    };
    let (mut spans, mut count) = ([(*partition, from..*claimed)].into(), 0);
    while let Some(chunks) = read_next(log, &mut spans).await? {
        let stored = chunks.iter().flat_map(|chunk| &chunk.records);
        let letters = stored.filter(|it| retired.contains(it.offset)).filter_map(Letter::read);
        let (mut records, mut behind) = (Vec::new(), None::<Offset>);
        for letter in letters.filter(is_missing) {
            let Letter { kind, at, attempts, class, error, ordering_key, stored, .. } = letter;
            let cause =
                class.map(|class| Cause { class, attempts, error: error.unwrap_or_default() });
            let record = Letter::write(kind, key, *epoch, at, &stored, cause.as_ref(), behind);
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
