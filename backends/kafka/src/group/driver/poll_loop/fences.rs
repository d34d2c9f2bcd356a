//! Assigns a partition to the consumer again after a user's store has fenced its claim.

use procession_core::{Event, PartitionId};

use super::PollLoop;

impl PollLoop {
    /// The consumer has released the partition. Its buffer stays, so that the member keeps repeating commits.
    pub(super) fn on_fenced(&mut self, partition: PartitionId) {
        if self.buffers.position(partition).is_none() {
            // The group has taken it away since. If it is back, the release may have cancelled its new claim.
            return self.assign_again(vec![partition]);
        }
        self.fences.fenced(partition, self.tracker.last_sent());
        self.writes.repeat_now();
    }

    /// The coordinator has stored the commit with this id.
    pub(super) fn confirm_fenced(&mut self, id: usize) {
        let confirmed = self.fences.committed(id);
        if !confirmed.is_empty() {
            self.mailbox.set_contested(self.fences.contested());
            self.assign_again(confirmed);
        }
    }

    /// Leaves out the partitions that the member has lost, or is about to lose.
    fn assign_again(&self, mut partitions: Vec<PartitionId>) {
        let revoked = self.assignment.handoff().unwrap_or_default();
        partitions.retain(|partition| {
            self.assignment.owned().contains(partition) && !revoked.contains(partition)
        });
        if !partitions.is_empty() && !self.assignment.is_lost(&self.client.member_info()) {
            self.inlet.event(Event::Lost(partitions.clone()));
            self.inlet.event(Event::Assigned(partitions));
        }
    }
}
