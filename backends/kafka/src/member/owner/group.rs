//! Partitions come and go as the group says: does what [`Standing`](crate::member::standing) makes of it.

use std::sync::Arc;
use std::time::Instant;

use futures::task::waker;
use procession_core::{Event, PartitionId};
use rdkafka::TopicPartitionList;

use super::Owner;
use crate::member::handoff::Handoff;
use crate::member::idle::Idle;
use crate::member::standing::Act;
use crate::metadata::Finished;
use crate::native::Place;

impl Owner {
    /// The group gives us these.
    pub(super) fn given(&mut self, places: &[Place]) {
        self.idle = Idle::No;
        let acts = self.standing.given(&self.client.view(), self.partitions(places));
        self.act(acts);
    }

    /// The group takes these away.
    pub(super) fn taken(&mut self, places: &[Place]) {
        let acts = self.standing.taken(&self.client.view(), self.partitions(places));
        self.act(acts);
    }

    pub(super) fn go_on_with_handoff(&mut self) {
        if self.handoff.is_none() {
            return;
        }
        let view = self.client.view();
        // Lost meanwhile: somebody else may have them already.
        let is_lost = self.standing.is_lost(&view);
        if !is_lost {
            let acts = self.standing.look(&view);
            self.act(acts);
        }
        let Some(handoff) = &mut self.handoff else { return };
        if is_lost || handoff.is_over(&waker(Arc::clone(&self.desk)), Instant::now()) {
            let acts = self.standing.handed_over();
            self.act(acts);
        }
    }

    pub(super) fn replace_client(&mut self) {
        let act = self.standing.replaces();
        self.act(act);
    }

    pub(super) fn act(&mut self, acts: impl IntoIterator<Item = Act>) {
        for act in acts {
            match act {
                Act::Lose(partitions) => self.forget(&partitions),
                Act::Tell => {
                    let started = self.started();
                    if started.count() > 0 && self.client.is_incremental() {
                        let result = self.client.incremental_unassign(&started);
                        self.check("unassign partitions", result);
                    }
                }
                Act::Take => self.take_assignment(),
                Act::LetGo => self.let_go(),
                Act::HandOver(partitions) => self.hand_over(partitions),
                Act::Own(partitions) => self.inlet.event(Event::Assigned(partitions)),
                Act::Idle => self.idle = Idle::Spare(Instant::now()),
                Act::Replace => self.join_anew(),
            }
        }
        if self.standing.handoff().is_none() {
            self.handoff = None;
        }
    }

    /// They are read once they are claimed: until then the assignment is taken note of, and nothing more.
    fn take_assignment(&mut self) {
        let nothing = TopicPartitionList::new();
        let result = if self.client.is_incremental() {
            self.client.incremental_assign(&nothing)
        } else {
            // It replaces everything that was read.
            self.forgotten.clear();
            self.client.assign(&nothing)
        };
        self.check("accept an assignment", result);
    }

    /// The group waits for this; then librdkafka joins again.
    fn let_go(&mut self) {
        let started = self.started();
        let result = if self.client.is_incremental() {
            self.client.incremental_unassign(&started)
        } else {
            self.client.unassign()
        };
        self.check("unassign partitions", result);
    }

    fn hand_over(&mut self, partitions: Vec<PartitionId>) {
        // Who has never claimed anything here keeps the progress somewhere else.
        let home = (self.home.clone(), self.ledger.is_used());
        let inlet = Arc::clone(&self.inlet);
        self.handoff = Some(Handoff::begin(inlet, home, partitions, self.drain_within));
        self.go_on_with_handoff();
    }

    fn join_anew(&mut self) {
        match self.joining.join() {
            Ok((client, feed)) => {
                // What belongs to a client goes before it.
                self.desk.open(client.queue());
                self.feed = feed;
                // Orders that came meanwhile have woken the other one.
                self.feed.wake();
                let old = std::mem::replace(&mut self.client, Arc::new(client));
                self.intake.forget_topic_ids();
                // It leaves the group, which may take a while.
                self.aside(move || drop(old));
            }
            Err(error) => {
                self.standing.answered();
                self.inlet.event(Event::Failed(error));
            }
        }
    }

    /// Of what was forgotten: what librdkafka was told to read, and has to be told of.
    fn started(&mut self) -> TopicPartitionList {
        let mut started = TopicPartitionList::new();
        for (partition, position) in std::mem::take(&mut self.forgotten) {
            self.add(&mut started, partition, position);
        }
        started
    }

    fn forget(&mut self, partitions: &[PartitionId]) {
        for partition in partitions {
            if let Some(last) = self.readers.last(*partition)
                && let Some(finished) = self.inlet.finished(*partition)
                && let Some(finished) = Finished::new(finished, last)
            {
                self.ledger.leave(*partition, finished);
            }
            self.pulse.lost(*partition);
            if let Some((_, position)) = self.readers.position(*partition) {
                self.forgotten.push((*partition, position));
            }
            if self.readers.stop(*partition) {
                // librdkafka would remember the pause, for whoever reads it next.
                let result = self.client.resume(&self.one(*partition));
                self.check("resume a partition", result);
            }
        }
        if !partitions.is_empty() {
            self.inlet.event(Event::Lost(partitions.to_vec()));
            self.ledger.lost(partitions);
        }
    }
}
