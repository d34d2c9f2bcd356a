//! The batches that one client holds, until each of their records has a report.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::Partition;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::backlog::Records;
use super::record::InFlightRecord;
use crate::native::{DeliveryReport, Producer};

/// The report of a record that was not stored only because of another in its batch.
pub(super) const BYSTANDER: DeliveryReport = DeliveryReport::Refused(Code::InvalidDifferentRecord);

#[derive(Default)]
pub(super) struct Flights(BTreeMap<Partition, Flight>);

pub(super) struct Flight {
    pub(super) partition: Partition,
    pub(super) reports: Vec<(Arc<InFlightRecord>, DeliveryReport)>,
    pub(super) deadline: Option<Instant>,
    /// A batch has failed meanwhile, after which librdkafka starts a new producer epoch. The broker does not recognize
    /// a retry in that epoch as a repeat.
    pub(super) spans_epochs: bool,
    /// The broker has said which records are invalid.
    pub(super) names_culprits: bool,
    unreported: usize,
}

impl Flights {
    /// Hands each batch to the client so that it becomes one request.
    pub(super) fn send(
        &mut self,
        client: &Producer<InFlightRecord>,
        topic: &str,
        batches: Vec<(Records, Option<Instant>)>,
    ) {
        let several = batches.iter().filter(|(records, _)| records.len() > 1);
        let paused = client.pause(topic, several.map(|(records, _)| records[0].partition()));
        for (records, deadline) in batches {
            let partition = records[0].partition();
            // A client cannot pause a partition before it has the topic's metadata.
            let count = if paused.contains(partition) { records.len() } else { 1 };
            let mut flight = Flight {
                partition,
                reports: Vec::with_capacity(records.len()),
                deadline,
                spans_epochs: false,
                names_culprits: false,
                unreported: 0,
            };
            let mut failed_keys = HashSet::new();
            for (index, record) in records.into_iter().enumerate() {
                let follows_failure = !failed_keys.is_empty()
                    && record.group().is_some_and(|group| failed_keys.contains(&group));
                if index >= count || follows_failure {
                    flight.reports.push((record, BYSTANDER));
                } else if let Err(code) = client.send(&record) {
                    failed_keys.extend(record.group());
                    flight.reports.push((record, DeliveryReport::Refused(code)));
                } else {
                    flight.unreported += 1;
                }
            }
            self.0.insert(partition, flight);
        }
    }

    /// Collects all reports that are ready, and waits up to `timeout` for the first unless a batch has ended already.
    pub(super) fn poll(&mut self, client: &Producer<InFlightRecord>, mut timeout: Duration) {
        if self.0.values().any(|flight| flight.unreported == 0) {
            timeout = Duration::ZERO;
        }
        loop {
            // One poll reports on one batch.
            let mut has_failed = None;
            client.poll(std::mem::take(&mut timeout), |record, report| {
                has_failed = Some(!matches!(report, DeliveryReport::Stored(_)));
                self.report(record, report);
            });
            match has_failed {
                Some(true) => self.note_new_epoch(),
                Some(false) => {}
                None => return,
            }
        }
    }

    /// Takes all records back from the client, which must not be used again.
    pub(super) fn purge(&mut self, client: &Producer<InFlightRecord>) {
        client.purge_all(|record, report| {
            if !matches!(report, DeliveryReport::Stored(_)) {
                self.note_new_epoch();
            }
            self.report(record, report);
        });
        // A record that is still unreported gets its outcome when the client is dropped.
        self.0.values_mut().for_each(|flight| flight.unreported = 0);
    }

    /// Removes the batches whose reports are complete.
    pub(super) fn take_ended(&mut self) -> impl Iterator<Item = Flight> {
        self.0.extract_if(.., |_, flight| flight.unreported == 0).map(|(_, flight)| flight)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn first_deadline(&self) -> Option<Instant> {
        self.0.values().filter_map(|flight| flight.deadline).min()
    }

    fn note_new_epoch(&mut self) {
        let unfinished = self.0.values_mut().filter(|flight| flight.unreported > 0);
        unfinished.for_each(|flight| flight.spans_epochs = true);
    }

    fn report(&mut self, record: Arc<InFlightRecord>, report: DeliveryReport) {
        let Some(flight) = self.0.get_mut(&record.partition()) else {
            unreachable!("a batch is kept until all its records are reported");
        };
        flight.unreported -= 1;
        flight.names_culprits |= report == BYSTANDER;
        flight.reports.push((record, report));
    }
}
