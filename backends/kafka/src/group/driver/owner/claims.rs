//! Sends the tracker's claims and commits, and passes the responses back.

use std::collections::HashMap;
use std::time::Instant;

use procession_core::ErrorKind;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset as Start, TopicPartitionList};

use super::Owner;
use crate::group::commands::{ClaimAsk, Looked};
use crate::group::driver::join::MADE_ANEW;
use crate::group::driver::progress::Left;
use crate::group::state::{Line, Raise};
use crate::native::Place;
use crate::offsets::{Decoded, next_claim};
use crate::support::errors::from_code;
use crate::support::{clock, number};

impl Owner {
    /// Starts the claims that are due by fetching their commits. This uses a lookup thread, because
    /// the coordinator does not respond while a join is pending.
    pub(super) fn claim(&mut self) {
        let now = Instant::now();
        if self.ledger.claims_at().is_none_or(|at| at > now) {
            return;
        }
        let mut asks = self.ledger.take_claims(now);
        if let Some(handoff) = self.standing.handoff() {
            // The handoff waits for pending claims.
            let theirs = asks.extract_if(.., |ask| handoff.contains(&ask.partition));
            theirs.for_each(ClaimAsk::refuse_revoked);
        }
        if asks.is_empty() {
            return;
        }
        let mut list = TopicPartitionList::new();
        let mut left = Left::new();
        for ask in &asks {
            let (topic, number) = (self.topic(ask.partition), number(ask.partition));
            list.add_partition(topic, number);
            if let Some(finished) = self.ledger.left(ask.partition) {
                left.insert((topic.to_owned(), number), finished.clone());
            }
        }
        let id = self.ledger.looking(asks, now);
        self.look_for_notes(id, list, left);
    }

    pub(super) fn found(&mut self, id: usize, found: Result<Vec<Looked>, Code>) {
        let asks = self.ledger.found(id);
        let found = match found {
            Ok(found) => found,
            Err(code) => return asks.into_iter().for_each(|ask| self.cannot_claim(ask, code)),
        };
        let by_partition = |(place, found): Looked| Some((self.partition(&place)?, found));
        let found: HashMap<_, _> = found.into_iter().filter_map(by_partition).collect();
        let mut raises = Vec::new();
        for ask in asks {
            let Decoded { note, ignored, .. } = match found.get(&ask.partition) {
                Some(Err(code)) => {
                    self.cannot_claim(ask, *code);
                    continue;
                }
                Some(Ok(found)) => found.clone(),
                None => Decoded::default(),
            };
            let topic = note.topic;
            match next_claim(note, ask.floor, ask.start) {
                Ok(Some((epoch, progress))) => {
                    if let Some(ignored) = ignored {
                        let (name, number) = (self.topic(ask.partition), number(ask.partition));
                        ignored.log(&self.joining.group, name, number, progress.next);
                    }
                    raises.push(Raise { ask, epoch, progress, topic });
                }
                Ok(None) => drop(ask.answer.send(Ok(None))),
                Err(error) => drop(ask.answer.send(Err(error.in_partition(ask.partition)))),
            }
        }
        if !raises.is_empty() {
            let (id, lines) = self.ledger.raising(raises, Instant::now());
            self.send(id, lines);
        }
    }

    fn cannot_claim(&mut self, ask: ClaimAsk, code: Code) {
        let now = Instant::now();
        if code == Code::InconsistentTopicId {
            let error = self.error(ErrorKind::NotFound, ask.partition).with_hint(MADE_ANEW);
            return drop(ask.answer.send(Err(error)));
        }
        if self.ledger.may_pass(code, now) {
            return self.ledger.claim_again(ask, code, now);
        }
        let error = from_code("fetch the committed offset", code).in_partition(ask.partition);
        let _ = ask.answer.send(Err(error));
    }

    pub(super) fn send(&mut self, id: usize, mut lines: Vec<Line>) {
        // Another member may own the partitions now. The broker would not refuse the commit: it
        // checks only the generation, and librdkafka sends the current one.
        let view = self.client.view();
        if self.standing.is_lost(&view) {
            return self.ledger.answered(id, |_| Err(Code::AssignmentLost), Instant::now());
        }
        let acts = self.standing.look(&view);
        self.act(acts);
        lines.retain(|(partition, ..)| self.standing.ours().contains(partition));
        if lines.is_empty() {
            // The tracker replied when the last partition was lost.
            return;
        }
        let mut list = TopicPartitionList::with_capacity(lines.len());
        let now = clock::now();
        for (partition, offset, note) in lines {
            self.pulse.sent(partition, now);
            let mut element = list.add_partition(self.topic(partition), number(partition));
            // The offset fits an `i64`, and the metadata contains no zero byte.
            let _ = element.set_offset(Start::Offset(offset.get().cast_signed()));
            let origin = self.joining.uuids[partition.log.get() as usize].into();
            let characters_max = self.joining.options.progress_bytes_max;
            element.set_metadata(note.encode(offset, origin, characters_max));
        }
        if let Err(code) = self.client.commit(&list, id) {
            self.ledger.answered(id, |_| Err(code), Instant::now());
        }
    }

    pub(super) fn answered(
        &mut self,
        id: usize,
        partitions: &[(Place, Result<(), Code>)],
        result: Result<(), Code>,
    ) {
        let answers: HashMap<_, _> = partitions
            .iter()
            .filter_map(|(place, answer)| Some((self.partition(place)?, result.and(*answer))))
            .collect();
        if answers.values().any(Result::is_ok) {
            self.pulse.taken(id, clock::now());
        }
        let answer = |partition| answers.get(&partition).copied().unwrap_or(result);
        self.ledger.answered(id, answer, Instant::now());
    }
}
