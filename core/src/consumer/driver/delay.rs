//! Passes delayed records on when they are due.

use std::time::Duration;

use super::wait::changed_before;
use crate::consumer::engine::Engine;
use crate::runtime::later;
use crate::signal::Seen;

/// Timers follow the monotonic clock, and due times the wall clock, which may step.
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(super) async fn run(engine: &Engine) {
    if engine.options().delay.is_none() {
        return;
    }
    let (mut seen, mut timer) = (Seen::default(), engine.runtime.timer());
    loop {
        let now = engine.now();
        let due = engine.update(|state, _| state.delay().map(|delay| delay.take_due(now)));
        let (chunks, wait) = due.unwrap_or_default();
        for (claim, chunk) in chunks {
            engine.admit_due(claim, chunk);
        }
        match wait.map(|wait| later(now.0, wait.min(CHECK_EVERY))) {
            Some(at) => _ = changed_before(engine, &mut seen, &mut *timer, at).await,
            None => engine.changed.changed(&mut seen).await,
        }
    }
}
