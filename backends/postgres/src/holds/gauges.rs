//! Reports a log's holds to the recorder of the `metrics` crate.

use std::collections::BTreeMap;
use std::sync::Arc;

use metrics::{Gauge, Unit, describe_gauge, gauge};

use super::Holds;

const HELD_BYTES: &str = "procession.retention.held_bytes";
const HELD_TRANSACTIONS: &str = "procession.postgres.vacuum.held_transactions";
const LOG: &str = "messaging.destination.name";

/// Its gauges become 0 when their hold has ended, and when it is dropped.
pub(super) struct Gauges {
    log: Arc<str>,
    /// By subscription and state.
    retention: BTreeMap<(Arc<str>, &'static str), Gauge>,
    vacuum: Gauge,
}

impl Gauges {
    pub(super) fn new(log: &Arc<str>) -> Self {
        Self { log: Arc::clone(log), retention: BTreeMap::new(), vacuum: Gauge::noop() }
    }

    /// Registers the gauges each time, so the recorder may be installed late.
    pub(super) fn set(&mut self, holds: &Holds) {
        describe_gauge!(
            HELD_BYTES,
            Unit::Bytes,
            "Bytes that a subscription keeps beyond the retention limits."
        );
        describe_gauge!(
            HELD_TRANSACTIONS,
            "Transactions since an old snapshot that holds back vacuum."
        );
        let vacuum = gauge!(HELD_TRANSACTIONS, LOG => Arc::clone(&self.log));
        vacuum.set(holds.vacuum.as_ref().map_or(0.0, |it| it.transactions as f64));
        self.vacuum = vacuum;
        let mut ended = std::mem::take(&mut self.retention);
        for hold in &holds.retention {
            let state = if hold.has_members { "running" } else { "stopped" };
            let held = gauge!(HELD_BYTES, LOG => Arc::clone(&self.log),
                "messaging.consumer.group.name" => Arc::clone(&hold.subscription), "procession.state" => state);
            held.set(hold.bytes as f64);
            let labels = (Arc::clone(&hold.subscription), state);
            ended.remove(&labels);
            self.retention.insert(labels, held);
        }
        ended.values().for_each(|it| it.set(0.0));
    }
}

impl Drop for Gauges {
    fn drop(&mut self) {
        self.retention.values().chain([&self.vacuum]).for_each(|it| it.set(0.0));
    }
}
