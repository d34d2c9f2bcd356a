//! Keeps filtered and outdated records from the handler. They finish in their group's order, with any executor.

use std::time::Instant;

use super::State;
use crate::consumer::attempt::Ended;
use crate::consumer::observe::observe;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::hidden::Selection;
use crate::executor::{Turn, TurnId, Verdict};
use crate::types::UNKEYED_GROUP;

impl State {
    /// Finishes the filtered records at the start of the turn, which ends it. Returns it if there are none.
    pub(super) fn finish_filtered(
        &mut self,
        turn: Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        let count = turn.records().iter().take_while(|it| self.config.is_filtered(it)).count();
        if count == 0 {
            return Some(turn);
        }
        observe(&self.config, turn.claim(), |events| {
            turn.records()[..count]
                .iter()
                .for_each(|it| events.skipped(it.offset, it.key(), "filtered"));
        });
        self.summary.records_filtered += count as u64;
        if turn.is_redriven() {
            self.end_redrive_turn(Ended::done(turn.id(), count), now, effects);
        } else {
            self.failed_groups.turn_taken(&turn);
            self.complete(turn.id(), Verdict::done(count as u32), now, effects);
        }
        None
    }

    /// Returns the part of a diverted turn that goes to the dead-letter log.
    pub(super) fn filter_diverted(
        &mut self,
        turn: Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        // A record at a barrier is parked to hold its group in this partition, so even a filtered one is needed.
        if self.config.options.filter.is_none() || !self.barriers.is_empty() {
            return Some(turn);
        }
        let turn = self.finish_filtered(turn, now, effects)?;
        Some(self.hide(turn, false))
    }

    /// Returns the part of a turn that the handler gets. Its head is not filtered.
    pub(super) fn hide_records(&mut self, turn: Turn) -> Turn {
        let (options, keeps_newest) = (&self.config.options, self.config.options.keeps_newest);
        match turn.records().len() {
            1 => turn,
            // Records without a key do not replace each other.
            _ if keeps_newest && turn.group().is_none_or(|key| *key == UNKEYED_GROUP) => {
                turn.into_head()
            }
            _ if keeps_newest || options.filter.is_some() => self.hide(turn, keeps_newest),
            _ => turn,
        }
    }

    fn hide(&mut self, turn: Turn, keeps_newest: bool) -> Turn {
        let (claim, records) = (turn.claim(), turn.records());
        let (filtered, mut visible): (Vec<_>, Vec<_>) = (0..records.len() as u32)
            .partition(|it| self.config.is_filtered(&records[*it as usize]));
        // An observer must see the records of a group finish in order.
        if let Some(first) =
            filtered.first().filter(|_| self.config.options.observing.get().is_some())
        {
            return self.hide(turn.into_first(*first as usize), keeps_newest);
        }
        if keeps_newest && let Some(newest) = visible.pop() {
            let new = (claim, records[newest as usize].offset);
            for old in std::mem::replace(&mut visible, vec![newest]) {
                let old = &records[old as usize];
                observe(&self.config, claim, |events| {
                    events.skipped(old.offset, old.key(), "outdated");
                });
                if self.retries.is_any_failing() {
                    self.retries.replace((claim, old.offset), new);
                }
            }
        }
        if visible.len() == records.len() {
            return turn;
        }
        let selected = turn.select(&visible);
        self.hidden
            .insert(turn.id(), Selection { visible, filtered, records: records.len() as u32 });
        selected
    }

    /// Extends a verdict to the hidden records of its turn.
    #[inline(never)]
    pub(super) fn with_hidden(&mut self, turn: TurnId, verdict: Verdict) -> Verdict {
        let Some(selection) = self.hidden.take(turn) else { return verdict };
        let (verdict, filtered, outdated) = selection.translate(verdict);
        self.summary.records_filtered += u64::from(filtered);
        self.summary.records_outdated += u64::from(outdated);
        verdict
    }
}
