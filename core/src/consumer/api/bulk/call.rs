//! One call of the handler, and its time.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use crate::production::{CANCEL_AFTER, TURN_TIMEOUT};
use crate::{BoxFuture, Failure, Runtime, Timer};
use futures::FutureExt;

use super::outcome::Results;

pub(super) struct Call {
    future: Option<BoxFuture<'static, Results>>,
    /// `None` if the call has no limit, if the consumer keeps its time, and after its end.
    deadline: Option<Deadline>,
}

struct Deadline {
    since: Instant,
    at: Instant,
    stage: Stage,
    timer: Box<dyn Timer>,
}

/// What happens at the deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    MayBecomeOverdue,
    /// It fails, even if its future was dropped before.
    Overdue,
    TimesOut,
}

impl Call {
    pub(super) const fn new(future: BoxFuture<'static, Results>) -> Self {
        Self { future: Some(future), deadline: None }
    }

    /// Drops the call after this time.
    pub(super) fn time_out_after(&mut self, limit: Duration, since: Instant, clock: &dyn Runtime) {
        let deadline = |at| Deadline { since, at, stage: Stage::TimesOut, timer: clock.timer() };
        self.deadline = since.checked_add(limit).map(deadline);
    }

    /// Lets the call become overdue instead.
    pub(super) fn keep_overdue(&mut self, since: Instant, clock: &dyn Runtime) {
        let (at, stage) = (since + TURN_TIMEOUT, Stage::MayBecomeOverdue);
        self.deadline = Some(Deadline { since, at, stage, timer: clock.timer() });
    }

    /// `check_overdue` gets the start of a slow call. It returns when to ask again, or `None` if the call is overdue.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        check_overdue: impl Fn(Instant) -> Option<Instant>,
    ) -> Poll<Results> {
        let results = match self.future.as_mut().map(|it| it.poll_unpin(cx)) {
            Some(Poll::Ready(results)) => results,
            _ => Err(ready!(self.poll_deadline(cx, check_overdue))),
        };
        self.future = None;
        self.deadline = None;
        Poll::Ready(results)
    }

    /// Drops the handler's future. The work that it has started may go on, so an overdue call's time does too.
    pub(super) fn drop_future(&mut self) {
        self.deadline.take_if(|it| it.stage == Stage::TimesOut);
        // The turns must go on even if a destructor panics.
        drop(catch_unwind(AssertUnwindSafe(|| self.future = None)));
    }

    fn poll_deadline(
        &mut self,
        cx: &mut Context<'_>,
        check_overdue: impl Fn(Instant) -> Option<Instant>,
    ) -> Poll<Failure> {
        let Some(Deadline { since, at, stage, timer }) = &mut self.deadline else {
            return Poll::Pending;
        };
        loop {
            ready!(timer.poll_at(*at, cx));
            if *stage != Stage::MayBecomeOverdue {
                let why = format!(
                    "it ran for longer than {:?} and was dropped; if it needs more time, raise `turn_timeout`; work \
                     that it has spawned is not cancelled",
                    *at - *since
                );
                return Poll::Ready(Failure::transient(why).timed_out());
            }
            if let Some(again_at) = check_overdue(*since) {
                *at = again_at;
            } else {
                *at = *since + CANCEL_AFTER;
                *stage = Stage::Overdue;
            }
        }
    }
}
