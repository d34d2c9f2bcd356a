//! Finds partitions that are not being read: no member owns them, or their fetches return nothing.

use std::collections::{BTreeSet, HashMap};
use std::time::Instant;

use procession_core::{Event, Offset, PartitionId};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::PollLoop;
use crate::config::Protocol;
use crate::group::state::{Remedy, Stalled};
use crate::native::PartitionOffset;
use crate::support::{number, partition_id};

/// The most partitions that a message names.
const NAMED_MAX: usize = 10;

impl PollLoop {
    /// Starts the checks that are due.
    pub(super) fn check_unread(&mut self, now: Instant) {
        if self.coverage.take_due(now) && !self.request_assignments() {
            self.coverage.checked(None, now);
        }
        if now < self.starvation.sample_at() {
            return;
        }
        // librdkafka may fetch nothing during a rebalance. It reports a quota itself, under which a lookup would time
        // out and a new client would not help.
        let is_steady = self.assignment.is_steady() && !self.client.is_throttled();
        let positions = self.buffers.unpaused().filter(|_| is_steady);
        let Stalled { suspected, starved } = self.starvation.sample(positions, now);
        if !starved.is_empty() {
            self.on_starved(starved);
        } else if !suspected.is_empty() {
            self.request_ends(&suspected);
        }
        self.publish_unread();
    }

    pub(super) fn on_described(&mut self, assigned: Result<Vec<PartitionOffset>, Code>) {
        if assigned.is_ok() {
            self.connectivity.responded();
        }
        let assigned = assigned.ok().filter(|_| self.assignment.is_steady());
        let unowned = assigned.map(|assigned| self.unowned(&assigned));
        let is_covered = unowned.as_ref().map(|unowned| unowned.is_empty() && !self.has_foreign);
        let remedy = self.coverage.checked(is_covered, Instant::now());
        self.publish_unread();
        let partitions = unowned.unwrap_or_default();
        match remedy {
            Some(Remedy::Rebalance) => {
                tracing::warn!(target: "procession::kafka", subscription = self.join_config.group,
                    "the group's assignment does not match this static member's topics; leaving \
                     and joining again to force a rebalance");
                self.has_foreign = false;
                self.assignment.resubscribe();
                self.check("join again", self.client.resubscribe(&self.join_config.topics));
            }
            Some(Remedy::Report) => {
                let why = format!(
                    "no member of the consumer group owns {}; check that all members subscribe to \
                     the same topics and may read them, then restart one to force a rebalance",
                    self.names(&partitions)
                );
                self.inlet.event(Event::Unread { partitions, why });
            }
            None => {}
        }
    }

    fn unowned(&self, assigned: &[PartitionOffset]) -> Vec<PartitionId> {
        let assigned: BTreeSet<_> = self.partitions(assigned).into_iter().collect();
        let logs = self.join_config.partitions.iter().enumerate();
        logs.flat_map(|(log, count)| (0..count.cast_signed()).map(move |n| partition_id(log, n)))
            .filter(|partition| !assigned.contains(partition))
            .collect()
    }

    pub(super) fn on_ends(&mut self, ends: HashMap<(String, i32), u64>) {
        for ((topic, number), end) in ends {
            if let Some(log) = self.log_of(&topic) {
                self.starvation.found_end(partition_id(log, number), Offset::new(end));
            }
        }
    }

    /// Replaces the client with one that waits longer, since the wait cannot change while it runs.
    fn on_starved(&mut self, partitions: Vec<PartitionId>) {
        let cause = format!(
            "fetches from {} return nothing within {:?}, although there are records",
            self.names(&partitions),
            self.join_config.chosen_fetch_wait()
        );
        // KIP-848 refuses a second client with the same instance id.
        let is_replaceable =
            !self.client.is_static() || self.join_config.options.protocol != Protocol::Consumer;
        if is_replaceable && self.join_config.lengthen_fetch_wait() {
            tracing::warn!(target: "procession::kafka", subscription = self.join_config.group,
                "{cause}; joining again with a `fetch.wait.max.ms` of {}",
                self.join_config.fetch_wait.as_millis());
            self.assignment.retire_client();
            self.replace_client();
        } else if self.starvation.report() {
            self.publish_unread();
            let why = format!("{cause}; if they are in tiered storage, raise `fetch.wait.max.ms`");
            self.inlet.event(Event::Unread { partitions, why });
        }
    }

    pub(super) fn publish_unread(&self) {
        self.mailbox.set_has_unread(self.coverage.is_reported() || self.starvation.is_reported());
    }

    /// Names partitions as Kafka's tools do.
    fn names(&self, partitions: &[PartitionId]) -> String {
        let name = |it: &PartitionId| format!("{}-{}", self.topic(*it), number(*it));
        let names: Vec<_> = partitions.iter().take(NAMED_MAX).map(name).collect();
        names.join(", ") + if partitions.len() > NAMED_MAX { " and others" } else { "" }
    }
}
