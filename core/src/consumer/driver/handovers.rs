//! Stores and removes the entries of handovers, and makes a claim or a shutdown wait for them.

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::controls::refresh;
use super::wait::{RETRY_AFTER, changed_before, report_if_slow, sleep, sleep_until, until};
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::controls::handover::{Entry, Name, Note};
use crate::runtime::{BoxFuture, later};
use crate::signal::Seen;
use crate::types::{HandoverMarks, PartitionId};
use crate::{Error, ErrorKind};

/// The time for the last write of a shutdown, after its turns were cancelled.
const REPORT_WITHIN: Duration = Duration::from_secs(6);

/// Runs for as long as the consumer does, also after it has left its subscription.
pub(super) async fn run(engine: &Engine) -> Infallible {
    let (mut seen, mut timer) = (Seen::default(), engine.runtime.timer());
    let mut jobs: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
    loop {
        let mut next_at = None;
        if !engine.locked(|state| state.are_handovers_idle()) {
            let now = engine.runtime.now();
            let step = engine.update(|state, effects| state.step_handovers(now, effects));
            for (partition, why) in &step.cancelled {
                let why = format!("they were handed over, and {why}");
                engine.warn(&Warning::DrainExpired { partition: *partition, why });
                engine.notify_cancelled();
            }
            jobs.extend(
                step.writes.into_iter().map(|(name, entry)| write(engine, name, entry).boxed()),
            );
            jobs.extend(step.removals.into_iter().map(|name| remove(engine, name).boxed()));
            jobs.extend(
                step.notes.into_iter().map(|(name, note)| put_note(engine, name, note).boxed()),
            );
            if step.loads {
                jobs.push(load(engine).boxed());
            }
            next_at = step.next_at;
        }
        let job = async {
            if jobs.next().await.is_none() {
                pending::<()>().await;
            }
        };
        let change = async {
            match next_at {
                Some(at) => _ = changed_before(engine, &mut seen, &mut *timer, at).await,
                None => engine.changed.changed(&mut seen).await,
            }
        };
        select(pin!(job), pin!(change)).await;
    }
}

async fn write(engine: &Engine, name: Name, entry: Entry) {
    let Some(store) = &engine.options().controls else { return };
    let result = store.put(&name.to_string(), Some(&entry.to_string())).await;
    if let Err(error) = &result {
        // `DrainSlow` and the cancellation report a failure that lasts.
        tracing::debug!(
            subscription = &*engine.config.subscription,
            "cannot store a handover: {error}"
        );
    }
    let now = engine.now();
    engine.update(|state, effects| state.handover_written(name, result.is_ok(), now, effects));
}

/// A removal that fails is repeated, because the next load still shows the entry.
async fn remove(engine: &Engine, name: Name) {
    let Some(store) = &engine.options().controls else { return };
    if store.put(&name.to_string(), None).await.is_ok() {
        _ = refresh(engine).await;
    }
}

/// A note that is not stored only lengthens the wait of a later owner. The next load repeats a removal.
async fn put_note(engine: &Engine, name: Name, note: Option<Note>) {
    let Some(store) = &engine.options().controls else { return };
    _ = store.put(&name.of_note(), note.map(|note| note.to_string()).as_deref()).await;
}

async fn load(engine: &Engine) {
    // The loop that follows the controls reports a failure.
    _ = refresh(engine).await;
    let now = engine.runtime.now();
    engine.locked(|state| state.handover_load_ended(now));
}

/// Returns when the member knows which keys of the partition still run on earlier owners, and can hold just those.
pub(super) async fn before_claim(
    engine: &Engine,
    partition: PartitionId,
    marks: &HandoverMarks,
    wanted: impl Fn() -> bool + Sync,
) -> Result<(), Error> {
    let error = |kind| engine.config.error(kind).in_partition(partition);
    if !marks.is_empty() && engine.options().controls.is_none() {
        return Err(error(ErrorKind::Config).with_hint(
            "an earlier owner has handed over turns that may still run, and only the stored controls say which; set \
             `controls` as on the other members; if that log is gone, stop all members, and seek this partition to its \
             committed offset",
        ));
    }
    let wait = pin!(wait_for_entries(engine, partition, marks));
    match select(wait, pin!(until(engine, || (!wanted()).then_some(())))).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Err(error(ErrorKind::Fenced)),
    }
}

async fn wait_for_entries(
    engine: &Engine,
    partition: PartitionId,
    marks: &HandoverMarks,
) -> Result<(), Error> {
    let since = engine.runtime.now();
    let obstacle = || engine.locked(|state| state.handover_obstacle(partition, marks, since));
    if marks.is_empty() && obstacle().is_none() {
        return Ok(());
    }
    let mut reported = None;
    let mut report = |error: String| {
        if reported.replace(error.clone()).is_none_or(|last| last != error) {
            engine.warn(&Warning::ClaimWaits { partition, error });
        }
    };
    loop {
        match report_if_slow(engine, refresh(engine).boxed(), &mut report).await {
            Ok(()) => match obstacle() {
                Some(cause) => report(cause),
                None => return Ok(()),
            },
            Err(error) if matches!(error.kind(), ErrorKind::Closed | ErrorKind::Poisoned) => {
                return Err(error);
            }
            Err(error) => report(format!(
                "an earlier owner has handed turns over, and the stored controls that list them cannot be read: {}",
                error.kind()
            )),
        }
        sleep(engine, RETRY_AFTER).await;
    }
}

/// A member that has left waits here for its turns, which are cancelled at `deadline`, and stores their results.
pub(super) async fn until_reported(engine: &Engine, deadline: Instant) {
    let ended = until(engine, || (!engine.locked(|state| state.has_handovers())).then_some(()));
    let mut timer = engine.runtime.timer();
    select(pin!(ended), pin!(sleep_until(&mut *timer, later(deadline, REPORT_WITHIN)))).await;
}
