//! The metrics of a relay.

use std::time::Duration;

use metrics::{
    Label, Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};

use super::status::OutboxStatus;

const PUBLISHED: &str = "procession.outbox.published";
const BACKLOG: &str = "procession.outbox.backlog";
const OLDEST_AGE: &str = "procession.outbox.oldest_age";
const HELD_KEYS: &str = "procession.outbox.held_keys";
const RELAY_UP: &str = "procession.outbox.relay_up";
const LATENESS: &str = "procession.timers.fire_lateness";
const OVERDUE_BY: &str = "procession.timers.overdue_by";

/// Looks its series up at each use, so that a recorder may be installed after the relay has started.
pub(super) struct RelayMetrics {
    labels: [Label; 2],
}

impl RelayMetrics {
    pub(super) fn new(outbox: &str, log: &str) -> Self {
        let outbox = Label::new("procession.outbox.name", outbox.to_owned());
        Self { labels: [outbox, Label::new("messaging.destination.name", log.to_owned())] }
    }

    pub(super) fn count_published(&self, records: u64) {
        counter!(PUBLISHED, self.labels.iter()).increment(records);
    }

    pub(super) fn record_lateness(&self, lateness: &[Duration]) {
        let histogram = histogram!(LATENESS, self.labels.iter());
        lateness.iter().for_each(|it| histogram.record(*it));
    }

    pub(super) fn set_up(&self, is_up: bool) {
        describe_gauge!(
            RELAY_UP,
            "1 while the relay runs and can read its outbox, with or without the lease."
        );
        gauge!(RELAY_UP, self.labels.iter()).set(u8::from(is_up));
    }

    pub(super) fn set_status(&self, status: OutboxStatus) {
        self.set_up(true);
        self.set_gauges(status);
    }

    fn set_gauges(&self, status: OutboxStatus) {
        describe_counter!(PUBLISHED, Unit::Count, "Records that a relay published, with repeats.");
        describe_gauge!(BACKLOG, Unit::Count, "Committed records that are not published yet.");
        describe_gauge!(OLDEST_AGE, Unit::Seconds, "Age of the oldest unpublished record.");
        describe_gauge!(HELD_KEYS, Unit::Count, "Keys whose next record the log has refused.");
        describe_gauge!(
            OVERDUE_BY,
            Unit::Seconds,
            "Time since the first undelivered timer was due."
        );
        describe_histogram!(
            LATENESS,
            Unit::Seconds,
            "Time from when a record was due to its move into the outbox."
        );
        self.count_published(0);
        gauge!(OVERDUE_BY, self.labels.iter()).set(status.timers_overdue_by.as_secs_f64());
        gauge!(BACKLOG, self.labels.iter()).set(status.backlog as f64);
        gauge!(OLDEST_AGE, self.labels.iter()).set(status.oldest_age.as_secs_f64());
        gauge!(HELD_KEYS, self.labels.iter()).set(status.held_keys as f64);
    }
}

impl Drop for RelayMetrics {
    /// The gauges of a stopped relay become 0, so that `max` over all relays stays correct.
    fn drop(&mut self) {
        self.set_up(false);
        self.set_gauges(OutboxStatus::default());
    }
}
