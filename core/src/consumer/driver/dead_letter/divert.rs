//! Writes dead letters, and reads them back before they count.

use std::collections::HashMap;

use super::report::truncated;
use crate::Error;
use crate::consumer::driver::wait::{run_jobs, until};
use crate::consumer::engine::Engine;
use crate::consumer::state::{DivertWrite, WriteResult};
use crate::dead_letter::{Letter, end_of, for_each, with_tenant};
use crate::log::{Batch, Log, Outcome, Position};
use crate::sorted_map::SortedMap;
use crate::types::{Offset, Timestamp};

/// Writes one batch per partition of each log, so that an unresponsive partition delays no other.
pub(super) async fn divert_loop(engine: &Engine) {
    run_jobs(engine, |jobs, _| {
        let mut batches: SortedMap<_, Vec<_>> = SortedMap::new();
        for write in engine.locked(|state| state.dead_letters().take_writes()) {
            batches.get_or_insert_default((write.target.log, write.partition)).push(write);
        }
        jobs.extend(batches.into_iter().map(|(_, writes)| write_batch(engine, writes)));
    })
    .await;
}

async fn write_batch(engine: &Engine, writes: Vec<DivertWrite>) {
    let log = &*engine.config.dead_letter_logs[writes[0].target.log];
    let writes = after_outputs(engine, writes).await;
    let writes = resolve_in_doubt(engine, log, writes).await;
    let Some(first) = writes.first() else { return };
    let time = Timestamp::from(engine.runtime.wall());
    let position = engine.locked(|state| state.dead_letters().write_position(first));
    let letters = writes.iter().flat_map(|DivertWrite { turn, target, key, partition, .. }| {
        let marks_order = !target.kind.holds() && engine.locked(|state| state.is_in_order(turn));
        let mut previous = None;
        turn.records().iter().map(move |stored| {
            // Only the first record has failed; the others follow it.
            let cause = target.cause.as_ref().filter(|_| previous.is_none());
            let letter =
                Letter::write(target.kind, key, turn.epoch(), time, stored, cause, previous);
            previous = Some(stored.offset);
            // Records without a key may have no order.
            let letter = Letter::with_order(letter, marks_order && stored.key().is_some());
            let letter = with_tenant(letter, engine.options().tenant.as_ref());
            (*partition, Letter::with_extractor(letter, engine.config.extractor_name()))
        })
    });
    let mut outcomes = log.append(Batch::many(letters)).await.into_iter();
    for write in &writes {
        let mut result = WriteResult { in_doubt_from: write.in_doubt_from, ..Default::default() };
        for outcome in outcomes.by_ref().take(write.turn.records().len()) {
            match outcome {
                Outcome::Stored(receipt) if receipt.offset < position => {
                    engine.locked(|state| state.dead_letters().note_reused(write, receipt.offset));
                    result.error = Some(truncated(engine, log, write.partition));
                }
                Outcome::Stored(receipt) if result.error.is_none() => {
                    result.offsets.push(receipt.offset);
                }
                // It names its predecessor, which is missing, so readers ignore it.
                Outcome::Stored(_) => {}
                Outcome::Refused(_, error) => _ = result.error.get_or_insert(error),
                Outcome::Unknown(error) => {
                    result.in_doubt_from.get_or_insert(position);
                    result.error.get_or_insert(error);
                }
            }
        }
        finish(engine, write, result).await;
    }
}

/// Waits until the outputs of earlier records are stored, because the next owner takes a dead letter as proof that its
/// predecessors are finished. Returns the writes whose claim has outlasted that.
async fn after_outputs(engine: &Engine, mut writes: Vec<DivertWrite>) -> Vec<DivertWrite> {
    if engine.options().outputs.is_empty() {
        return writes;
    }
    let marks: Vec<_> = engine.update(|state, effects| {
        let partitions = writes.iter().map(|write| write.turn.partition());
        partitions.filter_map(|it| Some((it, state.flush_outputs(it, effects)?))).collect()
    });
    for (partition, mark) in marks {
        let has_flushed = || engine.locked(|state| state.has_flushed(partition, mark));
        until(engine, || has_flushed().then_some(())).await;
    }
    engine.locked(|state| writes.retain(|write| state.assignment().owns(write.turn.claim())));
    writes
}

/// Finishes the writes that an earlier attempt has stored, and returns the others.
async fn resolve_in_doubt(
    engine: &Engine,
    log: &dyn Log,
    writes: Vec<DivertWrite>,
) -> Vec<DivertWrite> {
    let (in_doubt, mut unwritten): (Vec<_>, Vec<_>) =
        writes.into_iter().partition(|write| write.in_doubt_from.is_some());
    if in_doubt.is_empty() {
        return unwritten;
    }
    let found = find_stored(log, &in_doubt).await;
    for (index, write) in in_doubt.into_iter().enumerate() {
        let (offsets, error) = match &found {
            Ok(found) if found[index].is_empty() => {
                unwritten.push(write);
                continue;
            }
            Ok(found) => (found[index].clone(), None),
            Err(error) => (Vec::new(), Some(error.clone())),
        };
        let result = WriteResult { offsets, error, in_doubt_from: write.in_doubt_from };
        finish(engine, &write, result).await;
    }
    unwritten
}

/// The offsets at which this claim has stored the leading records of each write. All are in one partition.
async fn find_stored(log: &dyn Log, writes: &[DivertWrite]) -> Result<Vec<Vec<Offset>>, Error> {
    let partition = writes[0].partition;
    let from = writes.iter().filter_map(|write| write.in_doubt_from).min().unwrap_or_default();
    // Retention may have passed that offset.
    let from = from.max(end_of(log, partition, Position::Earliest).await?);
    let end = end_of(log, partition, Position::End).await?;
    let records = writes.iter().enumerate().flat_map(|(index, write)| {
        let records = write.turn.records().iter().enumerate();
        records.map(move |(number, stored)| ((&*write.key, stored.offset), (index, number)))
    });
    let wanted: HashMap<_, _> = records.collect();
    let mut found = vec![Vec::new(); writes.len()];
    for_each(log, partition, from, end, |stored| {
        if let Some(letter) = Letter::read(&stored)
            && let Some(&(index, number)) = wanted.get(&(&*letter.origin, letter.stored.offset))
            && letter.epoch == writes[index].turn.epoch()
            && found[index].len() == number
        {
            found[index].push(stored.offset);
        }
    })
    .await?;
    Ok(found)
}

/// Waits until the listener has read past the dead letters, because a newer claim before them voids them.
async fn finish(engine: &Engine, write: &DivertWrite, result: WriteResult) {
    if let Some(&last) = result.offsets.last() {
        let waits = || engine.locked(|state| state.dead_letters().awaits_read_back(write, last));
        if waits() {
            engine.letters_written.notify();
        }
        until(engine, || (!waits()).then_some(())).await;
    }
    let now = engine.runtime.now();
    engine.update(|state, effects| state.finish_write(write, result, now, effects));
}
