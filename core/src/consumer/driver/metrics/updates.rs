//! Queues the calls to the recorder, so that they can be made in short steps.

use std::collections::VecDeque;

use crate::metrics::{Distribution, Labels, Metric};

/// The most values that one histogram gets in one publication. Recorders spend tens of nanoseconds on each, even in
/// `record_many`, so weights would not reduce the cost.
const VALUES_MAX: u64 = 100_000;
/// The work of one step, in histogram values: about 50 µs.
const STEP: usize = 1_024;
/// Looking up a series costs about as much as this many values.
const LOOKUP: usize = 8;

/// Each update registers its series again, so a recorder may expire idle ones.
#[derive(Default)]
pub(super) struct Updates(VecDeque<(&'static Metric, Labels, Change)>);

enum Change {
    Increment(u64),
    Set(f64),
    Record(f64, usize),
}

impl Updates {
    pub(super) fn increment(&mut self, metric: &'static Metric, labels: &Labels, by: u64) {
        self.0.push_back((metric, labels.clone(), Change::Increment(by)));
    }

    pub(super) fn set(&mut self, metric: &'static Metric, labels: &Labels, value: f64) {
        self.0.push_back((metric, labels.clone(), Change::Set(value)));
    }

    pub(super) fn record(&mut self, metric: &'static Metric, labels: &Labels, all: &Distribution) {
        // Creates the series even if it has no value yet.
        self.0.push_back((metric, labels.clone(), Change::Record(0.0, 0)));
        for (value, count) in all.values(VALUES_MAX) {
            let parts = (0..count).step_by(STEP).map(|done| STEP.min(count - done));
            self.0.extend(parts.map(|part| (metric, labels.clone(), Change::Record(value, part))));
        }
    }

    /// Makes the next few calls, in order. Returns whether more remain.
    pub(super) fn apply_some(&mut self) -> bool {
        let mut work = 0;
        while work < STEP
            && let Some((metric, labels, change)) = self.0.pop_front()
        {
            work += LOOKUP;
            match change {
                Change::Increment(by) => metric.counter(&labels).increment(by),
                Change::Set(value) => metric.gauge(&labels).set(value),
                Change::Record(value, count) => {
                    metric.histogram(&labels).record_many(value, count);
                    work += count;
                }
            }
        }
        !self.0.is_empty()
    }
}
