//! Repeats a commit when none was stored for a while, which shows whether the coordinator can still write.

use std::time::Duration;

use procession_core::{Offset, PartitionId};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset as KafkaOffset, TopicPartitionList};

use super::PollLoop;
use crate::append::Outputs;
use crate::group::commands::GroupCommit;
use crate::native::{GroupClient, MemberInfo};
use crate::offsets::{CommitMetadata, DecodedCommit};
use crate::support::{clock, number};

/// A member with its own store writes this many partitions at once. Their metadata fits the broker's limit of 1 MB.
const PARTITIONS_MAX: usize = 100;

impl PollLoop {
    /// Whether turns can run, so that the member needs stored commits.
    pub(super) fn has_claims(&self) -> bool {
        match self.tracker.is_used() {
            true => self.tracker.has_claims(),
            false => self.buffers.positions().next().is_some(),
        }
    }

    /// The time until the next repeat. One that is overdue waits for a response, which wakes the loop.
    pub(super) fn repeat_in(&self) -> Duration {
        let left = self.writes.repeat_at().saturating_sub(clock::now());
        if left.is_zero() { Duration::MAX } else { left.max(Duration::from_millis(1)) }
    }

    /// Starts a repeat, if one is due.
    pub(super) fn repeat_commit(&mut self) {
        let now = clock::now();
        let is_due = now >= self.writes.repeat_at() && self.writes.is_quiet();
        if !is_due || self.is_probing || self.is_transacting() || !self.has_claims() {
            return;
        }
        let has_started = match self.tracker.is_used() {
            true => self.repeat_progress(),
            false => self.probe(),
        };
        if !has_started {
            self.writes.back_off(self.expiry.session(), now);
        }
    }

    /// Sends the stored progress of one partition again. Returns whether it is in flight.
    fn repeat_progress(&mut self) -> bool {
        // It would wait behind the join, and then be refused.
        if self.client.contact().is_joining {
            return false;
        }
        let id = self.tracker.next_id();
        let Some(entry) = self.tracker.stored_entry(id) else { return false };
        if self.transactions.is_some() {
            self.send_transaction(id, vec![entry], Outputs::new());
        } else if self.try_send(id, vec![entry]).is_err() {
            return false;
        }
        self.writes.mark_repeat(id)
    }

    /// With a user's store, the group's commits must be read before they can be repeated. Returns whether that request
    /// is in flight.
    fn probe(&mut self) -> bool {
        let mut partitions: Vec<_> = self.buffers.positions().map(|(id, _)| id).collect();
        let first = self.probed % partitions.len().max(1);
        partitions.rotate_left(first);
        partitions.truncate(PARTITIONS_MAX);
        self.probed = first + partitions.len();
        if let Some(partition) = partitions.first() {
            self.lease.sent(*partition, clock::now());
        }
        self.is_probing = self.request_probe(&partitions);
        self.is_probing
    }

    pub(super) fn on_probed(&mut self, found: Result<Vec<GroupCommit>, Code>) {
        self.is_probing = false;
        let id = self.tracker.next_id();
        if let Ok(found) = found {
            self.connectivity.responded();
            let member = self.client.member_info();
            // The next attempt follows soon.
            let _ = self.write_back(id, member, found);
        }
        if !self.writes.mark_repeat(id) {
            self.writes.back_off(self.expiry.session(), clock::now());
        }
    }

    /// Commits what the group has. Its progress may be from before the move to the user's store, and must not change.
    fn write_back(
        &mut self,
        id: usize,
        member: MemberInfo,
        found: Vec<GroupCommit>,
    ) -> Result<(), Code> {
        self.may_commit(&member)?;
        if self.client.contact().is_joining {
            return Err(Code::RebalanceInProgress);
        }
        let mut list = TopicPartitionList::new();
        for GroupCommit { at, metadata, leader_epoch } in found {
            let is_owned = |partition: &PartitionId| self.assignment.owned().contains(partition);
            let Some(partition) = self.partition(&at).filter(is_owned) else { continue };
            let offset = u64::try_from(at.offset).map(Offset::new);
            let stored = offset.map(|offset| DecodedCommit::new(offset, &metadata).metadata);
            let stored = stored.unwrap_or_default();
            let has_progress = stored.progress.is_some();
            let commit = match has_progress {
                true => Some((at.offset, metadata)),
                false => self.placeholder(partition, stored),
            };
            let Some((offset, metadata)) = commit else { continue };
            let mut element = list.add_partition(self.topic(partition), number(partition));
            // It is not negative.
            let _ = element.set_offset(KafkaOffset::Offset(offset));
            element.set_metadata(metadata);
            if has_progress && self.commits_leader_epochs {
                GroupClient::set_last_leader_epoch(&list, leader_epoch);
            }
        }
        if list.count() == 0 {
            return Ok(());
        }
        self.commit_list(id, member, &list)
    }

    /// A commit that this library reads as "no progress". Its offset follows the consumer, or Kafka's tools would
    /// report a growing lag.
    fn placeholder(&self, partition: PartitionId, stored: CommitMetadata) -> Option<(i64, String)> {
        let (claim, position) = self.buffers.position(partition)?;
        let is_fenced = self.fences.is_waiting(partition);
        let offset = self.inlet.needs_from(claim).or_else(|| is_fenced.then_some(position))?;
        let metadata = CommitMetadata { epoch: stored.epoch.max(Some(claim.epoch)), ..stored };
        let origin = self.join_config.uuids[partition.log.get() as usize].into();
        let text = metadata.encode(offset, origin, self.join_config.options.progress_bytes_max);
        Some((CommitMetadata::kafka_offset(offset), text))
    }
}
