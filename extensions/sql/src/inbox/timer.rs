//! Delivers the record of a timer only if the timer is still set.

use std::sync::Arc;
use std::time::Duration;

use procession_core::{Failure, Offset};

use super::identity::Entry;
use super::mark::outage;
use crate::database::Database;

/// What the first record of a transaction turned out to be.
pub(super) enum Checked {
    /// An ordinary record, or a duplicate.
    NoTimer,
    Delivered {
        lateness: Duration,
    },
    /// The timer was cancelled, replaced or delivered before, or it belongs to another subscription.
    Skipped,
}

impl Checked {
    /// Deletes the timer of `first`, or removes that record from the `new` ones.
    pub(super) async fn check<DB: Database>(
        transaction: &mut DB::Connection,
        subscription: &str,
        first: &Entry,
        new: &mut Vec<Offset>,
    ) -> Result<Self, Failure> {
        let Some(token) = first.timer.as_ref().filter(|_| new.first() == Some(&first.offset))
        else {
            return Ok(Self::NoTimer);
        };
        let taken = token.take::<DB>(transaction, subscription).await;
        let Some(late_ms) = taken.map_err(|error| outage("check a timer in the inbox", error))?
        else {
            new.remove(0);
            return Ok(Self::Skipped);
        };
        Ok(Self::Delivered { lateness: Duration::from_millis(late_ms.try_into().unwrap_or(0)) })
    }

    /// Call it after the commit.
    pub(super) fn report(self, subscription: &Arc<str>) {
        #[cfg(feature = "metrics")]
        let labels = || [("messaging.consumer.group.name", Arc::clone(subscription))];
        match self {
            Self::NoTimer => {}
            Self::Delivered { lateness } => {
                tracing::trace!(target: "procession::sql", subscription = &**subscription, ?lateness, "delivered a timer");
                #[cfg(feature = "metrics")]
                metrics::histogram!(LATENESS, &labels()).record(lateness);
            }
            Self::Skipped => {
                tracing::debug!(target: "procession::sql", subscription = &**subscription, "skipped a timer that is not set for this subscription");
                #[cfg(feature = "metrics")]
                metrics::counter!(SKIPPED, &labels()).increment(1);
            }
        }
    }
}

#[cfg(feature = "metrics")]
const LATENESS: &str = "procession.timers.delivery_lateness";
#[cfg(feature = "metrics")]
const SKIPPED: &str = "procession.timers.skipped";

#[cfg(feature = "metrics")]
pub(super) fn describe_metrics() {
    use metrics::{Unit, describe_counter, describe_histogram};
    describe_histogram!(LATENESS, Unit::Seconds, "Time from when a timer was due to its handler.");
    describe_counter!(
        SKIPPED,
        Unit::Count,
        "Fired timers that were cancelled, replaced or of another subscription."
    );
}
