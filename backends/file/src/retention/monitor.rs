//! Warns of subscriptions that pin segments and have no members, and reports all pins as gauges.

use std::collections::BTreeMap;
use std::sync::Arc;

use procession_core::LETTERS_SUBSCRIPTION;

use super::policy::Decision;
use super::report::Pin;

/// How long the log must be open, and the subscription without a commit, so that a restart causes no warning.
const GRACE_MS: i64 = 10_000;
const REPEAT_AFTER_MS: i64 = 3_600_000;

/// Times are wall time in ms.
#[derive(Debug)]
pub(crate) struct PinMonitor {
    log: Arc<str>,
    /// The time of the first decision, which follows the opening of the log.
    started: Option<i64>,
    /// The subscriptions that were warned of in the last hour, and when.
    warned: BTreeMap<Arc<str>, i64>,
    /// By subscription and state.
    #[cfg(feature = "metrics")]
    gauges: BTreeMap<(Arc<str>, &'static str), metrics::Gauge>,
}

impl PinMonitor {
    pub(crate) const fn new(log: Arc<str>) -> Self {
        Self {
            log,
            started: None,
            warned: BTreeMap::new(),
            #[cfg(feature = "metrics")]
            gauges: BTreeMap::new(),
        }
    }

    /// Reports the pins of a decision, and makes the next one due when a warning is.
    pub(crate) fn report(&mut self, decision: &mut Decision, now: i64) {
        #[cfg(feature = "metrics")]
        self.set_gauges(decision);
        for pin in self.abandoned(decision, now) {
            if &*pin.subscription == LETTERS_SUBSCRIPTION {
                tracing::warn!(
                    log = &*self.log,
                    "unfinished letters keep {:.1} MiB that retention would remove; redrive or discard the oldest \
                     keys in `procession parked list` and `procession dead list`, and run their subscription",
                    pin.bytes as f64 / f64::from(1 << 20)
                );
                continue;
            }
            tracing::warn!(
                log = &*self.log,
                subscription = &*pin.subscription,
                "the subscription has no members, and keeps {:.1} MiB that retention would remove; run it, or delete it \
                 with `procession remove-subscription`",
                pin.bytes as f64 / f64::from(1 << 20)
            );
        }
    }

    /// The pins to warn of now.
    fn abandoned(&mut self, decision: &mut Decision, now: i64) -> Vec<Pin> {
        let started = *self.started.get_or_insert(now);
        self.warned.retain(|_, at| now.saturating_sub(*at) < REPEAT_AFTER_MS);
        let (mut abandoned, mut waits) = (Vec::new(), Vec::new());
        for pin in decision.pins.iter().filter(|it| !self.warned.contains_key(&it.subscription)) {
            let Some(moved) = decision.stopped.get(&pin.subscription) else { continue };
            match started.max(*moved).saturating_add(GRACE_MS) {
                due if due <= now => abandoned.push(pin.clone()),
                due => waits.push(due),
            }
        }
        decision.wake_at(waits.into_iter().min());
        self.warned.extend(abandoned.iter().map(|pin| (Arc::clone(&pin.subscription), now)));
        abandoned
    }

    /// Registers the gauges each time, so the recorder may be installed late.
    #[cfg(feature = "metrics")]
    fn set_gauges(&mut self, decision: &Decision) {
        const NAME: &str = "procession.retention.held_bytes";
        const DESCRIPTION: &str = "Bytes that a subscription keeps beyond the retention limits.";
        let mut ended = std::mem::take(&mut self.gauges);
        for Pin { subscription, bytes, .. } in &decision.pins {
            let state =
                if decision.stopped.contains_key(subscription) { "stopped" } else { "running" };
            metrics::describe_gauge!(NAME, metrics::Unit::Bytes, DESCRIPTION);
            let held = metrics::gauge!(NAME, "messaging.destination.name" => Arc::clone(&self.log),
                "messaging.consumer.group.name" => Arc::clone(subscription), "procession.state" => state);
            held.set(*bytes as f64);
            let labels = (Arc::clone(subscription), state);
            ended.remove(&labels);
            self.gauges.insert(labels, held);
        }
        ended.values().for_each(|it| it.set(0.0));
    }
}

#[cfg(feature = "metrics")]
impl Drop for PinMonitor {
    fn drop(&mut self) {
        self.gauges.values().for_each(|it| it.set(0.0));
    }
}

#[cfg(test)]
mod tests {
    use procession_core::{Offset, Partition};

    use super::*;

    /// The number of warnings, and when the next decision is due. `moved` is `None` if it has members.
    fn check(monitor: &mut PinMonitor, moved: Option<i64>, now: i64) -> (usize, Option<i64>) {
        let (partition, offset) = (Partition::new(0), Offset::ZERO);
        let mut decision = Decision {
            pins: vec![Pin { subscription: "look".into(), partition, offset, bytes: 1 }],
            stopped: moved.map(|moved| ("look".into(), moved)).into_iter().collect(),
            ..Decision::default()
        };
        (monitor.abandoned(&mut decision, now).len(), decision.due)
    }

    #[test]
    fn a_stopped_subscription_is_warned_of_after_the_grace_and_then_once_an_hour() {
        let monitor = &mut PinMonitor::new("orders".into());
        assert_eq!(check(monitor, Some(0), 50_000), (0, Some(60_000)));
        assert_eq!(check(monitor, None, 60_000), (0, None));
        assert_eq!(check(monitor, Some(55_000), 60_000), (0, Some(65_000)));
        assert_eq!(check(monitor, Some(55_000), 65_000), (1, None));
        assert_eq!(check(monitor, Some(55_000), 64_999 + REPEAT_AFTER_MS), (0, None));
        assert_eq!(check(monitor, Some(55_000), 65_000 + REPEAT_AFTER_MS), (1, None));
    }
}
