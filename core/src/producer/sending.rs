//! The future of one send.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use super::error::SendError;
#[cfg(feature = "metrics")]
use super::metered::MeteredSend;
#[cfg(feature = "record")]
use super::observed::ObservedSend;
use super::queue::{QueuedSend, Submitted};
use crate::log::{Appending, Outcome, Receipt};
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
    #[cfg(feature = "metrics")]
    metered: Option<MeteredSend>,
    /// Reports the outcome to the observer.
    #[cfg(feature = "record")]
    observed: Option<Box<ObservedSend>>,
    /// Closes when the outcome is returned.
    #[cfg(feature = "opentelemetry")]
    span: Option<Box<tracing::Span>>,
}

enum State {
    Appending(Appending),
    Queued(Arc<QueuedSend>),
    Refused(Option<Box<SendError>>),
}

impl Sending {
    pub(super) fn new(submitted: Submitted) -> Self {
        Self::of(match submitted {
            Submitted::Appending(appending) => State::Appending(appending),
            Submitted::Queued(queued) => State::Queued(queued),
        })
    }

    pub(super) fn refused(record: Record, error: Error) -> Self {
        Self::of(State::Refused(Some(Box::new(SendError::refused(record, error)))))
    }

    const fn of(state: State) -> Self {
        Self {
            state,
            #[cfg(feature = "metrics")]
            metered: None,
            #[cfg(feature = "record")]
            observed: None,
            #[cfg(feature = "opentelemetry")]
            span: None,
        }
    }

    #[cfg(feature = "record")]
    pub(super) fn observed(mut self, observed: ObservedSend) -> Self {
        self.observed = Some(Box::new(observed));
        self
    }

    #[cfg(feature = "opentelemetry")]
    pub(super) fn in_span(mut self, span: tracing::Span) -> Self {
        self.span = (!span.is_disabled()).then(|| Box::new(span));
        self
    }

    #[cfg(feature = "metrics")]
    pub(super) fn metered(mut self, metered: Option<MeteredSend>) -> Self {
        self.metered = metered;
        self
    }

    fn poll_outcome(&mut self, cx: &mut Context<'_>) -> Poll<Result<Receipt, SendError>> {
        loop {
            match &mut self.state {
                State::Appending(appending) => {
                    let number = appending.base();
                    let outcomes = ready!(Pin::new(appending).poll(cx));
                    self.state = State::Refused(None);
                    let result = into_result(outcomes.into_iter().next(), number);
                    #[cfg(feature = "record")]
                    let result = match self.observed.take() {
                        Some(observed) => observed.finish(result),
                        None => result,
                    };
                    return Poll::Ready(result);
                }
                State::Queued(queued) => {
                    let appending = ready!(queued.poll(cx));
                    self.state = State::Appending(appending);
                }
                State::Refused(error) => {
                    return Poll::Ready(Err(*error.take().expect("polled after it was ready")));
                }
            }
        }
    }
}

impl Future for Sending {
    type Output = Result<Receipt, SendError>;

    /// # Panics
    /// If polled again after it was ready.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(self.poll_outcome(cx));
        #[cfg(feature = "metrics")]
        if let Some(metered) = self.metered.take() {
            metered.finish(result.as_ref().err().map(SendError::kind));
        }
        #[cfg(feature = "opentelemetry")]
        if let (Some(span), Err(error)) = (self.span.take(), &result) {
            crate::trace_context::set_error(
                &span,
                &format!("{:?}", error.kind()),
                &error.to_string(),
            );
        }
        Poll::Ready(result)
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        if let State::Queued(queued) = &self.state {
            queued.cancel();
        }
    }
}

fn into_result(outcome: Option<Outcome>, number: Option<u64>) -> Result<Receipt, SendError> {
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
            State::Appending(_) => "Sending(in flight)",
            State::Queued(_) => "Sending(waiting for capacity)",
            State::Refused(_) => "Sending(refused)",
        })
    }
}
