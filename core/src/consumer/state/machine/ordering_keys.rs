//! Fails records that have no ordering key.

use std::time::Instant;

use super::State;
use crate::consumer::config::Action;
use crate::consumer::state::effects::Effects;
use crate::executor::Turn;
use crate::failure::Failure;
use crate::types::{KeyExtractor, LetterKind};

impl State {
    /// Adds the turn to `started`, unless it fails for lack of a key. Returns false if that stops the consumer.
    #[inline]
    pub(super) fn push_started(
        &mut self,
        turn: Turn,
        started: &mut Vec<Turn>,
        now: Instant,
        effects: &mut Effects,
    ) -> bool {
        if self.config.options.extractor.is_none() {
            self.note_running(&turn, now, effects);
            started.push(turn);
            return true;
        }
        if let Some(turn) = self.fail_unkeyed(turn, now, effects) {
            self.note_running(&turn, now, effects);
            started.push(turn);
        }
        self.lifecycle.is_running()
    }

    /// Returns the part of a turn that the handler may get.
    #[inline(never)]
    fn fail_unkeyed(&mut self, turn: Turn, now: Instant, effects: &mut Effects) -> Option<Turn> {
        let Some(error) = KeyExtractor::error_of(turn.record()) else {
            // Under an order per partition, a batch has several keys.
            let unkeyed = turn.records().iter().position(|it| KeyExtractor::error_of(it).is_some());
            return Some(match unkeyed {
                Some(index) => turn.into_first(index),
                None => turn,
            });
        };
        let attempts = turn.attempt();
        let mut ended =
            self.fail_unstarted(&turn.into_head(), attempts, Failure::corrupt(error), now);
        if let Some(exhausted) = &mut ended.exhausted
            && let Action::Divert(kind, _) = &mut exhausted.action
        {
            // Unkeyed records are unrelated, so one does not hold the next.
            *kind = LetterKind::Dead;
        }
        self.end_turn(ended, now, effects);
        None
    }
}
