//! A tower service as the handler.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use pin_project_lite::pin_project;
use tower_service::Service;

use super::builder::ConsumerBuilder;
use super::consumer::Consumer;
use crate::Error;
use crate::consumer::report::Summary;
use crate::executor::Turn;
use crate::failure::BoxError;

impl Consumer {
    /// Like [`run`](Self::run), with a tower [`Service`] as the handler. Each turn clones the
    /// service, waits until the clone is ready, and calls it. The response is discarded, and an
    /// error is classified like a handler's.
    ///
    /// Layers whose clones share state (limits, timeouts, load shedding) work as usual. Prefer
    /// [`retry`](ConsumerBuilder::retry) to a retry layer, which is not aware of a shutdown.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub async fn run_service<S>(self, service: S) -> Result<Summary, Error>
    where
        S: Service<Turn> + Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
        S::Error: Into<BoxError> + Send + 'static,
    {
        self.run(move |turn| ServiceTurn::Waiting { service: service.clone(), turn: Some(turn) })
            .await
    }
}

/// # Running a tower service
impl ConsumerBuilder {
    /// Builds the consumer and calls [`Consumer::run_service`].
    ///
    /// # Cancel safety
    /// As [`Consumer::run_service`].
    ///
    /// # Errors
    /// As [`build`](Self::build) and [`Consumer::run_service`].
    pub async fn run_service<S>(self, service: S) -> Result<Summary, Error>
    where
        S: Service<Turn> + Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
        S::Error: Into<BoxError> + Send + 'static,
    {
        self.build()?.run_service(service).await
    }
}

pin_project! {
    /// Waits until the service is ready, then calls it with one turn.
    #[project = Step]
    enum ServiceTurn<S: Service<Turn>> {
        Waiting { service: S, turn: Option<Turn> },
        Called { #[pin] answer: S::Future },
    }
}

impl<S: Service<Turn>> Future for ServiceTurn<S> {
    type Output = Result<(), S::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            let answer = match self.as_mut().project() {
                Step::Called { answer } => return answer.poll(cx).map_ok(drop),
                Step::Waiting { service, turn } => {
                    ready!(service.poll_ready(cx))?;
                    let turn = turn.take().expect("the state changes after the first call");
                    service.call(turn)
                }
            };
            self.set(Self::Called { answer });
        }
    }
}
