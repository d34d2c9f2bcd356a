//! Tracks in-flight claims and commits, and the epoch of each claimed partition.
//!
//! A claim takes two requests: an OffsetFetch for the previous epoch and progress, then an
//! OffsetCommit that writes the next epoch.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use procession_core::{
    Claim, Committed, Epoch, Error, ErrorKind, LogId, Offset, PartitionId, Progress,
};
use rdkafka::error::RDKafkaErrorCode as Code;

use crate::append::TransactionFailure;
use crate::group::commands::{ClaimRequest, CommitRequest};
use crate::native::TopicId;
use crate::offsets::{CommitMetadata, UncommittedProgress};
use crate::support::errors::kind_of;

/// A request without a response after this long has an unknown outcome.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The same while all brokers are down.
const RESPONSE_TIMEOUT_WHILE_DOWN: Duration = Duration::from_secs(2);
/// The backoff after a commit that a rebalance made the coordinator refuse.
const RESEND_BACKOFF: Duration = Duration::from_millis(100);
/// The backoff after a failed claim.
const CLAIM_BACKOFF: Duration = Duration::from_millis(100);
/// A claim that keeps failing for this long returns a transient error, which the consumer reports
/// before it claims again.
const CLAIM_WITHIN: Duration = Duration::from_secs(10);
/// How long `UNKNOWN_TOPIC_OR_PARTITION` is treated as transient. A restarted broker, or a client
/// that just learned of new partitions, returns it for existing topics. librdkafka uses the same
/// time for fetches.
pub(crate) const MISSING_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct CommitTracker {
    /// The epoch and topic id of each claimed partition.
    owned: HashMap<PartitionId, (Epoch, Option<TopicId>)>,
    /// The last progress of each claimed partition that is known to be stored. A transaction whose outcome is unknown
    /// removes it: repeating it could undo that transaction, and so repeat its outputs.
    stored: HashMap<PartitionId, Progress>,
    /// Progress that was not committed when its partition was lost.
    uncommitted: HashMap<PartitionId, UncommittedProgress>,
    /// Claims that wait to be sent, and when each is due.
    claims: Vec<(Instant, ClaimRequest)>,
    /// When the latest claim of each partition was requested.
    requested_at: HashMap<PartitionId, Instant>,
    in_flight: HashMap<usize, InFlight>,
    /// Commits in flight that must be sent again, and when.
    resends: Vec<(Instant, usize)>,
    ids: usize,
    /// A claim has been requested.
    is_used: bool,
    /// When `UNKNOWN_TOPIC_OR_PARTITION` was first seen since the last successful commit.
    missing_since: Option<Instant>,
    /// A missing topic never ends the run, because the member removes it.
    expects_deletions: bool,
    /// Commits are transactions, which time out by themselves and then say whether they may have taken effect.
    has_transactions: bool,
}

/// A request that waits for its response.
#[derive(Debug)]
struct InFlight {
    since: Instant,
    kind: RequestKind,
}

#[derive(Debug)]
enum RequestKind {
    Fetch(Vec<ClaimRequest>),
    EpochCommit(Vec<PendingClaim>),
    Progress(PendingCommit),
}

/// A claim whose epoch is being written.
#[derive(Debug)]
pub(crate) struct PendingClaim {
    pub(crate) request: ClaimRequest,
    pub(crate) epoch: Epoch,
    pub(crate) progress: Progress,
    pub(crate) topic: Option<TopicId>,
}

#[derive(Debug)]
struct PendingCommit {
    claims: Vec<Claim>,
    entries: Vec<CommitEntry>,
    results: Vec<Option<Committed>>,
    reply: oneshot::Sender<Vec<Committed>>,
}

/// One partition of an OffsetCommit request.
pub(crate) type CommitEntry = (PartitionId, Offset, CommitMetadata);

impl CommitTracker {
    // ---- Claims ----------------------------------------------------------------------------

    pub(crate) fn request_claim(&mut self, claim: ClaimRequest, now: Instant) {
        self.is_used = true;
        self.requested_at.insert(claim.partition, now);
        self.claims.push((now, claim));
    }

    /// Whether progress is stored in Kafka, and not in a user's store.
    pub(crate) const fn is_used(&self) -> bool {
        self.is_used
    }

    pub(crate) fn has_claims(&self) -> bool {
        !self.owned.is_empty()
    }

    /// Remembers the progress of a lost partition. After a broker outage, the partition may be
    /// reassigned to this member without another claim in between.
    pub(crate) fn keep_uncommitted(
        &mut self,
        partition: PartitionId,
        finished: UncommittedProgress,
    ) {
        if self.owned.get(&partition).is_some_and(|(epoch, _)| *epoch == finished.epoch) {
            self.uncommitted.insert(partition, finished);
        }
    }

    pub(crate) fn uncommitted(&self, partition: PartitionId) -> Option<&UncommittedProgress> {
        self.uncommitted.get(&partition)
    }

    pub(crate) const fn expect_deletions(&mut self) {
        self.expects_deletions = true;
    }

    pub(crate) const fn use_transactions(&mut self) {
        self.has_transactions = true;
    }

    /// A topic no longer exists, and its partitions are [lost](Self::lost).
    pub(crate) fn forget(&mut self, log: LogId) {
        self.uncommitted.retain(|partition, _| partition.log != log);
        self.requested_at.retain(|partition, _| partition.log != log);
    }

    /// When the next claim is due.
    pub(crate) fn claims_at(&self) -> Option<Instant> {
        self.claims.iter().map(|(at, _)| *at).min()
    }

    /// The number of OffsetFetch requests in flight.
    pub(crate) fn fetches(&self) -> usize {
        self.in_flight.values().filter(|it| matches!(it.kind, RequestKind::Fetch(_))).count()
    }

    pub(crate) fn take_claims(&mut self, now: Instant) -> Vec<ClaimRequest> {
        let due = self.claims.extract_if(.., |(at, _)| *at <= now);
        due.map(|(_, request)| request).filter(|request| !request.reply.is_canceled()).collect()
    }

    /// Schedules a failed claim again, or fails it after [`CLAIM_WITHIN`].
    pub(crate) fn claim_again(&mut self, request: ClaimRequest, why: impl ToString, now: Instant) {
        if self.requested_at.get(&request.partition).is_some_and(|at| now >= *at + CLAIM_WITHIN) {
            let error = Error::new(ErrorKind::Unavailable, "claim a partition");
            let error = error.in_partition(request.partition).with_hint(why.to_string());
            return drop(request.reply.send(Err(error)));
        }
        self.claims.push((now + CLAIM_BACKOFF, request));
    }

    /// Registers the OffsetFetch for these claims, and returns its id.
    pub(crate) fn begin_fetch(&mut self, claims: Vec<ClaimRequest>, now: Instant) -> usize {
        self.send(RequestKind::Fetch(claims), now)
    }

    /// The OffsetFetch `id` has ended. Returns its claims whose partitions are still assigned.
    pub(crate) fn on_fetched(&mut self, id: usize) -> Vec<ClaimRequest> {
        match self.in_flight.remove(&id).map(|in_flight| in_flight.kind) {
            Some(RequestKind::Fetch(claims)) => claims,
            _ => Vec::new(),
        }
    }

    /// Registers the commit that writes these epochs, and returns its id and entries.
    pub(crate) fn begin_epoch_commit(
        &mut self,
        claims: Vec<PendingClaim>,
        now: Instant,
    ) -> (usize, Vec<CommitEntry>) {
        let entry = |claim: &PendingClaim| {
            let PendingClaim { request, epoch, progress, topic } = claim;
            let metadata = CommitMetadata::new(*epoch, progress.clone(), *topic);
            (request.partition, progress.next, metadata)
        };
        let entries = claims.iter().map(entry).collect();
        (self.send(RequestKind::EpochCommit(claims), now), entries)
    }

    // ---- Progress --------------------------------------------------------------------------

    /// Registers a progress commit, and returns its id and entries, or `None` if there is nothing
    /// to send. Stale epochs are refused here, because brokers do not check them.
    pub(crate) fn commit(
        &mut self,
        request: CommitRequest,
        now: Instant,
    ) -> Option<(usize, Vec<CommitEntry>)> {
        let CommitRequest { commits, reply } = request;
        let (claims, entries, results) = Default::default();
        let mut pending = PendingCommit { claims, entries, results, reply };
        for (claim, progress) in commits {
            let owned = self.owned.get(&claim.partition).copied();
            let known = owned.map(|(epoch, _)| epoch);
            pending.claims.push(claim);
            pending.results.push(match known {
                Some(epoch) if epoch == claim.epoch => None,
                Some(epoch) if epoch > claim.epoch => Some(Committed::Fenced(epoch)),
                _ => Some(not_assigned(claim.partition)),
            });
            if let Some((epoch, topic)) = owned.filter(|(epoch, _)| *epoch == claim.epoch) {
                let next = progress.next;
                let metadata = CommitMetadata::new(epoch, progress, topic);
                pending.entries.push((claim.partition, next, metadata));
            }
        }
        let entries = pending.entries.clone();
        if entries.is_empty() {
            pending.finish();
            return None;
        }
        Some((self.send(RequestKind::Progress(pending), now), entries))
    }

    /// Schedules progress commit `id` again if `code` only means that the group is rebalancing, and
    /// returns whether it did. A shutdown may have no time left to retry it.
    pub(crate) fn postpone(&mut self, id: usize, code: Code, now: Instant) -> bool {
        let is_rebalancing = code == Code::RebalanceInProgress
            || kind_of(code) == ErrorKind::Fenced && code != Code::FencedInstanceId;
        let is_postponed = is_rebalancing && self.entries(id).is_some();
        if is_postponed {
            self.resends.push((now + RESEND_BACKOFF, id));
        }
        is_postponed
    }

    pub(crate) fn resend_at(&self) -> Option<Instant> {
        self.resends.iter().map(|(at, _)| *at).min()
    }

    /// A postponed commit that is due, unless it has timed out or its partitions were lost.
    pub(crate) fn take_resend(&mut self, now: Instant) -> Option<(usize, Vec<CommitEntry>)> {
        let due = self.resends.iter().position(|(at, _)| *at <= now)?;
        let (_, id) = self.resends.swap_remove(due);
        // A partition may have been lost and claimed again meanwhile.
        let is_current = |(partition, _, metadata): &&CommitEntry| {
            self.owned.get(partition).is_some_and(|(epoch, _)| metadata.epoch == Some(*epoch))
        };
        Some((id, self.entries(id)?.iter().filter(is_current).cloned().collect()))
    }

    /// A commit that changes nothing. `id` varies the partition, because the topic of one may have been deleted.
    pub(crate) fn stored_entry(&self, id: usize) -> Option<CommitEntry> {
        let (partition, progress) = self.stored.iter().nth(id % self.stored.len().max(1))?;
        let (epoch, topic) = *self.owned.get(partition)?;
        Some((*partition, progress.next, CommitMetadata::new(epoch, progress.clone(), topic)))
    }

    /// Whether request `id` has neither timed out nor lost all its partitions.
    pub(crate) fn awaits(&self, id: usize) -> bool {
        self.in_flight.contains_key(&id)
    }

    fn entries(&self, id: usize) -> Option<&[CommitEntry]> {
        match &self.in_flight.get(&id)?.kind {
            RequestKind::Progress(pending) => Some(&pending.entries),
            RequestKind::Fetch(_) | RequestKind::EpochCommit(_) => None,
        }
    }

    // ---- Responses -------------------------------------------------------------------------

    /// Whether a request that failed with `code` should be retried. Fencing errors count as
    /// transient, because a lost membership is reported by a revocation.
    pub(crate) fn is_retryable(&mut self, code: Code, now: Instant) -> bool {
        if kind_of(code) != ErrorKind::NotFound {
            return is_retryable(code);
        }
        let since = *self.missing_since.get_or_insert(now);
        self.expects_deletions || now.saturating_duration_since(since) < MISSING_WITHIN
    }

    fn send(&mut self, kind: RequestKind, now: Instant) -> usize {
        let id = self.next_id();
        self.in_flight.insert(id, InFlight { since: now, kind });
        id
    }

    pub(crate) const fn next_id(&mut self) -> usize {
        self.ids += 1;
        self.ids
    }

    /// The id of the latest request.
    pub(crate) const fn last_sent(&self) -> usize {
        self.ids
    }

    /// Handles the response to commit `id`, given the result of each partition.
    pub(crate) fn on_response(
        &mut self,
        id: usize,
        result_of: impl Fn(PartitionId) -> Result<(), Code>,
        now: Instant,
    ) {
        match self.in_flight.remove(&id).map(|in_flight| in_flight.kind) {
            None => tracing::info!(target: "procession::kafka",
                "ignoring a commit response that arrived after a timeout or revocation"),
            // A fetch gets here only by timing out.
            Some(RequestKind::Fetch(claims)) => {
                claims
                    .into_iter()
                    .for_each(|claim| self.claim_again(claim, Code::OperationTimedOut, now));
            }
            Some(RequestKind::EpochCommit(claims)) => {
                for PendingClaim { request, epoch, progress, topic } in claims {
                    match result_of(request.partition) {
                        Ok(()) => {
                            self.missing_since = None;
                            self.owned.insert(request.partition, (epoch, topic));
                            self.stored.insert(request.partition, progress.clone());
                            self.uncommitted.remove(&request.partition);
                            // The caller may have been cancelled.
                            let _ = request.reply.send(Ok(Some((epoch, progress))));
                        }
                        // The broker has accepted the committed progress, so the next attempt uses that.
                        Err(code @ Code::OffsetMetadataTooLarge)
                            if self.uncommitted.contains_key(&request.partition) =>
                        {
                            self.uncommitted.remove(&request.partition);
                            self.claim_again(request, code, now);
                        }
                        Err(code) if self.is_retryable(code, now) => {
                            self.claim_again(request, code, now);
                        }
                        Err(code) => {
                            let error = refused(request.partition, code, false);
                            let _ = request.reply.send(Err(error));
                        }
                    }
                }
            }
            Some(RequestKind::Progress(mut pending)) => {
                for (partition, _, metadata) in std::mem::take(&mut pending.entries) {
                    let epoch = self.owned.get(&partition).map(|(epoch, _)| *epoch);
                    if epoch == metadata.epoch && result_of(partition).is_ok() {
                        self.stored.extend(metadata.progress.map(|stored| (partition, stored)));
                    }
                }
                pending.fill(|claim| match result_of(claim.partition) {
                    Ok(()) => {
                        self.missing_since = None;
                        Committed::Done
                    }
                    Err(code) => {
                        let retryable = self.is_retryable(code, now);
                        Committed::Unknown(refused(claim.partition, code, retryable))
                    }
                });
                pending.finish();
            }
        }
    }

    /// Handles the failure of the transaction that wrote commit `id`.
    pub(crate) fn on_failed_transaction(
        &mut self,
        id: usize,
        failure: &TransactionFailure,
        now: Instant,
    ) {
        let is_retryable = self.is_retryable(failure.code, now);
        match self.in_flight.remove(&id).map(|in_flight| in_flight.kind) {
            Some(RequestKind::Progress(mut pending)) => {
                if failure.is_in_doubt {
                    for (partition, ..) in &pending.entries {
                        self.stored.remove(partition);
                    }
                }
                pending.fill(|claim| failure.result(claim.partition, is_retryable));
                pending.finish();
            }
            Some(RequestKind::EpochCommit(claims)) => {
                for PendingClaim { request, .. } in claims {
                    if failure.is_in_doubt {
                        self.stored.remove(&request.partition);
                    }
                    let error = failure.error(is_retryable);
                    match is_retryable {
                        true => self.claim_again(request, error, now),
                        false => drop(request.reply.send(Err(error))),
                    }
                }
            }
            Some(RequestKind::Fetch(_)) | None => {}
        }
    }

    /// Fails all claims and commits of lost partitions: their responses can no longer be trusted.
    pub(crate) fn lost(&mut self, partitions: &[PartitionId]) {
        for partition in partitions {
            self.owned.remove(partition);
            self.stored.remove(partition);
        }
        let mut claims: Vec<ClaimRequest> = self
            .claims
            .extract_if(.., |(_, request)| partitions.contains(&request.partition))
            .map(|(_, request)| request)
            .collect();
        self.in_flight.retain(|_, in_flight| match &mut in_flight.kind {
            RequestKind::Fetch(fetching) => {
                claims.extend(
                    fetching.extract_if(.., |request| partitions.contains(&request.partition)),
                );
                !fetching.is_empty()
            }
            RequestKind::EpochCommit(writing) => {
                let lost = writing.extract_if(.., |r| partitions.contains(&r.request.partition));
                claims.extend(lost.map(|claim| claim.request));
                !writing.is_empty()
            }
            RequestKind::Progress(pending) => {
                for (claim, reply) in pending.claims.iter().zip(&mut pending.results) {
                    if partitions.contains(&claim.partition) && reply.is_none() {
                        *reply = Some(not_assigned(claim.partition));
                    }
                }
                !pending.finish_if_complete()
            }
        });
        claims.into_iter().for_each(ClaimRequest::refuse_revoked);
    }

    /// Times out overdue requests.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.fail_older(RESPONSE_TIMEOUT, Code::OperationTimedOut, now);
    }

    /// Times out requests early, because no broker is reachable.
    pub(crate) fn expire_while_down(&mut self, now: Instant) {
        self.fail_older(RESPONSE_TIMEOUT_WHILE_DOWN, Code::AllBrokersDown, now);
    }

    fn fail_older(&mut self, age: Duration, code: Code, now: Instant) {
        let overdue: Vec<usize> = self
            .in_flight
            .iter()
            .filter(|(_, it)| !self.has_transactions || matches!(it.kind, RequestKind::Fetch(_)))
            .filter(|(_, in_flight)| now.duration_since(in_flight.since) > age)
            .map(|(id, _)| *id)
            .collect();
        for id in overdue {
            self.on_response(id, |_| Err(code), now);
        }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.in_flight.is_empty()
    }
}

impl PendingCommit {
    fn fill(&mut self, mut result_of: impl FnMut(Claim) -> Committed) {
        for (claim, slot) in self.claims.iter().zip(&mut self.results) {
            slot.get_or_insert_with(|| result_of(*claim));
        }
    }

    fn finish(self) {
        let _ = self.reply.send(self.results.into_iter().flatten().collect());
    }

    /// Replies if every partition has a result, and returns whether it did.
    fn finish_if_complete(&mut self) -> bool {
        if self.results.iter().any(Option::is_none) {
            return false;
        }
        let (unused, _) = oneshot::channel();
        let reply = std::mem::replace(&mut self.reply, unused);
        let _ = reply.send(std::mem::take(&mut self.results).into_iter().flatten().collect());
        true
    }
}

/// Errors seen during a rebalance or while the coordinator is unreachable.
fn is_retryable(code: Code) -> bool {
    matches!(kind_of(code), ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Fenced)
}

fn refused(partition: PartitionId, code: Code, retryable: bool) -> Error {
    let kind = if retryable { ErrorKind::Unavailable } else { kind_of(code) };
    let error = Error::new(kind, "commit to Kafka").in_partition(partition);
    error.with_hint(match code {
        Code::InvalidCommitOffsetSize => {
            "the commit of all partitions exceeds the `max.message.bytes` of `__consumer_offsets`; \
             raise that, or lower `progress_bytes_max`"
                .to_owned()
        }
        Code::OffsetMetadataTooLarge => {
            "the commit metadata exceeds the broker's `offset.metadata.max.bytes`; set \
             `progress_bytes_max` to that limit (1024 on Azure Event Hubs)"
                .to_owned()
        }
        _ => code.to_string(),
    })
}

fn not_assigned(partition: PartitionId) -> Committed {
    let error = Error::new(ErrorKind::Unavailable, "commit to Kafka").in_partition(partition);
    Committed::Unknown(error.with_hint("the partition is no longer assigned to this member"))
}

#[cfg(test)]
mod tests;
