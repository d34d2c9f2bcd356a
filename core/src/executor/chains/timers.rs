//! The timer heap.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

pub(super) use crate::executor::timeline::{Nanos, Timeline};

/// A min-heap of deadlines, with at most one live timer per chain.
///
/// Cancellation is lazy. A timer whose stamp differs from its chain's is stale, and is dropped when
/// it reaches the top or when stale timers are the majority.
#[derive(Debug, Default)]
pub(super) struct TimerHeap {
    heap: BinaryHeap<Reverse<Timer>>,
    stale: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timer {
    pub(super) at: Nanos,
    pub(super) chain: u32,
    pub(super) stamp: u32,
}

impl TimerHeap {
    pub(super) fn set(&mut self, timer: Timer) {
        self.heap.push(Reverse(timer));
    }

    /// Whether there is a timer, live or stale.
    #[inline]
    pub(super) fn has_any(&self) -> bool {
        !self.heap.is_empty()
    }

    /// The number of live timers.
    pub(super) fn live(&self) -> usize {
        self.heap.len().saturating_sub(self.stale)
    }

    /// Counts one timer as stale. `live` identifies the current ones.
    pub(super) fn cancel_one(&mut self, live: impl Fn(&Timer) -> bool) {
        self.stale += 1;
        if self.stale > 64 && self.stale * 2 > self.heap.len() {
            self.heap.retain(|Reverse(timer)| live(timer));
            self.stale = 0;
        }
    }

    /// The earliest live timer.
    pub(super) fn peek(&mut self, live: impl Fn(&Timer) -> bool) -> Option<Timer> {
        loop {
            let Reverse(timer) = *self.heap.peek()?;
            if live(&timer) {
                return Some(timer);
            }
            self.heap.pop();
            self.stale = self.stale.saturating_sub(1);
        }
    }

    /// Removes the earliest live timer if it is due.
    pub(super) fn pop_due(&mut self, now: Nanos, live: impl Fn(&Timer) -> bool) -> Option<Timer> {
        let timer = self.peek(live)?;
        if timer.at > now {
            return None;
        }
        self.heap.pop();
        Some(timer)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.heap.len()
    }
}
