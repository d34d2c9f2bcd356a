//! The future of one send.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use super::error::SendError;
#[cfg(feature = "record")]
use super::observed::ObservedSend;
use super::queue::Submitted;
use super::tracking::Tracking;
use crate::log::{Outcome, Receipt};
use crate::types::Record;
use crate::{Error, ErrorKind};

/// A future that resolves with the [`Receipt`] of a record; returned by
/// [`Producer::send`](crate::Producer::send).
///
/// # Cancel safety
/// Dropping it cancels the send only while the record waits for
/// [capacity](crate::ProducerBuilder::bytes_in_flight_max). After that, the record may still be
/// stored.
#[must_use = "dropping a send hides its errors and may cancel it"]
pub struct Sending {
    state: State,
    tracking: Tracking,
    /// Reports the outcome to the observer.
    #[cfg(feature = "record")]
    observed: Option<Box<ObservedSend>>,
}

enum State {
    Submitted(Submitted),
    Refused(Option<Box<SendError>>),
}

impl Sending {
    pub(super) fn new(submitted: Submitted) -> Self {
        Self::of(State::Submitted(submitted))
    }

    pub(super) fn refused(record: Record, error: Error) -> Self {
        Self::of(State::Refused(Some(Box::new(SendError::refused(record, error)))))
    }

    fn of(state: State) -> Self {
        Self {
            state,
            tracking: Tracking::default(),
            #[cfg(feature = "record")]
            observed: None,
        }
    }

    #[cfg(feature = "record")]
    pub(super) fn observed(mut self, observed: ObservedSend) -> Self {
        self.observed = Some(Box::new(observed));
        self
    }

    pub(super) fn tracked(mut self, tracking: Tracking) -> Self {
        self.tracking = tracking;
        self
    }

    fn poll_outcome(&mut self, cx: &mut Context<'_>) -> Poll<Result<Receipt, SendError>> {
        let (outcomes, number) = match &mut self.state {
            State::Submitted(submitted) => ready!(submitted.poll(cx)),
            State::Refused(error) => {
                return Poll::Ready(Err(*error.take().expect("polled after it was ready")));
            }
        };
        self.state = State::Refused(None);
        let result = into_result(outcomes.into_iter().next(), number);
        #[cfg(feature = "record")]
        let result = match self.observed.take() {
            Some(observed) => observed.finish(result),
            None => result,
        };
        Poll::Ready(result)
    }
}

impl Future for Sending {
    type Output = Result<Receipt, SendError>;

    /// # Panics
    /// If polled again after it was ready.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(self.poll_outcome(cx));
        std::mem::take(&mut self.tracking).finish(&result);
        Poll::Ready(result)
    }
}

// Version 0.1.0 has this impl, so it is part of the API.
impl Drop for Sending {
    fn drop(&mut self) {
        // Cancels a record that waits for capacity.
        self.state = State::Refused(None);
    }
}

#[inline]
pub(super) fn into_result(
    outcome: Option<Outcome>,
    number: Option<u64>,
) -> Result<Receipt, SendError> {
    match outcome {
        Some(Outcome::Stored(receipt)) => Ok(receipt),
        Some(Outcome::Refused(record, error)) => Err(SendError::refused(record, error)),
        Some(Outcome::Unknown(error)) => Err(SendError::unknown(number, error)),
        None => {
            let error = Error::new(ErrorKind::Unknown, "send a record")
                .with_hint("the backend returned no outcome; the record may have been stored");
            Err(SendError::unknown(number, error))
        }
    }
}

impl fmt::Debug for Sending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.state {
            State::Submitted(Submitted::Appending(_)) => "Sending(in flight)",
            State::Submitted(Submitted::Queued(_)) => "Sending(waiting for capacity)",
            State::Refused(_) => "Sending(refused)",
        })
    }
}
