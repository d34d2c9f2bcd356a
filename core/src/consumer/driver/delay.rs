//! Passes delayed records on when they are due, and watches the ends of their logs.

use std::time::Duration;

use super::wait::{changed_before, sleep, until};
use crate::consumer::engine::Engine;
use crate::log::Position;
use crate::runtime::later;
use crate::signal::Seen;

/// Timers follow the monotonic clock, and due times the wall clock, which may step.
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(super) async fn run(engine: &Engine) {
    if engine.options().delay.is_some() {
        futures::join!(pass_due(engine), watch_ends(engine));
    }
}

async fn pass_due(engine: &Engine) {
    let (mut seen, mut timer) = (Seen::default(), engine.runtime.timer());
    loop {
        let now = engine.now();
        let due = engine.update(|state, _| state.delay().map(|delay| delay.take_due(now)));
        let (chunks, wait) = due.unwrap_or_default();
        for (claim, chunk) in chunks {
            engine.admit_due(claim, chunk);
        }
        report_misdated(engine);
        match wait.map(|wait| later(now.0, wait.min(CHECK_EVERY))) {
            Some(at) => _ = changed_before(engine, &mut seen, &mut *timer, at).await,
            None => engine.changed.changed(&mut seen).await,
        }
    }
}

/// Finds out when records are appended, while they cannot be read.
async fn watch_ends(engine: &Engine) {
    let wanted = || {
        let now = engine.runtime.now();
        engine.locked(|state| state.delay().map(|it| (it.logs_to_watch(now), it.watch_every())))
    };
    loop {
        let (ids, every) = until(engine, || wanted().filter(|(ids, _)| !ids.is_empty())).await;
        for (id, log) in engine.logs().into_iter().filter(|(id, _)| ids.contains(id)) {
            // The membership reports a log that fails. Without the ends, a misdated record only waits for longer.
            if let Ok(ends) = log.ends(Position::End).await {
                let now = engine.now();
                engine.locked(|state| state.note_ends(id, ends, now));
            }
        }
        sleep(engine, every).await;
    }
}

fn report_misdated(engine: &Engine) {
    let records = engine.locked(|state| Some(state.delay()?.take_unreported()));
    for (record, ahead) in records.into_iter().flatten() {
        tracing::warn!(
            subscription = &*engine.config.subscription,
            log = engine.config.log_name(record.partition),
            "partition {}: the record at offset {} is dated {} s in the future; `delay_by` counts \
             from the arrival of such records; check the clocks of the log, its producers and \
             this host",
            engine.config.describe(record.partition),
            record.offset,
            ahead.as_secs()
        );
    }
}
