//! Frees the place of an overdue call, keeps the open calls within twice the places, and keeps calls small while many
//! keys hang.

use crate::Failure;

use super::{PartId, Queue, Stage};
use crate::consumer::api::bulk::limits::CALLS;
use crate::consumer::api::bulk::recovery::Recovery;

/// The overdue parts of a lane, which are not among its calls.
///
/// A hung turn holds all turns of its call, and if every call has one, the sink seems to be down. So while several
/// calls are overdue and such calls hang, a call gets an eighth of the turns that succeed between two that become
/// overdue. The calls of a sink that is only slow stay large.
#[derive(Default)]
pub(super) struct Overdue {
    parts: usize,
    /// The turns that have succeeded since the newest became overdue.
    successes: usize,
    /// The same between the one before it and the newest.
    successes_before: usize,
    /// The last overdue call that has ended got no answer in five minutes.
    hangs: bool,
}

impl Overdue {
    pub(super) const fn is_empty(&self) -> bool {
        self.parts == 0
    }

    pub(super) fn turns_max(&self) -> usize {
        if self.parts < 2 || !self.hangs {
            return usize::MAX;
        }
        (self.successes.max(self.successes_before) / CALLS).max(1)
    }

    pub(super) const fn succeeded(&mut self, turns: usize) {
        self.successes = self.successes.saturating_add(turns);
    }

    pub(super) const fn ended(&mut self, has_timed_out: bool) {
        self.hangs = has_timed_out;
    }

    fn add(&mut self) {
        self.parts += 1;
        self.successes_before = std::mem::take(&mut self.successes);
    }

    pub(super) const fn remove(&mut self) {
        self.parts -= 1;
    }
}

impl Queue {
    /// The part's call is overdue, and runs on.
    pub(in crate::consumer::api::bulk) fn set_overdue(&mut self, id: PartId) {
        let part = &mut self.parts[id.0];
        part.stage = Stage::Overdue;
        let key = part.lane.clone();
        // The turns behind a probe do not wait for it.
        let rest = (part.sent().len() < part.tickets.len()).then(|| part.split_off(1));
        let lane = self.lane(&key);
        lane.calls -= 1;
        lane.overdue.add();
        self.calls -= 1;
        self.overdue.push_back(id);
        self.ramp.timed_out();
        if let Some(mut rest) = rest {
            rest.probes -= 1;
            let failure =
                Failure::transient("the call for one of its turns is overdue").unanswered();
            let recovery = Recovery::after_probe(&failure, rest.probes);
            self.recover(rest, recovery, &failure);
        }
        self.grant_places();
    }

    /// The overdue call that must be dropped before the call of this part is polled. Its turns go on waiting.
    pub(in crate::consumer::api::bulk) fn take_surplus(&mut self, id: PartId) -> Option<PartId> {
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
