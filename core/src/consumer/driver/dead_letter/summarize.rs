//! Writes summaries of the dead-letter logs. They only shorten the next claim, so a failure is no error.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, select};

use crate::Error;
use crate::consumer::driver::commit::commit;
use crate::consumer::driver::overflow;
use crate::consumer::driver::wait::{sleep, until, until_stopping};
use crate::consumer::engine::Engine;
use crate::consumer::state::SummaryJob;
use crate::dead_letter::{LoadRequest, Reconciler, append_one, offsets_of};
use crate::log::Position;

/// The shortest pause between two rounds. Each round commits.
const PAUSE: Duration = Duration::from_millis(250);
/// How long a summary waits for the listener to catch up, so that it can reuse the records that the listener has read.
const LISTENER_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Summary,
    /// Also tells retention what the next owner does not need.
    Release,
}

/// Runs until the consumer begins to stop.
pub(super) async fn summary_loop(engine: &Arc<Engine>) {
    let rounds = async {
        loop {
            let jobs = until(engine, || Some(due(engine, false)).filter(|it| !it.is_empty())).await;
            round(engine, jobs, false).await;
            sleep(engine, PAUSE.max(engine.options().commit_every)).await;
        }
    };
    select(pin!(until_stopping(engine)), pin!(rounds)).await;
}

/// Call it after the last commit.
pub(super) async fn last_round(engine: &Arc<Engine>) {
    round(engine, due(engine, true), true).await;
}

fn due(engine: &Engine, last: bool) -> Vec<SummaryJob> {
    let has_extractor = engine.options().extractor.is_some();
    engine.locked(|state| state.dead_letters().due_summaries(last, has_extractor))
}

async fn round(engine: &Arc<Engine>, mut jobs: Vec<SummaryJob>, is_committed: bool) {
    for jobs in jobs.chunk_by_mut(|a, b| a.log == b.log) {
        let stored =
            summarize(engine, jobs, Purpose::Summary, is_committed).await.unwrap_or_else(|error| {
                let subscription = &*engine.config.subscription;
                tracing::debug!(subscription, "cannot summarize the dead letters: {error}");
                vec![false; jobs.len()]
            });
        for (job, is_stored) in jobs.iter().zip(stored) {
            engine.locked(|state| state.dead_letters().end_summary(job, is_stored));
        }
    }
}

/// Loads these indexes of one log as their next owner would. Returns for each whether its summary was stored.
pub(super) async fn summarize(
    engine: &Arc<Engine>,
    jobs: &mut [SummaryJob],
    purpose: Purpose,
    is_committed: bool,
) -> Result<Vec<bool>, Error> {
    let mut stored = Vec::new();
    while stored.len() < jobs.len() {
        let rest = &mut jobs[stored.len()..];
        let count = SummaryJob::batch_len(rest);
        stored.extend(summarize_together(engine, &mut rest[..count], purpose, is_committed).await?);
    }
    Ok(stored)
}

/// The loads share their reads, and their indexes are in memory at the same time.
async fn summarize_together(
    engine: &Arc<Engine>,
    jobs: &mut [SummaryJob],
    purpose: Purpose,
    is_committed: bool,
) -> Result<Vec<bool>, Error> {
    let (loader, options) = (&engine.loaders[jobs[0].log], engine.options());
    let log = loader.log();
    let ends =
        offsets_of(log, jobs.iter().map(|job| job.partition).collect(), Position::End).await?;
    let ends: Vec<_> = engine.locked(|state| {
        let state = state.dead_letters();
        jobs.iter_mut().map(|job| state.summary_end(job, ends[&job.partition])).collect()
    });
    if !is_committed {
        let is_behind = || {
            jobs.iter().zip(&ends).any(|(job, end)| loader.is_listener_behind(job.partition, *end))
        };
        let caught_up = until(engine, || (!is_behind()).then_some(()));
        select(pin!(caught_up), pin!(sleep(engine, LISTENER_WITHIN))).await;
        commit(engine).await?;
    }
    let progress = join_all(jobs.iter().map(|job| overflow::read(engine, &job.key))).await;
    let mut requests = Vec::new();
    for ((job, below), progress) in jobs.iter().zip(ends).zip(progress) {
        let reconciler = Reconciler::new(&progress?.unwrap_or_default(), log.info().uuid.into())?;
        let reconciler = reconciler.with_tenants(options.tenant.as_ref()).below(below);
        requests.push(LoadRequest {
            has_extractor: options.extractor.is_some(),
            // A newer owner may have one.
            is_foreign: Arc::new(|letter| letter.ordering_key.is_some()),
            summarizes: true,
            releases: purpose == Purpose::Release,
            ..LoadRequest::unclaimed(&job.key, (job.partition, below), reconciler)
        });
    }
    let summaries = jobs.iter().zip(loader.summarize(requests).await?);
    let writes = summaries.map(|(job, records)| async move {
        let stored =
            join_all(records.into_iter().map(|it| append_one(log, job.partition, it))).await;
        !stored.is_empty() && stored.iter().all(Result::is_ok)
    });
    Ok(join_all(writes).await)
}
