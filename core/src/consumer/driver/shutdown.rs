//! Decides when `until_end` is complete, and drains the consumer when it stops.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};

use super::dead_letter::flush_control_records;
use super::wait::{changed_before, sleep, until, until_stopping};
use crate::consumer::engine::Engine;
use crate::consumer::state::StopReason;
use crate::membership::Seat;
use crate::signal::Seen;

/// How long a worker gets to drop a cancelled turn. A turn that takes longer is blocked in its poll, and the
/// consumer ends without it.
const CANCEL_WITHIN: Duration = Duration::from_secs(1);

/// Stops the consumer under `until_end`, once the other members have finished their partitions too.
pub(super) async fn stop_at_end(engine: &Engine, seat: &dyn Seat) {
    let ends_of_others = || engine.locked(|state| state.ends_of_others());
    loop {
        let ends = until(engine, ends_of_others).await;
        // A partition may be assigned to this member meanwhile, or a group released.
        let changed = until(engine, || (ends_of_others().as_ref() != Some(&ends)).then_some(()));
        let finished = ends.is_empty()
            || matches!(select(seat.others_end(&ends), pin!(changed)).await, Either::Left(_));
        let now = engine.runtime.now();
        if finished && engine.update(|state, effects| state.stop_at_end(now, effects)) {
            return;
        }
    }
}

/// Waits for a reason to stop, then for the running turns.
pub(super) async fn drain_on_stop(engine: &Arc<Engine>) {
    let reason = until_stopping(engine).await;
    let within = engine.options().drain_within;
    let has_open_turns = || engine.locked(|state| state.open_turns()) > 0;
    engine.drain(&engine.partitions(), within).await;
    if has_open_turns() && reason != StopReason::End {
        engine.cancel_turns();
    }
    let now = engine.runtime.now();
    engine.update(|state, effects| state.cancel_writes(|_| true, now, effects));
    let (mut seen, mut timer) = (Seen::default(), engine.runtime.timer());
    while has_open_turns()
        && changed_before(engine, &mut seen, &mut *timer, now + CANCEL_WITHIN).await
    {}
    // Redriven records whose result is not stored in time run again.
    select(pin!(flush_control_records(engine)), pin!(sleep(engine, within))).await;
    engine.update(|state, effects| state.set_drained(effects));
}
