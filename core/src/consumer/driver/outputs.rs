//! Appends outputs before the progress that covers them, when the store cannot commit both together.

use std::collections::HashSet;

use crate::consumer::engine::Engine;
use crate::consumer::state::{Snapshot, Unsent};
use crate::log::{Batch, Outcome};
use crate::sync::{Mutex, lock};
use crate::types::{Claim, Partition};
use crate::{Blame, Error};

/// The size of one append. A larger one could fill the log's queue, which would refuse records from its middle.
const RECORDS_MAX: usize = 4096;
const BYTES_MAX: usize = 4 << 20;

/// What has become of one claim's records.
#[derive(Default)]
struct Sent {
    stored: Vec<bool>,
    refused: Vec<(usize, Error)>,
    /// The last record that was refused in a batch. Those up to it are sent singly even after a refusal, so that one
    /// repeat of the claim covers them all.
    last_suspect: Option<usize>,
    /// The refused records and their successors.
    withheld: HashSet<usize>,
    failure: Option<Error>,
}

impl Sent {
    fn sends(&self, position: usize) -> bool {
        self.failure.is_none()
            && (self.refused.is_empty()
                || Some(position) <= self.last_suspect && !self.withheld.contains(&position))
    }
}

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
        append(engine, log, RECORDS_MAX, unsent, &mut sent).await;
        // A log may refuse a whole batch for one record, without saying which.
        append(engine, log, 1, unsent, &mut sent).await;
        for sent in &mut sent {
            sent.last_suspect = None;
        }
    }
    *lock(appending) = None;
    let mut result = Ok(());
    for (&Unsent { claim, .. }, sent) in unsent.iter().zip(sent) {
        let Sent { stored, refused, failure, .. } = sent;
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

/// Appends the records for one log that are not stored yet, in their order. A claim that has failed sends no more.
async fn append(
    engine: &Engine,
    log: usize,
    records_max: usize,
    unsent: &[Unsent],
    sent: &mut [Sent],
) {
    let all = unsent.iter().enumerate().flat_map(|(claim, unsent)| {
        unsent.records.iter().enumerate().map(move |(position, it)| (claim, position, it))
    });
    let mut rest: Vec<_> = all
        .filter(|(claim, position, it)| it.log == log && !sent[*claim].stored[*position])
        .collect();
    // What follows a record that was not stored must be sent again behind it.
    let mut broken: HashSet<(usize, Partition)> = HashSet::new();
    let target = &engine.config.output_logs[log];
    let round = |claim: usize, position: usize| unsent[claim].rounds[position];
    rest.sort_by_key(|it| round(it.0, it.1));
    while !rest.is_empty() {
        let owns = |it: &Unsent| engine.locked(|state| state.assignment().owns(it.claim));
        let owned: Vec<_> = unsent.iter().map(owns).collect();
        rest.retain(|&(claim, position, it)| {
            owned[claim] && sent[claim].sends(position) && !broken.contains(&(claim, it.partition))
        });
        let mut bytes = 0;
        let fitting = rest.iter().take(records_max).take_while(|&&(claim, position, emitted)| {
            let before = bytes;
            bytes += emitted.record.size_bytes();
            before < BYTES_MAX && round(claim, position) == round(rest[0].0, rest[0].1)
        });
        let records: Vec<_> = fitting.map(|(.., it)| (it.partition, it.record.clone())).collect();
        let count = records.len();
        if count == 0 {
            return;
        }
        // The log's default for receipts may be lower, and progress passes the records on these receipts.
        let batch = Batch { durability: Some(target.info().delivers), ..Batch::many(records) };
        let outcomes = target.append(batch).await;
        // The neighbours of a refused record may get any error, and would get it again with every retry.
        let blame = |error: &Error| error.blame(count == 1);
        let has_refusal = outcomes
            .iter()
            .any(|it| matches!(it, Outcome::Refused(_, error) if blame(error) != Blame::Other));
        for ((claim, position, emitted), outcome) in rest.drain(..count).zip(outcomes) {
            let (sent, lane) = (&mut sent[claim], (claim, emitted.partition));
            match outcome {
                Outcome::Stored(_) => sent.stored[position] = !broken.contains(&lane),
                Outcome::Refused(..) if sent.withheld.contains(&position) => {}
                Outcome::Refused(_, error) if blame(&error) == Blame::Record => {
                    let claim = unsent[claim].claim;
                    sent.withheld.insert(position);
                    sent.withheld.extend(engine.locked(|it| it.output_successors(claim, position)));
                    sent.refused.push((position, error));
                }
                Outcome::Refused(_, error) if blame(&error) == Blame::Batch => {
                    broken.insert(lane);
                    sent.last_suspect = sent.last_suspect.max(Some(position));
                }
                Outcome::Refused(_, error) | Outcome::Unknown(error) => {
                    broken.insert(lane);
                    if !has_refusal {
                        sent.failure.get_or_insert(error);
                    }
                }
            }
        }
    }
}
