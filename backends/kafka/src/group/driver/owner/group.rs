//! Feeds rebalance events to `AssignmentState` and performs the actions that it returns.

use std::sync::Arc;
use std::time::Instant;

use futures::task::waker;
use procession_core::{Event, PartitionId};
use rdkafka::TopicPartitionList;

use super::Owner;
use crate::group::driver::handoff::Handoff;
use crate::group::state::Act;
use crate::native::Place;
use crate::offsets::Finished;

impl Owner {
    pub(super) fn given(&mut self, places: &[Place]) {
        self.idle.assigned();
        let acts = self.standing.given(&self.client.view(), self.partitions(places));
        self.act(acts);
    }

    pub(super) fn taken(&mut self, places: &[Place]) {
        let acts = self.standing.taken(&self.client.view(), self.partitions(places));
        self.act(acts);
    }

    pub(super) fn go_on_with_handoff(&mut self) {
        if self.handoff.is_none() {
            return;
        }
        let view = self.client.view();
        // If the assignment was lost during the drain, another member may already own the
        // partitions.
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
                Act::Idle => self.idle.empty(Instant::now()),
                Act::Replace => self.join_anew(),
            }
        }
        if self.standing.handoff().is_none() {
            self.handoff = None;
        }
    }

    /// Answers an assignment with an empty one. Each partition is added once it is claimed.
    fn take_assignment(&mut self) {
        let nothing = TopicPartitionList::new();
        let result = if self.client.is_incremental() {
            self.client.incremental_assign(&nothing)
        } else {
            // An eager assignment replaces the previous one.
            self.forgotten.clear();
            self.client.assign(&nothing)
        };
        self.check("accept an assignment", result);
    }

    /// Answers a revocation, after which librdkafka rejoins.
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
        // Without any claim here, progress is in a user's store, which needs the consumer's task.
        let home = (self.home.clone(), self.ledger.is_used());
        let inlet = Arc::clone(&self.inlet);
        self.handoff = Some(Handoff::begin(inlet, home, partitions, self.drain_within));
        self.go_on_with_handoff();
    }

    fn join_anew(&mut self) {
        match self.joining.join() {
            Ok((client, feed)) => {
                // The old queue and feed must be dropped before their client.
                self.desk.open(client.queue());
                self.feed = feed;
                // Commands sent meanwhile woke the old queue.
                self.feed.wake();
                let old = std::mem::replace(&mut self.client, Arc::new(client));
                self.intake.forget_topic_ids();
                // Dropping it leaves the group, which blocks.
                self.aside(move || drop(old));
            }
            Err(error) => {
                self.standing.answered();
                self.inlet.event(Event::Failed(error));
            }
        }
    }

    /// Takes the lost partitions that are still assigned in librdkafka.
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
                // librdkafka would keep the pause for the next claim.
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
