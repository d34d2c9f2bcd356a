//! The future of a send of many records.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use super::error::SendError;
use super::queue::Submitted;
use super::sending::{Sending, into_result};
use super::tracking::Tracking;
use crate::log::Receipt;

/// A future that resolves with one result per record, in the order of the records; returned by
/// [`Producer::send_many`](crate::Producer::send_many).
///
/// # Cancel safety
/// Dropping it cancels the records that wait for
/// [capacity](crate::ProducerBuilder::bytes_in_flight_max), which are the last ones. The others may
/// still be stored.
#[must_use = "dropping a send hides its errors and may cancel it"]
#[non_exhaustive]
pub struct SendingMany {
    parts: VecDeque<Part>,
    /// Of the parts that have finished. `None` once they were returned.
    results: Option<Vec<Result<Receipt, SendError>>>,
}

enum Part {
    One(Sending),
    /// A batch without a stamp, and the tracking of each of its records.
    Batch(Submitted, Vec<Tracking>),
}

impl SendingMany {
    pub(super) const fn new() -> Self {
        Self { parts: VecDeque::new(), results: Some(Vec::new()) }
    }

    pub(super) fn push_one(&mut self, sending: Sending) {
        self.parts.push_back(Part::One(sending));
    }

    pub(super) fn push_batch(&mut self, submitted: Submitted, tracking: Vec<Tracking>) {
        self.parts.push_back(Part::Batch(submitted, tracking));
    }
}

impl Future for SendingMany {
    type Output = Vec<Result<Receipt, SendError>>;

    /// # Panics
    /// If polled again after it was ready.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { parts, results } = &mut *self;
        let known = results.as_mut().expect("`SendingMany` polled after it was ready");
        while let Some(part) = parts.front_mut() {
            match part {
                Part::One(sending) => known.push(ready!(Pin::new(sending).poll(cx))),
                Part::Batch(submitted, tracking) => {
                    let mut outcomes = ready!(submitted.poll(cx)).0.into_iter();
                    known.extend(tracking.drain(..).map(|tracking| {
                        let result = into_result(outcomes.next(), None);
                        tracking.finish(&result);
                        result
                    }));
                }
            }
            parts.pop_front();
        }
        Poll::Ready(results.take().unwrap_or_default())
    }
}

impl Drop for SendingMany {
    fn drop(&mut self) {
        // Last part first: cancelling an earlier one could make room for a later one and leave a gap.
        while self.parts.pop_back().is_some() {}
    }
}

impl fmt::Debug for SendingMany {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendingMany").finish_non_exhaustive()
    }
}
