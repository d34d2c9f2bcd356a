//! Leaves the group, so that the other members need not wait for this one's session to expire.

use std::time::{Duration, Instant};

use super::PollLoop;
use crate::config::Protocol;
use crate::group::commands::LeaveRequest;
use crate::native::EventKind;
use crate::support::time_left;

/// How long leaving waits for a pending join: two default heartbeat intervals, since the other
/// members learn of the rebalance with their next heartbeat.
const JOIN_TIMEOUT: Duration = Duration::from_secs(6);

impl PollLoop {
    /// Leaves, closes the client, and replies to the request.
    pub(super) fn close(mut self) {
        let Some(LeaveRequest { deadline, reply }) = self.leave.take() else { return };
        let join_until = Instant::now() + JOIN_TIMEOUT.min(self.lease.session() / 8);
        self.await_join(join_until);
        let responses = self.client.responses();
        let leaves = responses.leaves();
        // A static member is expected back. Under KIP-848, a heartbeat leaves, and no rebalance blocks it.
        let must_leave = !self.client.is_static()
            && self.join_config.options.protocol != Protocol::Consumer
            && self.client.member_info().member_id.is_some();
        if must_leave && !self.assignment.is_stuck() && self.client.fatal_error().is_none() {
            let actions = self.assignment.handed_over();
            self.perform(actions);
            self.client.leave(&mut self.feed, join_until, deadline);
        }
        drop(self);
        // The caller may have gone.
        let _ = reply.send(!must_leave || responses.leaves() > leaves);
    }

    /// Waits for a pending join. The coordinator may count the member already, while the client has no id to leave with.
    fn await_join(&mut self, deadline: Instant) {
        self.assignment.leave();
        while self.assignment.is_joining() {
            let left = time_left(deadline);
            if left.is_zero() {
                return;
            }
            match self.feed.next(left, 1) {
                Some(EventKind::Assign(partitions)) => self.on_assign(&partitions),
                Some(EventKind::Revoke(partitions)) => self.on_revoke(&partitions),
                Some(_) | None => {}
            }
        }
    }
}
