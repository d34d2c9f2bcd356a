//! What fails: that which ends a run, and positions that the log does not have any more.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use procession_core::{Claim, Error, ErrorKind, Event, Offset, OutOfRange, PartitionId};
use rdkafka::TopicPartitionList;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::Owner;
use crate::context::passing;
use crate::errors::{is_cut_off, kind_of};
use crate::member::MADE_ANEW;
use crate::native::Place;

/// The wait before a question that had no answer is asked again.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(200);

impl Owner {
    pub(super) fn failed(&mut self, code: Code, reason: &str, place: Option<&Place>) {
        let partition = place.and_then(|place| self.partition(place));
        // The library's own name for an error after which it does nothing more; it knows which.
        let fatal = self.client.fatal_error();
        let code = fatal.filter(|_| code == Code::Fatal).unwrap_or(code);
        match (code, partition) {
            (Code::AutoOffsetReset | Code::OffsetOutOfRange, Some(partition)) => {
                // A place that is out of range is named, one in a log that was cut is not.
                if place.is_some_and(|place| place.offset < 0) {
                    return self.log_was_cut(partition, reason);
                }
                self.stalled.push((Instant::now(), partition));
            }
            (_, Some(partition)) if is_unreadable(code) => {
                // What lies behind it may still come. Taken in, it would say that nothing is missing.
                self.readers.stop(partition);
                let offset = place.and_then(|place| u64::try_from(place.offset).ok());
                let error = self.error(kind_of(code), partition);
                let error = error.at_offset(Offset::new(offset.unwrap_or_default()));
                self.inlet.event(Event::Failed(error.with_hint(hint(code, reason))));
            }
            // What we read of it may be gone, and another log may take its place: that ends the run.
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
                // Whom the group does not take has no answer to wait for.
                self.standing.answered();
                if fatal.is_some() {
                    // Whoever took our place has them. No commit of ours is taken any more.
                    let act = self.standing.lose_all();
                    self.act([act]);
                }
            }
            // It goes on trying by itself.
            _ => passing(Some(code), reason),
        }
    }

    pub(super) fn error(&self, kind: ErrorKind, partition: PartitionId) -> Error {
        let operation = format!("consume topic \"{}\"", self.topic(partition));
        Error::new(kind, operation).in_partition(partition)
    }

    /// Records that we have read are gone, though replicas had them, and others may lie in their places by
    /// now: to read on would pass those over.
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

    /// Partitions that librdkafka has stopped reading go on, or end the run. Not during a handoff: it would
    /// take the call for the answer to the group.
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

    /// Topics that some broker did not know are there, or end the run.
    pub(super) fn go_on_with_missing(&mut self) {
        // A subscription that is looked at anew may start another rebalance.
        if self.handoff.is_none() && self.missing.asks(Instant::now()) && !self.look_for_topics() {
            self.topics_seen(None);
        }
    }

    /// These are known to a broker, if it has answered.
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

    /// The log has no record at our position any more, or librdkafka thinks so. This is what it has.
    pub(super) fn out_of_range(
        &mut self,
        (claim, from): (Claim, Offset),
        bounds: Result<(Offset, Offset), Code>,
    ) {
        let (partition, now) = (claim.partition, Instant::now());
        // What is lost has its news on the way, which the call below would answer.
        if self.handoff.is_some() || self.client.assignment_lost() {
            return self.stalled.push((now + LOOK_AGAIN_AFTER, partition));
        }
        // The bounds are those of the moment when they were asked for, and say nothing of what came since.
        let position = self.readers.position(partition).filter(|(now, _)| *now == claim);
        let Some((_, position)) = position else { return };
        let (low, high) = match bounds {
            Ok(bounds) => bounds,
            Err(code) if self.ledger.may_pass(code, now) => {
                return self.stalled.push((now + LOOK_AGAIN_AFTER, partition));
            }
            Err(code) => {
                let error =
                    Error::new(kind_of(code), "fetch the partition's start and end offsets");
                let error = error.in_partition(partition).with_hint(code.to_string());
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
                // What was done of the old one would pass for done in the new one.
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

    /// Its fetcher has stopped: starts another.
    pub(super) fn read_anew(&self, partition: PartitionId, from: Offset) -> Result<(), Code> {
        let mut list = TopicPartitionList::new();
        self.add(&mut list, partition, from);
        if self.client.is_incremental() {
            self.client.incremental_unassign(&list)?;
        }
        self.assign_also(&list)
    }
}

/// What no waiting mends.
fn ends_a_run(code: Code) -> bool {
    matches!(kind_of(code), ErrorKind::NotFound | ErrorKind::Denied | ErrorKind::Config)
}

/// Records that nobody can read, now or later. The library goes on behind some of them, and asks for others
/// again and again.
const fn is_unreadable(code: Code) -> bool {
    matches!(kind_of(code), ErrorKind::Corrupt | ErrorKind::Unsupported)
}

/// What a person can do about it.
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
