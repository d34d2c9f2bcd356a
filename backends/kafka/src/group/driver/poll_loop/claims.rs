//! Sends the tracker's claims and commits, and passes the responses back.

use std::collections::HashMap;
use std::time::Instant;

use futures::task::waker_ref;
use procession_core::{ErrorKind, Offset, PartitionId};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset as KafkaOffset, TopicPartitionList};

use super::PollLoop;
use crate::append::Outputs;
use crate::config::Protocol;
use crate::group::commands::{ClaimRequest, FetchedCommit};
use crate::group::driver::join::RECREATED_HINT;
use crate::group::driver::progress::UncommittedByPartition;
use crate::group::state::{CommitEntry, EpochBound, PendingClaim};
use crate::native::{GroupClient, MemberInfo, PartitionOffset};
use crate::offsets::{DecodedCommit, Ignored, next_claim};
use crate::support::errors::from_code;
use crate::support::{clock, number};

/// Each fetch of commits takes a thread. Further claims wait, and then share one fetch.
const FETCHES_MAX: usize = 4;

impl PollLoop {
    /// When the next claims can start. A handoff must not wait for the fetches of other partitions.
    pub(super) fn claims_at(&self) -> Option<Instant> {
        let may_start =
            || self.tracker.fetches() < FETCHES_MAX || self.assignment.handoff().is_some();
        self.tracker.claims_at().filter(|_| may_start() && !self.is_transacting())
    }

    /// Starts the claims that are due by fetching their commits. This uses a lookup thread, because
    /// the coordinator does not respond while a join is pending.
    pub(super) fn claim(&mut self) {
        let now = Instant::now();
        if self.claims_at().is_none_or(|at| at > now) {
            return;
        }
        let mut requests = self.tracker.take_claims(now);
        if let Some(handoff) = self.assignment.handoff() {
            // The handoff waits for pending claims.
            let revoked = requests.extract_if(.., |request| handoff.contains(&request.partition));
            revoked.for_each(ClaimRequest::refuse_revoked);
        }
        if requests.is_empty() {
            return;
        }
        let mut list = TopicPartitionList::new();
        let mut uncommitted = UncommittedByPartition::new();
        for request in &requests {
            let (topic, number) = (self.topic(request.partition), number(request.partition));
            list.add_partition(topic, number);
            if let Some(finished) = self.tracker.uncommitted(request.partition) {
                uncommitted.insert((topic.to_owned(), number), finished.clone());
            }
        }
        let id = self.tracker.begin_fetch(requests, now);
        self.request_commits(id, list, uncommitted);
    }

    pub(super) fn on_fetched(&mut self, id: usize, found: Result<Vec<FetchedCommit>, Code>) {
        let requests = self.tracker.on_fetched(id);
        let found = match found {
            Ok(found) => found,
            Err(code) => {
                return requests.into_iter().for_each(|request| self.cannot_claim(request, code));
            }
        };
        let by_partition = |commit: FetchedCommit| Some((self.partition(&commit.at)?, commit));
        let found: HashMap<_, _> = found.into_iter().filter_map(by_partition).collect();
        let mut claims = Vec::new();
        for request in requests {
            let commit = found.get(&request.partition);
            let DecodedCommit { metadata, ignored, .. } = match commit.map(|commit| &commit.found) {
                Some(Err(code)) => {
                    self.cannot_claim(request, *code);
                    continue;
                }
                Some(Ok(found)) => found.clone(),
                None => DecodedCommit::default(),
            };
            if let Some(error) = ignored.and_then(|it| self.refuse_repeats(request.partition, it)) {
                drop(request.reply.send(Err(error)));
                continue;
            }
            let topic = metadata.topic;
            // A moved or copied commit says nothing about this log.
            let is_own = matches!(ignored, None | Some(Ignored::Truncated));
            match commit.and_then(|commit| commit.leader_epoch).filter(|_| is_own) {
                Some((end, epoch)) => {
                    self.bounds.insert(request.partition, EpochBound { end, epoch })
                }
                None => self.bounds.remove(&request.partition),
            };
            match next_claim(metadata, request.floor, request.start) {
                Ok(Some((epoch, progress))) => {
                    if let Some(ignored) = ignored {
                        let (name, number) =
                            (self.topic(request.partition), number(request.partition));
                        ignored.log(&self.join_config.group, name, number, progress.next);
                    }
                    claims.push(PendingClaim { request, epoch, progress, topic });
                }
                Ok(None) => drop(request.reply.send(Ok(None))),
                Err(error) => drop(request.reply.send(Err(error.in_partition(request.partition)))),
            }
        }
        if !claims.is_empty() {
            let (id, entries) = self.tracker.begin_epoch_commit(claims, Instant::now());
            match self.transactions {
                Some(_) => self.send_transaction(id, entries, Outputs::new()),
                None => self.send(id, entries),
            }
        }
    }

    fn cannot_claim(&mut self, request: ClaimRequest, code: Code) {
        let now = Instant::now();
        if code == Code::InconsistentTopicId && !self.suspect_deletion() {
            let error =
                self.error(ErrorKind::NotFound, request.partition).with_hint(RECREATED_HINT);
            return drop(request.reply.send(Err(error)));
        }
        if self.tracker.is_retryable(code, now) {
            return self.tracker.claim_again(request, code, now);
        }
        let error = from_code("fetch the committed offset", code).in_partition(request.partition);
        let _ = request.reply.send(Err(error));
    }

    /// Fails at once if the brokers are down and librdkafka still holds a commit. The response to that one shows
    /// when they are back.
    pub(super) fn send_progress(&mut self, id: usize, entries: Vec<CommitEntry>) {
        let now = Instant::now();
        if self.connectivity.is_down(now) && !self.unanswered.is_empty() {
            return self.tracker.on_response(id, |_| Err(Code::AllBrokersDown), now);
        }
        self.send(id, entries);
    }

    /// Sends a postponed commit again, if one is due.
    pub(super) fn resend(&mut self, now: Instant) {
        if let Some((id, entries)) = self.tracker.take_resend(now) {
            self.send_progress(id, entries);
        }
    }

    /// Passes a failure of the whole commit to the tracker.
    fn commit_failed(&mut self, id: usize, code: Code) {
        if !self.postpone(id, code) {
            self.tracker.on_response(id, |_| Err(code), Instant::now());
        }
    }

    /// A handoff retries by itself, for a limited time: the group may be waiting for it.
    fn postpone(&mut self, id: usize, code: Code) -> bool {
        self.handoff.is_none() && self.tracker.postpone(id, code, Instant::now())
    }

    fn send(&mut self, id: usize, entries: Vec<CommitEntry>) {
        if self.writes.is_repeating() {
            self.held.retain(|(held, _)| self.tracker.awaits(*held));
            self.held.push((id, entries));
        } else if let Err(code) = self.try_send(id, entries) {
            self.commit_failed(id, code);
        }
    }

    pub(super) fn try_send(&mut self, id: usize, entries: Vec<CommitEntry>) -> Result<(), Code> {
        let member = self.client.member_info();
        self.may_commit(&member)?;
        let entries = self.still_owned(&member, entries);
        if entries.is_empty() {
            return Ok(());
        }
        let list = self.encode(entries);
        self.commit_list(id, member, &list)
    }

    pub(super) fn may_commit(&self, member: &MemberInfo) -> Result<(), Code> {
        // Another member may own the partitions now. The broker would not refuse the commit: it
        // checks only the generation, and librdkafka sends the current one.
        if self.assignment.is_lost(member) {
            return Err(Code::AssignmentLost);
        }
        self.stale_epoch.refusal(self.client.contact().renewed).map_or(Ok(()), Err)
    }

    pub(super) fn commit_list(
        &mut self,
        id: usize,
        member: MemberInfo,
        list: &TopicPartitionList,
    ) -> Result<(), Code> {
        let now = clock::now();
        self.client.commit(list, id, &waker_ref(&self.mailbox))?;
        self.unanswered.sent(id, member);
        self.writes.sent(id, now);
        Ok(())
    }

    /// The tracker has replied for the others, when their partitions were lost.
    pub(super) fn still_owned(
        &mut self,
        member: &MemberInfo,
        mut entries: Vec<CommitEntry>,
    ) -> Vec<CommitEntry> {
        let actions = self.assignment.check_generation(member);
        self.perform(actions);
        entries.retain(|(partition, ..)| self.assignment.owned().contains(partition));
        entries
    }

    /// The offsets of a commit that is about to be sent.
    pub(super) fn encode(&mut self, entries: Vec<CommitEntry>) -> TopicPartitionList {
        let mut list = TopicPartitionList::with_capacity(entries.len());
        let now = clock::now();
        for (partition, offset, metadata) in entries {
            self.lease.sent(partition, now);
            let mut element = list.add_partition(self.topic(partition), number(partition));
            // The offset fits an `i64`, and the metadata contains no zero byte.
            let _ = element.set_offset(KafkaOffset::Offset(offset.get().cast_signed()));
            let origin = self.join_config.uuids[partition.log.get() as usize].into();
            let characters_max = self.join_config.options.progress_bytes_max;
            element.set_metadata(metadata.encode(offset, origin, characters_max));
            let end = metadata.progress.map(|progress| progress.end());
            if let Some(epoch) = end.and_then(|end| self.leader_epoch_below(partition, end)) {
                GroupClient::set_last_leader_epoch(&list, epoch);
            }
        }
        list
    }

    /// The leader epoch to commit with progress that ends at `end`.
    fn leader_epoch_below(&mut self, partition: PartitionId, end: Offset) -> Option<i32> {
        let epoch = match self.buffers.position(partition) {
            Some((_, position)) => self.buffers.epochs(partition)?.below(end, position),
            None => self.bounds.get(&partition)?.below(end),
        };
        epoch.filter(|_| self.commits_leader_epochs)
    }

    pub(super) fn on_committed(
        &mut self,
        id: usize,
        partitions: &[(PartitionOffset, Result<(), Code>)],
        result: Result<(), Code>,
    ) {
        self.unanswered.answered(id, result);
        if let Err(code) = result {
            if self.join_config.options.protocol == Protocol::Consumer {
                self.stale_epoch.commit_failed(code, self.client.contact().renewed);
            }
            // The response can arrive before the fatal error.
            self.replace_if_self_fenced();
        }
        let answers: HashMap<_, _> = partitions
            .iter()
            .filter_map(|(at, reply)| Some((self.partition(at)?, result.and(*reply))))
            .collect();
        let (is_stored, now) = (answers.values().any(Result::is_ok), clock::now());
        if is_stored {
            self.lease.committed(id, now);
            self.confirm_fenced(id);
        }
        // Kafka stores the commits of a member that its group waits for. With a broker that refuses them, only
        // heartbeats can count during a drain.
        let is_excused = result == Err(Code::RebalanceInProgress)
            && self.handoff.is_some()
            && !self.client.contact().is_joining;
        let is_repeat =
            self.writes.answered(id, is_stored || is_excused, self.expiry.session(), now);
        // Unlike Kafka, librdkafka's mock cluster accepts only the current leader's epoch.
        if answers.values().any(|answer| *answer == Err(Code::FencedLeaderEpoch)) {
            self.commits_leader_epochs = false;
        }
        // Negative codes are librdkafka's own.
        if !result.is_err_and(|code| (code as i32) < 0) {
            self.connectivity.responded();
        }
        if is_repeat {
            for (id, entries) in std::mem::take(&mut self.held) {
                if self.tracker.awaits(id) {
                    self.send(id, entries);
                }
            }
            return;
        }
        if result.is_err_and(|code| self.postpone(id, code)) {
            return;
        }
        let result_of = |partition| answers.get(&partition).copied().unwrap_or(result);
        self.tracker.on_response(id, result_of, Instant::now());
    }
}
