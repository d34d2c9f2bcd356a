//! Stores snapshots of progress: at an interval, and on demand.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;

use super::wait::{changed_before, report_if_slow};
use super::{outputs, overflow};
use crate::consumer::attempt::error_chain;
use crate::consumer::engine::Engine;
use crate::consumer::observe::{asking, observe};
use crate::consumer::report::Warning;
use crate::consumer::state::{CommitDue, Snapshot, Unsent};
use crate::observe::CommitEnd;
use crate::runtime::later;
use crate::signal::Seen;
use crate::store::{Commit, Committed};
use crate::sync::{Mutex, lock};
use crate::types::{Claim, Epoch};
use crate::{Error, ErrorKind};

/// The minimum wait before a failed commit is repeated.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Commits whenever that is due. If it is dropped, the next [`commit`] completes the one in flight.
pub(super) async fn commit_loop(engine: &Arc<Engine>) -> Infallible {
    let (mut seen, mut timer) = (Seen::default(), engine.runtime.timer());
    let now = engine.runtime.now();
    let (mut interval_ends, mut back_off_ends) = (now, now);
    loop {
        let not_before = match engine.locked(|state| state.commit_due()) {
            CommitDue::No => {
                engine.changed.changed(&mut seen).await;
                continue;
            }
            CommitDue::AfterInterval => interval_ends.max(back_off_ends),
            CommitDue::Now => back_off_ends,
        };
        let started = engine.runtime.now();
        if started < not_before {
            changed_before(engine, &mut seen, &mut *timer, not_before).await;
            continue;
        }
        back_off_ends = match commit(engine).await {
            Err(error) if error.is_transient() => later(started, RETRY_AFTER),
            _ => started,
        };
        // Measured from the start of the commit, so that a slow store does not lengthen the interval.
        interval_ends = later(started, engine.options().commit_every);
    }
}

/// Commits everything that is finished now, after the commit in flight.
pub(crate) async fn commit(engine: &Arc<Engine>) -> Result<(), Error> {
    let start = |snapshots, unsent, urgent| {
        run(Arc::clone(engine), snapshots, unsent, urgent).boxed().shared()
    };
    let mut has_waited = false;
    while let Some((commit, is_new)) =
        engine.update(|state, effects| state.begin_commit(start, effects))
    {
        let result = commit.await;
        // A second one has begun since this call. Waiting for an own one could take as long as commits are slow.
        if is_new || std::mem::replace(&mut has_waited, true) {
            return result;
        }
    }
    Ok(())
}

async fn run(
    engine: Arc<Engine>,
    snapshots: Vec<Snapshot>,
    unsent: Vec<Unsent>,
    urgent: bool,
) -> Result<(), Error> {
    let now = engine.runtime.now();
    engine.locked(|state| state.commits().note_request(now));
    let appending = Mutex::new(None);
    let report_slow = |error| {
        let name =
            lock(&appending).map(|log: usize| engine.config.output_logs[log].info().name.clone());
        let error = match name {
            Some(name) => format!("cannot send outputs to log \"{name}\": {error}"),
            None => error,
        };
        if engine.locked(|state| state.commits().record_result(true)) {
            engine.warn(&Warning::CommitFailed { error });
        }
    };
    let stored = pin!(store_all(&engine, snapshots, &unsent, &appending));
    let result = report_if_slow(&engine, stored, report_slow).await;
    #[cfg(feature = "metrics")]
    {
        let (took, error) = (
            engine.runtime.now().saturating_duration_since(now),
            result.as_ref().err().map(Error::kind),
        );
        engine.locked(|state| state.timings().map(|timings| timings.committed(took, error)));
    }
    // Only the first failure of a series is reported, and the recovery.
    let report = engine.locked(|state| state.commits().record_result(result.is_err()));
    match &result {
        Ok(()) if report => {
            tracing::info!(subscription = &*engine.config.subscription, "commits succeed again");
        }
        Ok(()) => {}
        Err(error) if error.is_transient() => {
            if report {
                engine.warn(&Warning::CommitFailed { error: error_chain(error) });
            }
            engine.update(|state, effects| state.retry_commit(urgent, effects));
        }
        Err(error) => engine.fail(error.clone()),
    }
    result
}

/// Progress is stored with its outputs, or after them.
async fn store_all(
    engine: &Engine,
    mut snapshots: Vec<Snapshot>,
    unsent: &[Unsent],
    appending: &Mutex<Option<usize>>,
) -> Result<(), Error> {
    if unsent.is_empty() || engine.options().exactly_once {
        return store(engine, &snapshots, unsent).await;
    }
    let sent = outputs::send(engine, unsent, &mut snapshots, appending).await;
    if !snapshots.is_empty() {
        store(engine, &snapshots, &[]).await?;
    }
    sent
}

/// Only the snapshots that the store acknowledges count as committed.
async fn store(engine: &Engine, snapshots: &[Snapshot], unsent: &[Unsent]) -> Result<(), Error> {
    let config = &engine.config;
    let batch: Vec<_> = snapshots
        .iter()
        .map(|Snapshot { claim, key, progress, .. }| Commit { key, epoch: claim.epoch, progress })
        .collect();
    let asked = asking(config);
    let outputs_of =
        |claim| unsent.iter().find(|it| it.claim == claim).map_or(&[][..], |it| &it.records);
    let transaction = config.options.transactions.as_deref().map(|store| {
        (store, snapshots.iter().map(|snapshot| outputs_of(snapshot.claim)).collect::<Vec<_>>())
    });
    let transaction = transaction.as_ref().map(|(store, outputs)| (*store, &outputs[..]));
    let results = overflow::commit_in(engine, &batch, transaction).await;
    for (index, snapshot) in snapshots.iter().enumerate() {
        let end = match results.as_ref().ok().and_then(|results| results.get(index)) {
            Some(Committed::Done) => CommitEnd::Done,
            Some(Committed::Fenced(_) | Committed::Aborted(_) | Committed::Refused(_)) => {
                CommitEnd::Refused
            }
            Some(Committed::Unknown(_)) | None => CommitEnd::Unknown,
        };
        observe(config, snapshot.claim, |events| events.committed(&snapshot.progress, end, asked));
    }
    let results = results?;
    if results.len() != batch.len() {
        let hint = format!(
            "the store returned {} results for {} commits; `OffsetStore::commit` must return one for each",
            results.len(),
            batch.len()
        );
        return Err(config.error(ErrorKind::Unsupported).with_hint(hint));
    }
    let mut failure = None;
    for (snapshot, result) in snapshots.iter().zip(results) {
        match result {
            Committed::Done => {
                let limit = config.options.progress_bytes_max;
                let bytes = limit.map_or(0, |_| snapshot.progress.to_bytes().len());
                let (now, sent) = (engine.runtime.now(), outputs_of(snapshot.claim).len());
                engine.update(|state, effects| {
                    state.outputs_stored(snapshot.claim, |at| at < sent, effects);
                    state.committed(snapshot, bytes, now, effects);
                });
            }
            Committed::Unknown(error) => {
                // Only a new claim tells whether the outputs were stored, and keeps them from being stored later.
                if config.options.exactly_once {
                    outputs::reclaim(engine, snapshot.claim, &error, Vec::new());
                }
                failure = Some(config.in_partition(error, snapshot.claim.partition));
            }
            Committed::Refused(refused) if !refused.is_empty() => {
                let (claim, cause) = (snapshot.claim, refused[0].1.clone());
                if engine.locked(|state| state.has_untested_outputs(claim, outputs_of(claim).len()))
                {
                    let error = config.error(ErrorKind::Unavailable).in_partition(claim.partition);
                    failure = Some(error.with_hint(format!("an output was refused: {cause}")));
                } else {
                    outputs::reclaim(engine, claim, &cause, refused);
                }
            }
            Committed::Aborted(_) | Committed::Refused(_) => {
                failure =
                    result.into_error().map(|it| config.in_partition(it, snapshot.claim.partition));
            }
            Committed::Fenced(epoch) => failure = fenced(engine, snapshot.claim, epoch).or(failure),
        }
    }
    failure.map_or(Ok(()), Err)
}

/// Releases a claim that the store refused. That is no error if the claim was lost or replaced meanwhile, or if the
/// membership assigns the partition again.
fn fenced(engine: &Engine, claim: Claim, newer: Epoch) -> Option<Error> {
    if !engine.locked(|state| state.assignment().owns(claim)) {
        return None;
    }
    engine.release(&[claim.partition]);
    if engine.locked(|state| state.load()).1.is_some_and(|seat| seat.fenced(claim)) {
        return None;
    }
    let hint = format!(
        "another member claimed the partition with epoch {newer}, and this member has epoch {}; consumers of \
         one subscription must share a membership",
        claim.epoch
    );
    Some(engine.config.error(ErrorKind::Fenced).in_partition(claim.partition).with_hint(hint))
}
