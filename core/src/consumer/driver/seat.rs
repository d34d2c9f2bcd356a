//! Drives the member's seat, and gives it up for as long as the member must stay out of its subscription.

use std::pin::pin;
use std::sync::Arc;

use futures::future::{join, select};

use super::shutdown::{LEAVE_WITHIN, stop_at_end};
use super::wait::{sleep, until};
use super::{Driver, EngineInlet};
use crate::consumer::engine::Engine;
use crate::membership::{Inlet, Seat, Subscription};
use crate::runtime::later;

impl Driver {
    /// Returns only after an error, which stops the consumer.
    pub(super) async fn drive_seat(&self, seat: &mut Option<Arc<dyn Seat>>) {
        let engine = &self.engine;
        while let Some(current) = seat.clone() {
            let drive =
                join(stop_at_end(engine, &*current), async { engine.fail(current.drive().await) });
            let drive = async {
                drive.await;
                std::future::pending::<()>().await;
            };
            select(pin!(drive), Box::pin(hand_over(engine))).await;
            *seat = None;
            leave(engine, current).await;
            until_presence(engine, false).await;
            let inlet = Arc::new(EngineInlet(Arc::clone(engine)));
            match self.membership.join(&self.current_subscription(), inlet).await {
                Ok(joined) => {
                    let joined = Arc::clone(seat.insert(joined.into()));
                    engine.update(|state, effects| state.joined(joined, effects));
                }
                Err(error) => engine.fail(error),
            }
        }
    }

    /// A membership numbers the logs from zero. It finds those after a removed one again by its pattern.
    fn current_subscription(&self) -> Subscription {
        let mut subscription = self.subscription.clone();
        subscription.logs.clear();
        for (id, log) in self.engine.logs() {
            if id.get() as usize == subscription.logs.len() {
                subscription.logs.push(log);
            } else {
                self.engine.remove_log(id);
            }
        }
        subscription
    }
}

pub(super) async fn until_presence(engine: &Engine, stays_out: bool) {
    until(engine, || {
        (engine.locked(|state| state.presence().stays_out) == stays_out).then_some(())
    })
    .await;
}

/// Waits until the member must leave, then drains and commits.
async fn hand_over(engine: &Arc<Engine>) {
    if !engine.options().may_leave() {
        return std::future::pending().await;
    }
    until_presence(engine, true).await;
    let partitions: Vec<_> =
        engine.locked(|state| state.assignment().owned_and_pending().collect());
    engine.drain(&partitions, engine.options().handoff_within).await;
    // The commit reports its own failure, after which the next owner repeats some records.
    select(EngineInlet(Arc::clone(engine)).settle(&partitions), pin!(sleep(engine, LEAVE_WITHIN)))
        .await;
}

async fn leave(engine: &Engine, seat: Arc<dyn Seat>) {
    let release_all = || {
        engine.release(
            &engine.locked(|state| state.assignment().owned_and_pending().collect::<Vec<_>>()),
        );
    };
    release_all();
    let now = engine.runtime.now();
    drop(engine.update(|state, effects| state.left(now, effects)));
    if let Err(error) = seat.leave(later(now, LEAVE_WITHIN)).await {
        tracing::warn!(subscription = &*engine.config.subscription, "{error}");
    }
    // A rebalance may have assigned more meanwhile.
    release_all();
}
