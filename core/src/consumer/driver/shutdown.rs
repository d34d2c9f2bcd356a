//! Decides when `until_end` is complete, and shuts the consumer down: drain, commit, leave.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{Either, select};

use super::commit::{RETRY_AFTER, commit, commit_loop};
use super::dead_letter::{flush_control_records, write_last_summaries};
use super::wait::{changed_before, sleep, sleep_until, until, until_stopping};
use crate::consumer::engine::Engine;
use crate::consumer::state::StopReason;
use crate::membership::Seat;
use crate::runtime::later;
use crate::signal::Seen;
use crate::{Error, ErrorKind};

/// How long a worker gets to drop a cancelled turn. A turn that takes longer is blocked in its poll, and the
/// consumer ends without it.
pub(super) const CANCEL_WITHIN: Duration = Duration::from_secs(1);
/// The minimum timeout of the last commit, even when `drain_within` has passed. A Kafka group may need two
/// heartbeats to complete a rebalance.
const COMMIT_WITHIN: Duration = Duration::from_secs(6);
/// The minimum timeout for leaving. A Kafka group may need this long to answer a join and then a leave.
pub(super) const LEAVE_WITHIN: Duration = Duration::from_secs(12);
/// The timeout for leaving after the last commit ran out of time, since the coordinator is probably down too.
const LEAVE_AFTER_OUTAGE_WITHIN: Duration = Duration::from_secs(1);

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

/// Commits until the consumer stops, then drains and commits once more. Returns the deadline for leaving, and the
/// end of `drain_within`.
///
/// All steps share one `drain_within`, because a supervisor allows one grace period for all of them.
pub(super) async fn commit_until_stopped(engine: &Arc<Engine>) -> (Instant, Instant) {
    let deadline = match select(pin!(commit_loop(engine)), pin!(drain_on_stop(engine))).await {
        Either::Left((never, _)) => match never {},
        Either::Right((deadline, _)) => deadline,
    };
    let result = last_commit(engine, deadline).await;
    let is_outage = result.as_ref().is_err_and(Error::is_transient);
    match result {
        Ok(()) => write_last_summaries(engine, deadline).await,
        Err(error) => engine.fail(error),
    }
    let now = engine.runtime.now();
    let leave_by = if is_outage {
        later(now, LEAVE_AFTER_OUTAGE_WITHIN)
    } else {
        deadline.max(later(now, LEAVE_WITHIN))
    };
    (leave_by, deadline)
}

/// Waits for a reason to stop, then for the running turns. Returns when `drain_within` ends, or the drain if that is later.
async fn drain_on_stop(engine: &Arc<Engine>) -> Instant {
    let reason = until_stopping(engine).await;
    let deadline = later(engine.runtime.now(), engine.options().drain_within);
    let has_open_turns = || engine.locked(|state| state.undrained_turns()) > 0;
    drain(engine, deadline).await;
    let deadline = deadline.max(engine.runtime.now());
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
    let timeout = sleep_until(&mut *timer, retry_until(engine, deadline));
    select(pin!(flush_control_records(engine)), pin!(timeout)).await;
    engine.update(|state, effects| state.set_drained(effects));
    deadline
}

/// Waits until `deadline`, and beyond it as long as a handoff would for the turns that are not handed over. Nothing would
/// hold their keys after a cancellation, while their calls can still take effect.
async fn drain(engine: &Arc<Engine>, deadline: Instant) {
    let partitions = engine.partitions();
    let drained = engine.drain(&partitions, engine.options().handoff_within);
    let is_over = async {
        sleep_until(&mut *engine.runtime.timer(), deadline).await;
        until(engine, || (!engine.locked(|state| state.awaits_handlers())).then_some(())).await;
    };
    if matches!(select(drained, pin!(is_over)).await, Either::Right(_)) {
        // Only writes of dead letters are left, which are safe to cancel.
        engine.drain(&partitions, Duration::ZERO).await;
    }
}

/// Retries transient failures, so that a short outage of the store repeats no records.
async fn last_commit(engine: &Arc<Engine>, deadline: Instant) -> Result<(), Error> {
    let retry_until = retry_until(engine, deadline);
    let attempts = async {
        loop {
            let owned = engine.partitions();
            match commit(engine).await {
                Err(error) if !error.is_transient() => return Err(error),
                // A partition that a rebalance took is not ours to commit. Its loss was logged.
                Err(_) if engine.partitions() != owned => {}
                Err(_) if later(engine.runtime.now(), RETRY_AFTER) <= retry_until => {
                    sleep(engine, RETRY_AFTER).await;
                }
                result => return result,
            }
        }
    };
    let mut timer = engine.runtime.timer();
    let give_up_at = deadline.max(later(engine.runtime.now(), COMMIT_WITHIN));
    match select(pin!(attempts), pin!(sleep_until(&mut *timer, give_up_at))).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Err(engine.config.error(ErrorKind::Timeout).with_hint(
            "the store did not answer the last commit within `drain_within`; records that \
             finished since the previous commit may run again",
        )),
    }
}

/// Until when a write may be retried. It gets some time even if the turns have used up the `deadline`.
fn retry_until(engine: &Engine, deadline: Instant) -> Instant {
    deadline.max(later(engine.runtime.now(), engine.options().drain_within.min(COMMIT_WITHIN)))
}
