//! A log with lagging and healthy keys, and the check that each record is handled once and in order.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use procession::{LogInfo, Record, Summary};
use serde::{Deserialize, Serialize};

use crate::records::{Checker, Keys, Records};

pub(crate) const PAYLOAD_BYTES: usize = 100;

/// A deterministic sequence of records. Lagging keys are numbered from 0, and healthy keys follow.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Workload {
    pub(crate) lagging: Share,
    pub(crate) healthy: Share,
    pub(crate) layout: Layout,
    /// Whether every key is in the partition of key 0.
    pub(crate) one_partition: bool,
}

/// Records that are assigned to keys round robin.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Share {
    pub(crate) keys: u32,
    pub(crate) records: u64,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Layout {
    /// All lagging records come first.
    Front,
    /// Healthy records are evenly spaced, and the last record is one of them.
    Interleaved,
}

impl Workload {
    pub(crate) const fn records(&self) -> u64 {
        self.lagging.records + self.healthy.records
    }

    /// The name of each key, by its number.
    pub(crate) fn keys(&self, log: &LogInfo) -> Vec<String> {
        let partition = |key: &str| log.router.route(key.as_bytes(), log.partitions);
        let first = partition(&key_name(0));
        let names =
            (0..).map(key_name).filter(|key| !self.one_partition || partition(key) == first);
        names.take((self.lagging.keys + self.healthy.keys) as usize).collect()
    }

    /// The record at `index`. `due` is when it is scheduled to be sent.
    pub(crate) fn record(&self, keys: &[String], index: u64, due: Duration) -> Record {
        let (key, payload) = self.payload(index, due);
        Record::new(keys[key as usize].clone(), payload)
    }

    /// Uses the format of benches/kafka, so that its Java consumers can read the topic.
    fn payload(&self, index: u64, due: Duration) -> (u32, Vec<u8>) {
        let healthy_before = |index: u64| match self.layout {
            Layout::Front => index.saturating_sub(self.lagging.records),
            Layout::Interleaved => index * self.healthy.records / self.records(),
        };
        let before = healthy_before(index);
        let (first_key, keys, number) = if healthy_before(index + 1) > before {
            (self.lagging.keys, u64::from(self.healthy.keys), before)
        } else {
            (0, u64::from(self.lagging.keys), index - before)
        };
        let key = first_key + (number % keys) as u32;
        let mut payload = Vec::with_capacity(PAYLOAD_BYTES);
        payload.extend(key.to_be_bytes());
        for field in [number / keys, index, due.as_micros() as u64] {
            payload.extend(field.to_be_bytes());
        }
        payload.resize(PAYLOAD_BYTES, b'x');
        (key, payload)
    }
}

pub(crate) fn key_name(number: u32) -> String {
    format!("key-{number:06}")
}

pub(crate) fn key_number(name: &str) -> Option<u32> {
    name.strip_prefix("key-")?.parse().ok()
}

/// Detects gaps, repeats, reordering and overlapping turns.
pub(crate) struct Audit {
    workload: Workload,
    lagging: Checker,
    healthy: Checker,
}

/// A turn that has started.
pub(crate) struct Started {
    pub(crate) key: u32,
    pub(crate) is_lagging: bool,
    pub(crate) due: Duration,
    number: u64,
}

impl Audit {
    pub(crate) fn new(workload: Workload) -> Self {
        let checker = |Share { keys, records: count }| {
            let keys = Keys::Cycle(keys.into());
            Checker::new(Records { count, payload_bytes: PAYLOAD_BYTES, keys }, 0..count)
        };
        Self { workload, lagging: checker(workload.lagging), healthy: checker(workload.healthy) }
    }

    pub(crate) fn start(&self, payload: &[u8]) -> Result<Started> {
        ensure!(payload.len() == PAYLOAD_BYTES, "a payload has {} bytes", payload.len());
        let key = u32::from_be_bytes(payload[..4].try_into()?);
        let sequence = u64::from_be_bytes(payload[4..12].try_into()?);
        let due = Duration::from_micros(u64::from_be_bytes(payload[20..28].try_into()?));
        let Workload { lagging, healthy, .. } = self.workload;
        let is_lagging = key < lagging.keys;
        let (first_key, keys) =
            if is_lagging { (0, lagging.keys) } else { (lagging.keys, healthy.keys) };
        let number = sequence * u64::from(keys) + u64::from(key - first_key);
        self.checker(is_lagging).start_number(number).with_context(|| format!("key {key}"))?;
        Ok(Started { key, is_lagging, due, number })
    }

    pub(crate) fn end(&self, turn: &Started) {
        self.checker(turn.is_lagging).end(turn.number);
    }

    pub(crate) fn fail(&self, turn: &Started) {
        self.checker(turn.is_lagging).fail(turn.number);
    }

    pub(crate) fn healthy_finished(&self) -> bool {
        self.healthy.missing() == 0
    }

    pub(crate) fn healthy_handled(&self) -> u64 {
        self.healthy.handled()
    }

    pub(crate) fn missing(&self) -> u64 {
        self.lagging.missing() + self.healthy.missing()
    }

    /// Checks that every record was handled, and that the consumer counted the same number.
    pub(crate) fn finish(&self, summary: &Summary) -> Result<()> {
        let (missing, done, records) =
            (self.missing(), summary.records_done, self.workload.records());
        let parked = summary.records_parked;
        ensure!(
            missing == 0,
            "the consumer ended with {missing} records not handled, {parked} parked"
        );
        ensure!(done == records, "the consumer reports {done} records, but {records} were handled");
        Ok(())
    }

    const fn checker(&self, is_lagging: bool) -> &Checker {
        if is_lagging { &self.lagging } else { &self.healthy }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn workload(layout: Layout) -> Workload {
        let (lagging, healthy) = (Share { keys: 1, records: 6 }, Share { keys: 2, records: 3 });
        Workload { lagging, healthy, layout, one_partition: false }
    }

    #[test]
    fn each_layout_places_the_healthy_keys_and_passes_the_audit() {
        let front = (Layout::Front, [0, 0, 0, 0, 0, 0, 1, 2, 1]);
        for (layout, expected) in [front, (Layout::Interleaved, [0, 0, 1, 0, 0, 2, 0, 0, 1])] {
            let (workload, audit) = (workload(layout), Audit::new(workload(layout)));
            for (index, key) in (0..).zip(expected) {
                let turn = audit.start(&workload.payload(index, Duration::ZERO).1).unwrap();
                assert_eq!((turn.key, turn.is_lagging), (key, key == 0));
                audit.end(&turn);
            }
            assert_eq!(audit.missing(), 0);
        }
    }

    #[test]
    fn a_record_that_overtakes_another_of_its_key_is_an_error() {
        let workload = workload(Layout::Front);
        for index in [1, 8] {
            assert!(
                Audit::new(workload).start(&workload.payload(index, Duration::ZERO).1).is_err()
            );
        }
    }

    #[test]
    fn unhandled_records_are_an_error() {
        assert!(Audit::new(workload(Layout::Front)).finish(&Summary::default()).is_err());
    }
}
