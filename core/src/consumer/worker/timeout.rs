//! Turns that run for too long are dropped at their await point.
//!
//! All have the same time, so the next to be dropped is the one that began first: a queue. The worker
//! looks at it between two polls, and asleep it waits for its one timer.

use std::collections::VecDeque;
use std::future::Future;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::Worker;
use crate::consumer::engine::{Ended, Engine};
use crate::consumer::judge::Running;
use crate::consumer::places::Places;
use crate::executor::{Turn, TurnId};
use crate::failure::{BoxError, Failure};
use crate::observe::TurnEnd;
use crate::runtime::{Timer, later};

/// The turns of one worker, by age. There are none of these unless a timeout is set.
pub(super) struct Timeouts {
    limit: Duration,
    timer: Box<dyn Timer>,
    /// The oldest first. A turn that has ended stays until it is first, or until there are too many.
    begun: VecDeque<Begun>,
}

/// Where a turn began, and when.
#[derive(Clone, Copy)]
pub(super) struct Begun {
    at: Instant,
    place: u32,
    id: TurnId,
}

/// Ended turns that may stay in the queue, beside as many as there are running ones.
const ENDED_MAX: usize = 64;

impl Timeouts {
    pub(super) fn new(engine: &Engine) -> Option<Self> {
        let limit = engine.options.turn_timeout?;
        Some(Self { limit, timer: engine.runtime.timer(), begun: VecDeque::new() })
    }

    fn push<F>(&mut self, begun: Begun, places: &Places<F, Running>) {
        // Half of them at least have ended by then, so each is looked at about once.
        if self.begun.len() >= 2 * places.taken() + ENDED_MAX {
            self.begun.retain(|begun| begun.runs(places));
        }
        self.begun.push_back(begun);
    }

    /// When the time of the oldest turn is over, and where it runs.
    fn first<F>(&mut self, places: &Places<F, Running>) -> Option<(Instant, u32)> {
        while let Some(begun) = self.begun.front() {
            if begun.runs(places) {
                return Some((later(begun.at, self.limit), begun.place));
            }
            self.begun.pop_front();
        }
        None
    }
}

impl Begun {
    fn runs<F>(&self, places: &Places<F, Running>) -> bool {
        places.label(self.place).is_some_and(|running| running.id == self.id)
    }
}

impl<H, F, E> Worker<H, F>
where
    H: Fn(Turn) -> F,
    F: Future<Output = Result<(), E>>,
    E: Into<BoxError>,
{
    /// The handler is about to be called, and what it makes to be polled in the next free place.
    pub(super) fn time_begins(&self, running: &Running) -> Option<Begun> {
        self.timeouts.as_ref()?;
        self.engine.poll_begins(self.index, running);
        let (at, place) = (self.engine.runtime.now(), self.places.next_place());
        Some(Begun { at, place, id: running.id })
    }

    /// That was done; `pending`: the turn goes on.
    pub(super) fn time_runs(&mut self, begun: Option<Begun>, pending: bool) {
        let Some((timeouts, begun)) = self.timeouts.as_mut().zip(begun) else { return };
        self.engine.poll_ends(self.index);
        if pending {
            timeouts.push(begun, &self.places);
        }
    }

    /// Polls what runs in a place.
    pub(super) fn poll_place(&mut self, place: u32) {
        let watched = self.timeouts.is_some();
        if watched && let Some(running) = self.places.label(place) {
            self.engine.poll_begins(self.index, running);
        }
        let polled = self.places.poll_place(place);
        if watched {
            self.engine.poll_ends(self.index);
        }
        if let Some((running, output)) = polled {
            self.judge(&running, output);
        }
    }

    /// Drops the turns whose time is over. Each is polled once more before: what it waited for may
    /// have come while another turn kept the thread.
    pub(super) fn time_out(&mut self) {
        let Some(Timeouts { limit, .. }) = self.timeouts else { return };
        while let Some((at, place)) = self.first_timeout()
            && at <= self.engine.runtime.now()
        {
            self.poll_place(place);
            let Some(running) = self.places.empty(place) else { continue };
            let why = format!("the turn ran for longer than {limit:?} and was dropped");
            let failure = Failure::transient(why);
            let ended = running.failed(&self.engine, failure, false, &mut self.random);
            let ended = Ended { end: TurnEnd::TimedOut, ..ended };
            self.engine.tell_ended(&running, &ended);
            self.ended.push(ended);
        }
    }

    /// Ready when the time of a turn is over; pending for ever if none runs.
    pub(super) fn poll_timeout(&mut self, cx: &Context<'_>) -> Poll<()> {
        let Some((at, _)) = self.first_timeout() else { return Poll::Pending };
        let Some(timeouts) = &mut self.timeouts else { return Poll::Pending };
        timeouts.timer.poll_at(at, &mut Context::from_waker(cx.waker()))
    }

    fn first_timeout(&mut self) -> Option<(Instant, u32)> {
        self.timeouts.as_mut()?.first(&self.places)
    }
}
