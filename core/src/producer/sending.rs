//! One record on its way.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use super::error::SendError;
#[cfg(feature = "record")]
use super::observed::ObservedSend;
use super::queue::{QueuedSend, Submitted};
use crate::log::{Appending, Outcome, Receipt};
use crate::types::Record;
use crate::{Error, ErrorKind};

/// The future of a sent record's receipt; see [`Producer::send`](super::Producer::send).
#[must_use = "a send that is not awaited may be lost without anybody knowing"]
pub struct Sending {
    state: State,
    /// Who is to be told how it ends.
    #[cfg(feature = "record")]
    observed: Option<Box<ObservedSend>>,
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
            #[cfg(feature = "record")]
            observed: None,
        }
    }

    /// Its outcome is to be told.
    #[cfg(feature = "record")]
    pub(super) fn observed(mut self, observed: ObservedSend) -> Self {
        self.observed = Some(Box::new(observed));
        self
    }
}

impl Future for Sending {
    type Output = Result<Receipt, SendError>;

    /// # Panics
    /// If polled again after it was ready.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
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
                .with_hint("the log gave no outcome for it");
            Err(SendError::unknown(number, error))
        }
    }
}

impl fmt::Debug for Sending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.state {
            State::Appending(_) => "Sending(on its way)",
            State::Queued(_) => "Sending(waiting for room)",
            State::Refused(_) => "Sending(refused)",
        })
    }
}
