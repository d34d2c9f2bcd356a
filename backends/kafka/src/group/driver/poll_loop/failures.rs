//! Handles librdkafka's errors: fatal ones, missing topics and offsets that are out of range.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use procession_core::{Claim, Error, ErrorKind, Event, Offset, OutOfRange, PartitionId, Remedy};
use rdkafka::TopicPartitionList;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::PollLoop;
use crate::config::Protocol;
use crate::group::driver::join::RECREATED_HINT;
use crate::native::PartitionOffset;
use crate::support::errors::{
    explain, from_code, is_auth_failure, is_transient_auth_error, kind_of,
};
use crate::support::logging::log_transient;

/// The backoff after a failed watermark lookup.
const LOOKUP_BACKOFF: Duration = Duration::from_millis(200);

/// How to continue after truncation.
const SEEK_HINT: &str = "use `procession seek` to move the subscription to a time before the \
     election, or to an offset from which it may continue";

/// What to do if the brokers lack KIP-848.
const OLD_BROKER_HINT: &str = "the group protocol `consumer` needs Kafka 4.0 or later; upgrade the brokers, or choose another protocol";

/// What to do if a member of KIP-848 cannot join classic members. The broker cannot convert the assignments of
/// librdkafka's `cooperative-sticky`, and answers that the group does not exist.
const UPGRADE_HINT: &str = "the consumer group probably has members of the cooperative protocol, which the broker \
     cannot convert to the group protocol `consumer`; stop all members, and then start them with the new protocol; a \
     rolling deploy works only from the eager protocol (`Protocol::Eager`, or `partition.assignment.strategy=range`)";

impl PollLoop {
    pub(super) fn on_error(
        &mut self,
        code: Code,
        reason: &str,
        location: Option<&PartitionOffset>,
    ) {
        if self.replace_if_self_fenced() {
            return;
        }
        if self.excuse(code, location) {
            return log_transient(Some(code), reason);
        }
        let partition = location.and_then(|location| self.partition(location));
        // `Code::Fatal` stands for an underlying error, which the client reports separately.
        let fatal = self.client.fatal_error();
        let code = fatal.filter(|_| code == Code::Fatal).unwrap_or(code);
        let now = Instant::now();
        if code == Code::AllBrokersDown {
            self.connectivity.all_down(now);
            return log_transient(Some(code), reason);
        }
        let is_permanent = if is_auth_failure(code, reason) {
            // A response of the coordinator shows that only some logins fail.
            self.coverage.check_again(now);
            self.connectivity.refused(now)
        } else {
            is_permanent(code) && !is_transient_auth_error(code, reason)
        };
        match (code, partition) {
            (Code::AutoOffsetReset | Code::OffsetOutOfRange, Some(partition)) => {
                // librdkafka reports the offset if it is out of range, and a negative one after
                // truncation.
                if location.is_some_and(|location| location.offset < 0) {
                    return self.log_truncated(partition, reason);
                }
                self.stalled.push((Instant::now(), partition));
            }
            (_, Some(partition)) if is_unreadable(code) => {
                // Later records may still arrive. Accepting them would let progress skip this
                // batch.
                self.buffers.stop(partition);
                let offset = location.and_then(|location| u64::try_from(location.offset).ok());
                let error = self.error(kind_of(code), partition);
                let error = error.at_offset(Offset::new(offset.unwrap_or_default()));
                self.inlet.event(Event::Failed(error.with_hint(hint(code, reason))));
            }
            // Retry only if no partition of the topic is owned. Otherwise it may have been deleted
            // and recreated, which ends the run.
            (Code::UnknownTopicOrPartition, Some(PartitionId { log, .. }))
                if !self.assignment.owned().iter().any(|owned| owned.log == log) =>
            {
                tracing::warn!(target: "procession::kafka", "subscribed topic not found; retrying: {code}: {reason}");
                self.missing.add(log.get() as usize, Instant::now());
            }
            _ if fatal.is_some() || is_permanent => {
                let error = match partition {
                    Some(partition) => self.error(kind_of(code), partition),
                    None => Error::new(
                        kind_of(code),
                        format!("consume for subscription \"{}\"", self.join_config.group),
                    ),
                };
                let hint = match (self.join_config.options.protocol, code) {
                    (Protocol::Consumer, Code::UnsupportedFeature | Code::UnsupportedVersion) => {
                        format!("{reason}; {OLD_BROKER_HINT}")
                    }
                    (Protocol::Consumer, Code::GroupIdNotFound) => UPGRADE_HINT.to_owned(),
                    _ => hint(code, reason),
                };
                self.inlet.event(Event::Failed(error.with_hint(hint)));
                // The join was refused, so leaving need not wait for it.
                self.assignment.join_failed();
                if fatal.is_some() {
                    // The client can no longer commit, and another member may own the partitions.
                    let action = self.assignment.lose_all();
                    self.perform([action]);
                }
            }
            // librdkafka retries by itself.
            _ => {
                self.idle.failed(reason);
                log_transient(Some(code), reason);
            }
        }
    }

    /// Has the client replaced if a commit from its own earlier session has fenced it, and returns
    /// whether that happened.
    pub(super) fn replace_if_self_fenced(&mut self) -> bool {
        let is_self_fenced = self.client.fatal_error() == Some(Code::FencedInstanceId)
            && self.unanswered.has_stale(&self.client.member_info());
        if is_self_fenced {
            tracing::warn!(target: "procession::kafka",
                "the broker refused a commit from an expired session as fenced; joining again");
            let actions = self.assignment.abandon_client();
            self.perform(actions);
        }
        is_self_fenced
    }

    pub(super) fn error(&self, kind: ErrorKind, partition: PartitionId) -> Error {
        let operation = format!("consume topic \"{}\"", self.topic(partition));
        Error::new(kind, operation).in_partition(partition)
    }

    /// Ends the run after truncation: new records may reuse consumed offsets, and reading on would
    /// skip them.
    fn log_truncated(&self, partition: PartitionId, reason: &str) {
        let Some((_, from)) = self.buffers.position(partition) else { return };
        let error =
            self.error(ErrorKind::NotYetWritten, partition).at_offset(from).with_hint(format!(
                "the log was truncated by an unclean leader election, and new records may \
                 reuse offsets that were already processed; {SEEK_HINT} ({reason})"
            ));
        self.inlet.event(Event::Failed(error));
    }

    /// Ends the run at a record that took the offset of a finished one.
    pub(super) fn log_rewritten(&mut self, partition: PartitionId, offset: Offset) {
        if self.has_stale_client() {
            return;
        }
        let error = self.error(ErrorKind::NotYetWritten, partition).at_offset(offset);
        self.inlet.event(Event::Failed(error.with_hint(format!(
            "the log was truncated by an unclean leader election after the last commit, and new \
             records have offsets that count as finished; {SEEK_HINT}"
        ))));
        // Do not commit: the next run must find the same contradiction.
        let action = self.assignment.lose(vec![partition]);
        self.perform([action]);
    }

    /// Looks up the watermarks of stalled partitions. Not during a handoff: librdkafka would take a
    /// restart as the answer to the revocation.
    pub(super) fn poll_stalled(&mut self) {
        let now = Instant::now();
        if self.handoff.is_some() || self.stalled_at().is_none_or(|at| at > now) {
            return;
        }
        let due: Vec<_> = self.stalled.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, partition) in due {
            if !self.request_watermarks(partition) {
                self.stalled.push((now + LOOKUP_BACKOFF, partition));
            }
        }
    }

    pub(super) fn stalled_at(&self) -> Option<Instant> {
        self.stalled.iter().map(|(at, _)| *at).min()
    }

    /// Requests metadata for missing topics when that is due.
    pub(super) fn poll_missing(&mut self) {
        // A metadata refresh may start another rebalance.
        if self.handoff.is_none() && self.missing.take_due(Instant::now()) && !self.request_topics()
        {
            self.on_topics(None);
        }
    }

    /// Handles a metadata response, and ends the run if a topic stays missing.
    pub(super) fn on_topics(&mut self, known: Option<BTreeSet<String>>) {
        let topics = &self.join_config.topics;
        let knows = known.map(|known| {
            move |topic: usize| topics[topic].is_empty() || known.contains(&topics[topic])
        });
        if let Some(gone) = self.missing.on_response(knows, Instant::now())
            && self.pattern.is_none()
        {
            let error =
                Error::new(ErrorKind::NotFound, format!("consume topic \"{}\"", topics[gone]));
            let hint = "the topic does not exist on the brokers; create it and connect again";
            self.inlet.event(Event::Failed(error.with_hint(hint)));
        }
    }

    pub(super) fn recreated(&self, topic: &str) {
        // The next iteration replaces the client.
        if self.pattern.is_some() {
            return;
        }
        let error = Error::new(ErrorKind::NotFound, format!("consume topic \"{topic}\""));
        self.inlet.event(Event::Failed(error.with_hint(RECREATED_HINT)));
    }

    /// Applies the `out_of_range` policy to a stalled partition, given its watermarks.
    pub(super) fn out_of_range(
        &mut self,
        (claim, from): (Claim, Offset),
        watermarks: Result<(Offset, Offset), Code>,
    ) {
        let (partition, now) = (claim.partition, Instant::now());
        // A revocation is pending, and a restart would be taken as its answer.
        if self.handoff.is_some() || self.client.assignment_lost() || self.has_stale_client() {
            return self.stalled.push((now + LOOKUP_BACKOFF, partition));
        }
        // The watermarks apply to the position at the time of the request, not to the current one.
        let position = self.buffers.position(partition).filter(|(now, _)| *now == claim);
        let Some((_, position)) = position else { return };
        let (low, high) = match watermarks {
            Ok(watermarks) => watermarks,
            Err(code) if self.tracker.is_retryable(code, now) => {
                return self.stalled.push((now + LOOKUP_BACKOFF, partition));
            }
            Err(code) => {
                let error =
                    from_code("fetch the partition's watermarks", code).in_partition(partition);
                return self.inlet.event(Event::Failed(error));
            }
        };
        let Some(needed) = self.inlet.needs_from(claim) else {
            return self.stalled.push((now + LOOKUP_BACKOFF, partition));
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
                         otherwise reset the subscription with `procession seek --to earliest`, or in Rust \
                         `KafkaStore::forget`"
                    ));
                self.inlet.event(Event::Failed(error));
                // Do not commit: progress of the old topic would apply to the new one.
                let action = self.assignment.lose(vec![partition]);
                return self.perform([action]);
            }
            _ if needed >= low => position.max(low),
            OutOfRange::Earliest => low,
            OutOfRange::Latest => high,
            _ => {
                let error = self.error(ErrorKind::Trimmed, partition).at_offset(from).with_hint(
                    "records were deleted before this subscription processed them; to continue without \
                     them, seek the partition to `earliest`, or set `out_of_range`",
                );
                return self.inlet.event(Event::Failed(error));
            }
        };
        if let Some(epochs) = self.buffers.epochs(partition) {
            epochs.restart(to > position);
        }
        let from = position.max(needed);
        if to > from {
            self.inlet.event(Event::Skipped { claim, from, to });
        }
        self.buffers.advance(partition, to);
        let result = self.restart_fetcher(partition, to);
        self.check("restart fetching", result);
    }

    /// Restarts a partition's fetcher at `from`.
    pub(super) fn restart_fetcher(&self, partition: PartitionId, from: Offset) -> Result<(), Code> {
        let mut list = TopicPartitionList::new();
        self.add(&mut list, partition, from);
        if self.client.is_incremental() {
            self.client.incremental_unassign(&list)?;
        }
        self.assign_also(&list)
    }
}

/// Whether an error lasts until an operator changes a setting. librdkafka repeats joins and fetches after any error,
/// so all others are waited out, such as a full group during a rolling deploy.
const fn is_permanent(code: Code) -> bool {
    matches!(kind_of(code), ErrorKind::NotFound | ErrorKind::Denied | ErrorKind::Unsupported)
        || matches!(
            code,
            Code::InconsistentGroupProtocol
                | Code::InvalidSessionTimeout
                | Code::InvalidGroupId
                | Code::InvalidTopic
                | Code::InvalidRequest
                | Code::InvalidArgument
        )
}

/// Whether a batch can never be decoded. librdkafka skips some such batches and refetches others
/// forever.
const fn is_unreadable(code: Code) -> bool {
    matches!(kind_of(code), ErrorKind::Corrupt | ErrorKind::Unsupported | ErrorKind::TooLarge)
}

/// The hint for an error that ends the run.
fn hint(code: Code, reason: &str) -> String {
    match code {
        Code::InconsistentGroupProtocol => {
            format!(
                "other members of the consumer group use a different assignment strategy; stop them first; if \
                 this consumer neither parks nor cascades keys, and theirs is `cooperative-sticky`, `range` or \
                 `roundrobin`, you can instead select it with {}",
                Remedy::Assignor
            )
        }
        Code::GroupAuthorizationFailed => explain(code),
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
        Code::UnreleasedInstanceId => {
            "a member with the same `group.instance.id` is still in the group; if it was killed, \
             start again when its session has expired"
                .to_owned()
        }
        Code::MessageSizeTooLarge => {
            format!("{reason}; raise `fetch.max.bytes` and `receive.message.max.bytes`")
        }
        Code::UnknownPartition => format!(
            "{reason}; if the topic was deleted or recreated with fewer partitions, connect \
             again to read it from its first record"
        ),
        _ => reason.to_owned(),
    }
}
