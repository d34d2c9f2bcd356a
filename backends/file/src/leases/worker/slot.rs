//! Runs one turn at a time.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::pin;

use futures::FutureExt;
use futures::future::{Either, select};
use procession_core::{BoxError, Failure, Turn};

use super::link::{Job, Link};
use crate::leases::protocol::Outcome;

/// Returns when the worker stops.
#[allow(clippy::future_not_send, reason = "it is `Send` if the handler is")]
pub(super) async fn run<H, F, E>(link: &Link, handler: &H)
where
    H: Fn(Turn) -> F,
    F: Future<Output = Result<(), E>>,
    E: Into<BoxError>,
{
    let mut last = None;
    while let Ok(Job { lease, turn, lost }) = link.next_job(last.take()).await {
        let work = AssertUnwindSafe(handle(turn, handler)).catch_unwind();
        // `lost` is polled first, so a handler is not resumed without its lease. It is dropped before the report.
        let outcome = match select(lost, pin!(work)).await {
            Either::Left(_) => Outcome::Released,
            Either::Right((Ok(outcome), _)) => outcome,
            Either::Right((Err(panic), _)) => {
                let message = panic.downcast_ref::<String>().map(String::as_str);
                let message = message.or_else(|| panic.downcast_ref().copied());
                Outcome::panicked(message.unwrap_or("(no message)"))
            }
        };
        last = Some((lease, outcome));
    }
}

/// A success finishes the whole lease, so the handler is called again for the records that it has not read.
#[allow(clippy::future_not_send, reason = "it is `Send` if the handler is")]
async fn handle<H, F, E>(turn: Turn, handler: &H) -> Outcome
where
    H: Fn(Turn) -> F,
    F: Future<Output = Result<(), E>>,
    E: Into<BoxError>,
{
    for (done, part) in (0..).zip(turn.until_read()) {
        if let Err(error) = handler(part).await {
            let failure = Failure::unavailable_if(error, |_| false);
            return Outcome::of(Err(if done == 0 { failure } else { failure.after_first(done) }));
        }
    }
    Outcome::Done
}
