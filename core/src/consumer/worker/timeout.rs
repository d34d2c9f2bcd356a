//! Drops turns at their await point when they exceed the turn timeout.
//!
//! All turns have the same timeout, so they expire in the order in which they began. The worker checks the
//! oldest between polls, and sets one timer for it while idle. A turn with waits that do not count is queued again, as
//! if it had begun that much later.

use std::collections::VecDeque;
use std::future::Future;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::Worker;
use super::slab::FutureSlab;
use crate::consumer::attempt::{Running, timed_out};
use crate::consumer::engine::Engine;
use crate::executor::{Turn, TurnId};
use crate::failure::BoxError;
use crate::runtime::{Timer, later};

/// The running turns of one worker. Exists only if a timeout is set.
pub(super) struct Timeouts {
    limit: Duration,
    timer: Box<dyn Timer>,
    /// Oldest first. An ended turn stays until it reaches the front, or until there are too many.
    begun: VecDeque<Begun>,
}

/// Where a turn began, and when.
#[derive(Clone, Copy)]
pub(super) struct Begun {
    at: Instant,
    slot: u32,
    id: TurnId,
}

/// How many ended turns may stay in the queue, in addition to one per running turn.
const ENDED_MAX: usize = 64;

impl Timeouts {
    pub(super) fn new(engine: &Engine) -> Option<Self> {
        let limit = engine.options().turn_timeout?;
        Some(Self { limit, timer: engine.runtime.timer(), begun: VecDeque::new() })
    }

    fn push<F>(&mut self, begun: Begun, slab: &FutureSlab<F, Running>) {
        // At least half have ended by now, so the cost is constant per turn.
        if self.begun.len() >= 2 * slab.taken() + ENDED_MAX {
            self.begun.retain(|begun| begun.runs(slab));
        }
        self.begun.push_back(begun);
    }

    /// Extends the oldest turn's deadline by its waits. Returns false if it has passed even so.
    fn extend_first(&mut self, engine: &Engine) -> bool {
        let (Some(&first), now) = (self.begun.front(), engine.runtime.now()) else { return false };
        let at = later(first.at, engine.excluded_time.take(first.id, now));
        if later(at, self.limit) <= now {
            return false;
        }
        self.begun.pop_front();
        let index = self.begun.partition_point(|it| it.at <= at);
        self.begun.insert(index, Begun { at, ..first });
        true
    }

    /// The deadline and slot of the oldest running turn.
    fn first<F>(&mut self, slab: &FutureSlab<F, Running>) -> Option<(Instant, u32)> {
        while let Some(begun) = self.begun.front() {
            if begun.runs(slab) {
                return Some((later(begun.at, self.limit), begun.slot));
            }
            self.begun.pop_front();
        }
        None
    }
}

impl Begun {
    fn runs<F>(&self, slab: &FutureSlab<F, Running>) -> bool {
        slab.label(self.slot).is_some_and(|running| running.id == self.id)
    }
}

impl<H, F, E> Worker<H, F>
where
    H: Fn(Turn) -> F,
    F: Future<Output = Result<(), E>>,
    E: Into<BoxError>,
{
    /// Call this before the handler, whose future takes the next free slot.
    pub(super) fn before_first_poll(&self, running: &Running) -> Option<Begun> {
        self.timeouts.as_ref()?;
        let at = self.engine.watch(Some(self.index), running)?;
        Some(Begun { at, slot: self.slab.next_slot(), id: running.id })
    }

    /// Call this after the first poll. `pending`: the turn is still running.
    pub(super) fn after_first_poll(&mut self, begun: Option<Begun>, pending: bool) {
        let Some((timeouts, begun)) = self.timeouts.as_mut().zip(begun) else { return };
        self.engine.unwatch_poll(self.index);
        if pending {
            timeouts.push(begun, &self.slab);
        }
    }

    /// Polls the turn in a slot.
    pub(super) fn poll_slot(&mut self, slot: u32) {
        let watched = self.timeouts.is_some();
        if watched && let Some(running) = self.slab.label(slot) {
            self.engine.watch(Some(self.index), running);
        }
        let entered = self.slab.label(slot).and_then(Running::enter);
        let polled = self.slab.poll_slot(slot);
        drop(entered);
        if watched {
            self.engine.unwatch_poll(self.index);
        }
        if let Some((running, output)) = polled {
            self.judge(&running, output);
        }
    }

    /// Drops the expired turns. Each is polled once more, because it may have become ready while another
    /// turn blocked the thread.
    pub(super) fn drop_expired(&mut self) {
        let Some(Timeouts { limit, .. }) = self.timeouts else { return };
        while let Some((at, slot)) = self.first_timeout()
            && at <= self.engine.runtime.now()
        {
            if self.timeouts.as_mut().is_some_and(|it| it.extend_first(&self.engine)) {
                continue;
            }
            self.poll_slot(slot);
            let Some(running) = self.slab.remove(slot) else { continue };
            let ended = self.engine.judge_failure(&running, timed_out(limit), &mut self.random);
            self.end(&running, ended);
        }
    }

    /// Ready when a turn has expired; pending if none is running.
    pub(super) fn poll_timeout(&mut self, cx: &Context<'_>) -> Poll<()> {
        let Some((at, _)) = self.first_timeout() else { return Poll::Pending };
        let Some(timeouts) = &mut self.timeouts else { return Poll::Pending };
        timeouts.timer.poll_at(at, &mut Context::from_waker(cx.waker()))
    }

    fn first_timeout(&mut self) -> Option<(Instant, u32)> {
        self.timeouts.as_mut()?.first(&self.slab)
    }
}
