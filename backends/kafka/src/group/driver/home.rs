//! Runs a handoff's commits on the consumer's task. A user's store or fence may need an async
//! runtime, which the poll thread does not have.

use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, select};
use procession_core::{BoxFuture, Error, Inlet, PartitionId};

use crate::support::{lock, sleep_until};

/// If the consumer is not polled for this long, the poll thread commits instead.
const PATIENCE: Duration = Duration::from_secs(1);

type Errand = BoxFuture<'static, ()>;

/// Sends jobs to the consumer's task.
#[derive(Clone, Debug)]
pub(crate) struct Home(mpsc::UnboundedSender<Errand>);

/// The receiving end, polled by `Seat::drive`. Jobs end early when their caller has gone.
#[derive(Debug)]
pub(crate) struct Errands(Mutex<Option<mpsc::UnboundedReceiver<Errand>>>);

pub(crate) fn home() -> (Home, Errands) {
    let (home, errands) = mpsc::unbounded();
    (Home(home), Errands(Mutex::new(Some(errands))))
}

impl Errands {
    /// Runs jobs one at a time. Never returns.
    pub(crate) async fn run(&self) {
        let errands = lock(&self.0).take();
        let Some(mut errands) = errands else { return pending().await };
        while let Some(errand) = errands.next().await {
            errand.await;
        }
        pending::<()>().await;
    }
}

impl Home {
    /// Runs [`Inlet::settle`] on the consumer's task, or with `any_thread` on the caller after a
    /// timeout.
    pub(crate) async fn settle(
        &self,
        inlet: &Arc<dyn Inlet>,
        partitions: &[PartitionId],
        anywhere: bool,
    ) -> Result<(), Error> {
        let (mut tell, told) = oneshot::channel();
        let settle = inlet.settle(partitions);
        let errand = async move {
            // Cancel the commit if the caller has gone.
            let answer = match select(settle, tell.cancellation()).await {
                Either::Left((answer, _)) => answer,
                Either::Right(_) => return,
            };
            let _ = tell.send(answer);
        };
        // If the run has ended, the job is dropped and there is nothing to commit.
        let _ = self.0.unbounded_send(Box::pin(errand));
        let late = Instant::now() + PATIENCE;
        let nobody = pin!(async {
            match anywhere {
                true => sleep_until(late).await,
                false => pending().await,
            }
        });
        match select(told, nobody).await {
            Either::Left((answer, _)) => answer.unwrap_or(Ok(())),
            Either::Right(_) => inlet.settle(partitions).await,
        }
    }
}
