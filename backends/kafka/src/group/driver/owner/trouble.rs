//! Handles librdkafka's errors: fatal ones, missing topics and offsets that are out of range.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use procession_core::{Claim, Error, ErrorKind, Event, Offset, OutOfRange, PartitionId};
use rdkafka::TopicPartitionList;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::Owner;
use crate::group::driver::join::MADE_ANEW;
use crate::native::Place;
use crate::support::errors::{from_code, is_cut_off, kind_of};
use crate::support::logging::passing;

/// The backoff after a failed watermark lookup.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(200);

impl Owner {
    pub(super) fn failed(&mut self, code: Code, reason: &str, place: Option<&Place>) {
        let partition = place.and_then(|place| self.partition(place));
        // `Code::Fatal` stands for an underlying error, which the client reports separately.
        let fatal = self.client.fatal_error();
        let code = fatal.filter(|_| code == Code::Fatal).unwrap_or(code);
        match (code, partition) {
            (Code::AutoOffsetReset | Code::OffsetOutOfRange, Some(partition)) => {
                // librdkafka reports the offset if it is out of range, and a negative one after
                // truncation.
                if place.is_some_and(|place| place.offset < 0) {
                    return self.log_was_cut(partition, reason);
                }
                self.stalled.push((Instant::now(), partition));
            }
            (_, Some(partition)) if is_unreadable(code) => {
                // Later records may still arrive. Accepting them would let progress skip this
                // batch.
                self.readers.stop(partition);
                let offset = place.and_then(|place| u64::try_from(place.offset).ok());
                let error = self.error(kind_of(code), partition);
                let error = error.at_offset(Offset::new(offset.unwrap_or_default()));
                self.inlet.event(Event::Failed(error.with_hint(hint(code, reason))));
            }
            // Retry only if no partition of the topic is owned. Otherwise it may have been deleted
            // and recreated, which ends the run.
            (Code::UnknownTopicOrPartition, Some(PartitionId { log, .. }))
                if !self.standing.ours().iter().any(|ours| ours.log == log) =>
            {
                tracing::warn!(target: "subscribed topic not found; retrying: {code}: {reason}", "{code}: {reason}");
                self.missing.add(log.get() as usize, Instant::now());
            }
            _ if fatal.is_some() || ends_a_run(code) && !is_cut_off(code, reason) => {
                let error = match partition {
                    Some(partition) => self.error(kind_of(code), partition),
                    None => Error::new(
                        kind_of(code),
                        format!("consume for subscription \"{}\"", self.joining.group),
                    ),
                };
                self.inlet.event(Event::Failed(error.with_hint(hint(code, reason))));
                // The join was refused, so leaving need not wait for it.
                self.standing.answered();
                if fatal.is_some() {
                    // The client can no longer commit, and another member may own the partitions.
                    let act = self.standing.lose_all();
                    self.act([act]);
                }
            }
            // librdkafka retries by itself.
            _ => passing(Some(code), reason),
        }
    }

    pub(super) fn error(&self, kind: ErrorKind, partition: PartitionId) -> Error {
        let operation = format!("consume topic \"{}\"", self.topic(partition));
        Error::new(kind, operation).in_partition(partition)
    }

    /// Ends the run after truncation: new records may reuse consumed offsets, and reading on would
    /// skip them.
    fn log_was_cut(&self, partition: PartitionId, reason: &str) {
        let Some((_, from)) = self.readers.position(partition) else { return };
        let error =
            self.error(ErrorKind::NotYetWritten, partition).at_offset(from).with_hint(format!(
                "the log was truncated by an unclean leader election, and new records may \
                 reuse offsets that were already processed; a restart resumes at the committed \
                 offset and skips those records ({reason})"
            ));
        self.inlet.event(Event::Failed(error));
    }

    /// Looks up the watermarks of stalled partitions. Not during a handoff: librdkafka would take a
    /// restart as the answer to the revocation.
    pub(super) fn go_on_with_stalled(&mut self) {
        let now = Instant::now();
        if self.handoff.is_some() || self.stalled_at().is_none_or(|at| at > now) {
            return;
        }
        let due: Vec<_> = self.stalled.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, partition) in due {
            if !self.look_for_bounds(partition) {
                self.stalled.push((now + LOOK_AGAIN_AFTER, partition));
            }
        }
    }

    pub(super) fn stalled_at(&self) -> Option<Instant> {
        self.stalled.iter().map(|(at, _)| *at).min()
    }

    /// Requests metadata for missing topics when that is due.
    pub(super) fn go_on_with_missing(&mut self) {
        // A metadata refresh may start another rebalance.
        if self.handoff.is_none() && self.missing.asks(Instant::now()) && !self.look_for_topics() {
            self.topics_seen(None);
        }
    }

    /// Handles a metadata response, and ends the run if a topic stays missing.
    pub(super) fn topics_seen(&mut self, known: Option<BTreeSet<String>>) {
        let topics = &self.joining.topics;
        let knows = known.map(|known| move |topic: usize| known.contains(&topics[topic]));
        if let Some(gone) = self.missing.answered(knows, Instant::now()) {
            let error =
                Error::new(ErrorKind::NotFound, format!("consume topic \"{}\"", topics[gone]));
            let hint = "the topic does not exist on the brokers; create it and connect again";
            self.inlet.event(Event::Failed(error.with_hint(hint)));
        }
    }

    pub(super) fn recreated(&self, topic: &str) {
        let error = Error::new(ErrorKind::NotFound, format!("consume topic \"{topic}\""));
        self.inlet.event(Event::Failed(error.with_hint(MADE_ANEW)));
    }

    /// Applies the `out_of_range` policy to a stalled partition, given its watermarks.
    pub(super) fn out_of_range(
        &mut self,
        (claim, from): (Claim, Offset),
        bounds: Result<(Offset, Offset), Code>,
    ) {
        let (partition, now) = (claim.partition, Instant::now());
        // A revocation is pending, and a restart would be taken as its answer.
        if self.handoff.is_some() || self.client.assignment_lost() {
            return self.stalled.push((now + LOOK_AGAIN_AFTER, partition));
        }
        // The watermarks apply to the position at the time of the request, not to the current one.
        let position = self.readers.position(partition).filter(|(now, _)| *now == claim);
        let Some((_, position)) = position else { return };
        let (low, high) = match bounds {
            Ok(bounds) => bounds,
            Err(code) if self.ledger.may_pass(code, now) => {
                return self.stalled.push((now + LOOK_AGAIN_AFTER, partition));
            }
            Err(code) => {
                let error =
                    from_code("fetch the partition's watermarks", code).in_partition(partition);
                return self.inlet.event(Event::Failed(error));
            }
        };
        let to = match self.out_of_range {
            _ if (low..=high).contains(&from) => position,
            _ if from > high => {
                let error = self
                    .error(ErrorKind::NotYetWritten, partition)
                    .at_offset(from)
                    .with_hint(format!(
                        "the log ends at offset {high}, below the consumer's position; if the \
                         topic was recreated, connect again to read it from its first record; \
                         otherwise reset the subscription with `KafkaStore::forget`"
                    ));
                self.inlet.event(Event::Failed(error));
                // Do not commit: progress of the old topic would apply to the new one.
                let act = self.standing.lose(vec![partition]);
                return self.act([act]);
            }
            OutOfRange::Earliest => low,
            OutOfRange::Latest => high,
            _ => {
                let error = self.error(ErrorKind::Trimmed, partition).at_offset(from).with_hint(
                    "records were deleted before this subscription processed them; set \
                     `ConsumerBuilder::out_of_range` to continue without them",
                );
                return self.inlet.event(Event::Failed(error));
            }
        };
        if to > position {
            self.inlet.event(Event::Skipped { claim, from: position, to });
            self.readers.pass(partition, to);
        }
        let result = self.read_anew(partition, to);
        self.check("restart fetching", result);
    }

    /// Restarts a partition's fetcher at `from`.
    pub(super) fn read_anew(&self, partition: PartitionId, from: Offset) -> Result<(), Code> {
        let mut list = TopicPartitionList::new();
        self.add(&mut list, partition, from);
        if self.client.is_incremental() {
            self.client.incremental_unassign(&list)?;
        }
        self.assign_also(&list)
    }
}

/// Whether an error is permanent.
fn ends_a_run(code: Code) -> bool {
    matches!(kind_of(code), ErrorKind::NotFound | ErrorKind::Denied | ErrorKind::Config)
}

/// Whether a batch can never be decoded. librdkafka skips some such batches and refetches others
/// forever.
const fn is_unreadable(code: Code) -> bool {
    matches!(kind_of(code), ErrorKind::Corrupt | ErrorKind::Unsupported)
}

/// The hint for an error that ends the run.
fn hint(code: Code, reason: &str) -> String {
    match code {
        Code::InconsistentGroupProtocol => {
            "other members of the consumer group use a different assignment strategy; select \
             theirs with `KafkaOptions::protocol`"
                .to_owned()
        }
        Code::InvalidSessionTimeout => {
            "`session.timeout.ms` must be between the broker's `group.min.session.timeout.ms` \
             and `group.max.session.timeout.ms` (6000 and 1800000 by default)"
                .to_owned()
        }
        Code::NotImplemented | Code::UnsupportedCompressionType => {
            format!("{reason}; the linked librdkafka cannot decode this batch")
        }
        Code::FencedInstanceId => {
            "another member joined with the same `group.instance.id` and took over the \
             partitions; give each instance a unique id"
                .to_owned()
        }
        Code::UnknownPartition => format!(
            "{reason}; if the topic was deleted or recreated with fewer partitions, connect \
             again to read it from its first record"
        ),
        _ => reason.to_owned(),
    }
}
