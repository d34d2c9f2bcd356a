//! Frees the place of an overdue call, and keeps the open calls within twice the places.

use procession_core::Failure;

use super::{PartId, Queue, Stage};
use crate::bulk::recovery::Recovery;

impl Queue {
    /// The part's call is overdue, and runs on.
    pub(in crate::bulk) fn set_overdue(&mut self, id: PartId) {
        let part = &mut self.parts[id.0];
        part.stage = Stage::Overdue;
        let key = part.lane.clone();
        // The turns behind a probe do not wait for it.
        let rest = (part.sent().len() < part.tickets.len()).then(|| part.split_off(1));
        let lane = self.lane(&key);
        lane.calls -= 1;
        lane.overdue += 1;
        self.calls -= 1;
        self.overdue.push_back(id);
        self.ramp.timed_out();
        if let Some(mut rest) = rest {
            rest.probes -= 1;
            let failure = Failure::transient("the call for one of its turns is overdue");
            let recovery = Recovery::after_probe(&failure, rest.probes);
            self.recover(rest, recovery, &failure);
        }
        self.grant_places();
    }

    /// The overdue call that must be dropped before the call of this part is polled. Its turns go on waiting.
    pub(in crate::bulk) fn take_surplus(&mut self, id: PartId) -> Option<PartId> {
        let key = &self.parts[id.0].lane;
        let is_of_lane = |it: &PartId| self.parts[it.0].lane == *key;
        let in_lane =
            self.lanes[key].calls + self.overdue.iter().filter(|it| is_of_lane(it)).count();
        let index = if in_lane > self.places(key.kind).saturating_mul(2) {
            self.overdue.iter().position(is_of_lane)?
        } else if self.calls + self.overdue.len() > self.shared_places().saturating_mul(4) {
            0
        } else {
            return None;
        };
        self.overdue.remove(index)
    }
}
