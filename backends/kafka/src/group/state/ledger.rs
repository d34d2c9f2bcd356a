//! Tracks in-flight claims and commits, and the epoch of each claimed partition.
//!
//! A claim takes two requests: an OffsetFetch for the previous epoch and progress, then an
//! OffsetCommit that writes the next epoch.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use procession_core::{Claim, Committed, Epoch, Error, ErrorKind, Offset, PartitionId, Progress};
use rdkafka::error::RDKafkaErrorCode as Code;

use crate::group::commands::{ClaimAsk, CommitAsk};
use crate::native::TopicId;
use crate::offsets::{Finished, Note};
use crate::support::errors::kind_of;

/// A request without a response after this long has an unknown outcome.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// The backoff after a failed claim.
const CLAIM_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// A claim that keeps failing for this long returns a transient error, which the consumer reports
/// before it claims again.
const CLAIM_WITHIN: Duration = Duration::from_secs(10);
/// How long `UNKNOWN_TOPIC_OR_PARTITION` is treated as transient. A restarted broker, or a client
/// that just learned of new partitions, returns it for existing topics. librdkafka uses the same
/// time for fetches.
pub(crate) const MISSING_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The epoch and topic id of each claimed partition.
    owned: HashMap<PartitionId, (Epoch, Option<TopicId>)>,
    /// Progress that was not committed when its partition was lost.
    left: HashMap<PartitionId, Finished>,
    /// Claims that wait to be sent, and when each is due.
    claims: Vec<(Instant, ClaimAsk)>,
    /// When the latest claim of each partition was requested.
    asked: HashMap<PartitionId, Instant>,
    sent: HashMap<usize, Sent>,
    ids: usize,
    /// A claim has been requested.
    is_used: bool,
    /// When `UNKNOWN_TOPIC_OR_PARTITION` was first seen since the last successful commit.
    missing_since: Option<Instant>,
}

/// A request that waits for its response.
#[derive(Debug)]
struct Sent {
    since: Instant,
    what: What,
}

#[derive(Debug)]
enum What {
    Looks(Vec<ClaimAsk>),
    Claims(Vec<Raise>),
    Progress(Flight),
}

/// A claim whose epoch is being written.
#[derive(Debug)]
pub(crate) struct Raise {
    pub(crate) ask: ClaimAsk,
    pub(crate) epoch: Epoch,
    pub(crate) progress: Progress,
    pub(crate) topic: Option<TopicId>,
}

#[derive(Debug)]
struct Flight {
    claims: Vec<Claim>,
    answers: Vec<Option<Committed>>,
    answer: oneshot::Sender<Vec<Committed>>,
}

/// One partition of an OffsetCommit request.
pub(crate) type Line = (PartitionId, Offset, Note);

impl Ledger {
    // ---- Claims ----------------------------------------------------------------------------

    pub(crate) fn ask(&mut self, claim: ClaimAsk, now: Instant) {
        self.is_used = true;
        self.asked.insert(claim.partition, now);
        self.claims.push((now, claim));
    }

    /// Whether progress is stored in Kafka, and not in a user's store.
    pub(crate) const fn is_used(&self) -> bool {
        self.is_used
    }

    /// Remembers the progress of a lost partition. After a broker outage, the partition may be
    /// reassigned to this member without another claim in between.
    pub(crate) fn leave(&mut self, partition: PartitionId, finished: Finished) {
        if self.owned.get(&partition).is_some_and(|(epoch, _)| *epoch == finished.epoch) {
            self.left.insert(partition, finished);
        }
    }

    pub(crate) fn left(&self, partition: PartitionId) -> Option<&Finished> {
        self.left.get(&partition)
    }

    /// When the next claim is due.
    pub(crate) fn claims_at(&self) -> Option<Instant> {
        self.claims.iter().map(|(at, _)| *at).min()
    }

    pub(crate) fn take_claims(&mut self, now: Instant) -> Vec<ClaimAsk> {
        let due = self.claims.extract_if(.., |(at, _)| *at <= now);
        due.map(|(_, ask)| ask).filter(|ask| !ask.answer.is_canceled()).collect()
    }

    /// Schedules a failed claim again, or fails it after [`CLAIM_WITHIN`].
    pub(crate) fn claim_again(&mut self, ask: ClaimAsk, code: Code, now: Instant) {
        if self.asked.get(&ask.partition).is_some_and(|asked| now >= *asked + CLAIM_WITHIN) {
            let error = Error::new(ErrorKind::Unavailable, "claim a partition");
            let error = error.in_partition(ask.partition).with_hint(code.to_string());
            return drop(ask.answer.send(Err(error)));
        }
        self.claims.push((now + CLAIM_AGAIN_AFTER, ask));
    }

    /// Registers the OffsetFetch for these claims, and returns its id.
    pub(crate) fn looking(&mut self, claims: Vec<ClaimAsk>, now: Instant) -> usize {
        self.send(What::Looks(claims), now)
    }

    /// The OffsetFetch `id` has ended. Returns its claims whose partitions are still assigned.
    pub(crate) fn found(&mut self, id: usize) -> Vec<ClaimAsk> {
        match self.sent.remove(&id).map(|sent| sent.what) {
            Some(What::Looks(claims)) => claims,
            _ => Vec::new(),
        }
    }

    /// Registers the commit that writes these epochs, and returns its id and entries.
    pub(crate) fn raising(&mut self, claims: Vec<Raise>, now: Instant) -> (usize, Vec<Line>) {
        let line = |raise: &Raise| {
            let Raise { ask, epoch, progress, topic } = raise;
            let note =
                Note { epoch: Some(*epoch), progress: Some(progress.clone()), topic: *topic };
            (ask.partition, progress.next, note)
        };
        let lines = claims.iter().map(line).collect();
        (self.send(What::Claims(claims), now), lines)
    }

    // ---- Progress --------------------------------------------------------------------------

    /// Registers a progress commit, and returns its id and entries, or `None` if there is nothing
    /// to send. Stale epochs are refused here, because brokers do not check them.
    pub(crate) fn commit(&mut self, ask: CommitAsk, now: Instant) -> Option<(usize, Vec<Line>)> {
        let CommitAsk { commits, answer } = ask;
        let mut lines = Vec::new();
        let mut flight = Flight { claims: Vec::new(), answers: Vec::new(), answer };
        for (claim, progress) in commits {
            let owned = self.owned.get(&claim.partition).copied();
            let known = owned.map(|(epoch, _)| epoch);
            flight.claims.push(claim);
            flight.answers.push(match known {
                Some(epoch) if epoch == claim.epoch => None,
                Some(epoch) if epoch > claim.epoch => Some(Committed::Fenced(epoch)),
                _ => Some(gone(claim.partition)),
            });
            if let Some((epoch, topic)) = owned.filter(|(epoch, _)| *epoch == claim.epoch) {
                let next = progress.next;
                let note = Note { epoch: Some(epoch), progress: Some(progress), topic };
                lines.push((claim.partition, next, note));
            }
        }
        if lines.is_empty() {
            flight.land();
            return None;
        }
        Some((self.send(What::Progress(flight), now), lines))
    }

    // ---- Answers ---------------------------------------------------------------------------

    /// Whether a request that failed with `code` should be retried. Fencing errors count as
    /// transient, because a lost membership is reported by a revocation.
    pub(crate) fn may_pass(&mut self, code: Code, now: Instant) -> bool {
        if kind_of(code) != ErrorKind::NotFound {
            return may_pass(code);
        }
        let since = *self.missing_since.get_or_insert(now);
        now.saturating_duration_since(since) < MISSING_WITHIN
    }

    fn send(&mut self, what: What, now: Instant) -> usize {
        self.ids += 1;
        self.sent.insert(self.ids, Sent { since: now, what });
        self.ids
    }

    /// The id of the latest request.
    pub(crate) const fn last_sent(&self) -> usize {
        self.ids
    }

    /// Handles the response to commit `id`, given the result of each partition.
    pub(crate) fn answered(
        &mut self,
        id: usize,
        answer: impl Fn(PartitionId) -> Result<(), Code>,
        now: Instant,
    ) {
        match self.sent.remove(&id).map(|sent| sent.what) {
            None => tracing::info!(target: "procession::kafka",
                "ignoring a commit response that arrived after a timeout or revocation"),
            // A fetch gets here only by timing out.
            Some(What::Looks(claims)) => {
                claims
                    .into_iter()
                    .for_each(|claim| self.claim_again(claim, Code::OperationTimedOut, now));
            }
            Some(What::Claims(claims)) => {
                for Raise { ask, epoch, progress, topic } in claims {
                    match answer(ask.partition) {
                        Ok(()) => {
                            self.missing_since = None;
                            self.owned.insert(ask.partition, (epoch, topic));
                            self.left.remove(&ask.partition);
                            // The caller may have been cancelled.
                            let _ = ask.answer.send(Ok(Some((epoch, progress))));
                        }
                        Err(code) if self.may_pass(code, now) => self.claim_again(ask, code, now),
                        Err(code) => {
                            let error = refused(ask.partition, code, false);
                            let _ = ask.answer.send(Err(error));
                        }
                    }
                }
            }
            Some(What::Progress(mut flight)) => {
                flight.fill(|claim| match answer(claim.partition) {
                    Ok(()) => {
                        self.missing_since = None;
                        Committed::Done
                    }
                    Err(code) => {
                        let passes = self.may_pass(code, now);
                        Committed::Unknown(refused(claim.partition, code, passes))
                    }
                });
                flight.land();
            }
        }
    }

    /// Fails all claims and commits of lost partitions: their responses can no longer be trusted.
    pub(crate) fn lost(&mut self, partitions: &[PartitionId]) {
        self.owned.retain(|partition, _| !partitions.contains(partition));
        let mut claims: Vec<ClaimAsk> = self
            .claims
            .extract_if(.., |(_, ask)| partitions.contains(&ask.partition))
            .map(|(_, ask)| ask)
            .collect();
        self.sent.retain(|_, sent| match &mut sent.what {
            What::Looks(looking) => {
                claims.extend(looking.extract_if(.., |ask| partitions.contains(&ask.partition)));
                !looking.is_empty()
            }
            What::Claims(raising) => {
                let theirs = raising.extract_if(.., |r| partitions.contains(&r.ask.partition));
                claims.extend(theirs.map(|raise| raise.ask));
                !raising.is_empty()
            }
            What::Progress(flight) => {
                for (claim, answer) in flight.claims.iter().zip(&mut flight.answers) {
                    if partitions.contains(&claim.partition) && answer.is_none() {
                        *answer = Some(gone(claim.partition));
                    }
                }
                !flight.land_if_full()
            }
        });
        claims.into_iter().for_each(ClaimAsk::refuse_revoked);
    }

    /// Times out overdue requests.
    pub(crate) fn expire(&mut self, now: Instant) {
        let overdue: Vec<usize> = self
            .sent
            .iter()
            .filter(|(_, sent)| now.duration_since(sent.since) > ANSWER_WITHIN)
            .map(|(id, _)| *id)
            .collect();
        for id in overdue {
            self.answered(id, |_| Err(Code::OperationTimedOut), now);
        }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.sent.is_empty()
    }
}

impl Flight {
    fn fill(&mut self, mut answer: impl FnMut(Claim) -> Committed) {
        for (claim, slot) in self.claims.iter().zip(&mut self.answers) {
            slot.get_or_insert_with(|| answer(*claim));
        }
    }

    fn land(self) {
        let _ = self.answer.send(self.answers.into_iter().flatten().collect());
    }

    /// Replies if every partition has a result, and returns whether it did.
    fn land_if_full(&mut self) -> bool {
        if self.answers.iter().any(Option::is_none) {
            return false;
        }
        let (nobody, _) = oneshot::channel();
        let answer = std::mem::replace(&mut self.answer, nobody);
        let _ = answer.send(std::mem::take(&mut self.answers).into_iter().flatten().collect());
        true
    }
}

/// Errors seen during a rebalance or while the coordinator is unreachable.
fn may_pass(code: Code) -> bool {
    matches!(kind_of(code), ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Fenced)
}

fn refused(partition: PartitionId, code: Code, passes: bool) -> Error {
    let kind = if passes { ErrorKind::Unavailable } else { kind_of(code) };
    let error = Error::new(kind, "commit to Kafka").in_partition(partition);
    error.with_hint(match kind {
        ErrorKind::TooLarge => {
            "the commit metadata exceeds the broker's `offset.metadata.max.bytes`; set \
             `KafkaOptions::progress_bytes_max` to that limit"
                .to_owned()
        }
        _ => code.to_string(),
    })
}

fn gone(partition: PartitionId) -> Committed {
    let error = Error::new(ErrorKind::Unavailable, "commit to Kafka").in_partition(partition);
    Committed::Unknown(error.with_hint("the partition is no longer assigned to this member"))
}

#[cfg(test)]
mod tests;
