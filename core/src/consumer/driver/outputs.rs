//! Appends outputs before the progress that covers them, when the store cannot commit both together.

use crate::consumer::engine::Engine;
use crate::consumer::state::{Snapshot, Unsent};
use crate::log::Batch;
use crate::sync::{Mutex, lock};
use crate::types::Claim;
use crate::{Blame, Error, Page};

/// What has become of one claim's records.
#[derive(Default)]
struct Sent {
    stored: Vec<bool>,
    refused: Vec<(usize, Error)>,
    failure: Option<Error>,
}

/// The index of a claim, and the position of a record among its unsent ones.
type At = (usize, usize);

/// Removes the snapshots of claims that have records left, which the next commit sends again. Meanwhile `appending` has
/// the number of the log that it waits for.
pub(super) async fn send(
    engine: &Engine,
    unsent: &[Unsent],
    snapshots: &mut Vec<Snapshot>,
    appending: &Mutex<Option<usize>>,
) -> Result<(), Error> {
    let new = |it: &Unsent| Sent { stored: vec![false; it.records.len()], ..Sent::default() };
    let mut sent: Vec<_> = unsent.iter().map(new).collect();
    // Dead-letter logs come last, so that a redrive is recorded as finished only after its outputs.
    for log in 0..engine.config.output_logs.len() {
        *lock(appending) = Some(log);
        append(engine, log, unsent, &mut sent).await;
    }
    *lock(appending) = None;
    let mut result = Ok(());
    for (&Unsent { claim, .. }, sent) in unsent.iter().zip(sent) {
        let Sent { stored, refused, failure } = sent;
        if stored.contains(&false) {
            snapshots.retain(|snapshot| snapshot.claim != claim);
        }
        if let Some((_, cause)) = refused.first().cloned() {
            reclaim(engine, claim, &cause, refused);
        } else {
            let is_stored = |position| stored.get(position) == Some(&true);
            engine.update(|state, effects| state.outputs_stored(claim, is_stored, effects));
        }
        if let Some(error) = failure {
            result = Err(engine.config.in_partition(error, claim.partition));
        }
    }
    result
}

/// See `State::reclaim`.
pub(super) fn reclaim(engine: &Engine, claim: Claim, cause: &Error, refused: Vec<(usize, Error)>) {
    let now = engine.runtime.now();
    engine.update(|state, effects| state.reclaim(claim, cause, refused, now, effects));
    engine.notify_cancelled();
}

/// Appends the records for one log in their order. A claim sends no page after one that it has not stored whole.
async fn append(engine: &Engine, log: usize, unsent: &[Unsent], sent: &mut [Sent]) {
    let emitted = |&(claim, position): &At| &unsent[claim].records[position];
    let round = |&(claim, position): &At| unsent[claim].places[position].round;
    let positions = |claim: usize| (0..unsent[claim].records.len()).map(move |it| (claim, it));
    let mut all = Vec::from_iter((0..unsent.len()).flat_map(positions));
    all.retain(|at| emitted(at).log == log);
    all.sort_by_key(round);
    for mut rest in all.chunk_by(|a, b| round(a) == round(b)) {
        while let len @ 1.. = Page::len_of(rest.iter().map(|at| &emitted(at).record)) {
            let mut page = rest[..len].to_vec();
            page.retain(|&(claim, _)| {
                sent[claim].failure.is_none() && sent[claim].refused.is_empty()
            });
            append_page(engine, log, &page, unsent, sent).await;
            rest = &rest[len..];
        }
    }
}

/// Finds all refused records of the page, so that one repeat of a claim covers them.
async fn append_page(
    engine: &Engine,
    log: usize,
    rows: &[At],
    unsent: &[Unsent],
    sent: &mut [Sent],
) {
    let (target, info) = (&engine.config.output_logs[log], engine.config.output_logs[log].info());
    let lanes = rows.iter().map(|&(claim, position)| {
        let Unsent { places, records, .. } = &unsent[claim];
        ((claim, places[position].lane), &records[position].record)
    });
    // In a log that leaves gaps, the rounds have already separated the records that depend on each other.
    let mut page = Page::new(lanes, true, info.record_bytes_max);
    while let Some(mut batch) = page.next_batch().or_else(|| page.next_suspects()) {
        let owns = |it: &Unsent| engine.locked(|state| state.assignment().owns(it.claim));
        let owned: Vec<_> = unsent.iter().map(owns).collect();
        batch.retain(|&index| owned[rows[index].0] && sent[rows[index].0].failure.is_none());
        if batch.is_empty() {
            continue;
        }
        let records = batch.iter().map(|&index| &unsent[rows[index].0].records[rows[index].1]);
        let records = Batch::many(records.map(|it| (it.partition, it.record.clone())));
        // The log's default for receipts may be lower, and progress passes the records on these receipts.
        let outcomes = target.append(Batch { durability: Some(info.delivers), ..records }).await;
        let results = outcomes.into_iter().map(|outcome| outcome.blame(batch.len() == 1));
        for (index, result) in page.settle(&batch, results) {
            let (sent, position) = (&mut sent[rows[index].0], rows[index].1);
            match result {
                Ok(()) => sent.stored[position] = true,
                Err((Blame::Record, error)) => sent.refused.push((position, error)),
                Err((_, error)) => _ = sent.failure.get_or_insert(error),
            }
        }
    }
}
