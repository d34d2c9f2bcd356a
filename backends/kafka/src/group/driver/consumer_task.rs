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
const TAKEOVER_AFTER: Duration = Duration::from_secs(1);

type Job = BoxFuture<'static, ()>;

/// Sends jobs to the consumer's task.
#[derive(Clone, Debug)]
pub(crate) struct ConsumerTask(mpsc::UnboundedSender<Job>);

/// The receiving end, polled by `Seat::drive`. Jobs end early when their caller has gone.
#[derive(Debug)]
pub(crate) struct Jobs(Mutex<Option<mpsc::UnboundedReceiver<Job>>>);

pub(crate) fn job_channel() -> (ConsumerTask, Jobs) {
    let (task, jobs) = mpsc::unbounded();
    (ConsumerTask(task), Jobs(Mutex::new(Some(jobs))))
}

impl Jobs {
    /// Runs jobs one at a time. Never returns.
    pub(crate) async fn run(&self) {
        let jobs = lock(&self.0).take();
        let Some(mut jobs) = jobs else { return pending().await };
        while let Some(job) = jobs.next().await {
            job.await;
        }
        pending::<()>().await;
    }
}

impl ConsumerTask {
    /// Runs [`Inlet::settle`] on the consumer's task, or with `any_thread` on the caller after a
    /// timeout.
    pub(crate) async fn settle(
        &self,
        inlet: &Arc<dyn Inlet>,
        partitions: &[PartitionId],
        any_thread: bool,
    ) -> Result<(), Error> {
        let (mut sender, receiver) = oneshot::channel();
        let settle = inlet.settle(partitions);
        let job = async move {
            // Cancel the commit if the caller has gone.
            let reply = match select(settle, sender.cancellation()).await {
                Either::Left((reply, _)) => reply,
                Either::Right(_) => return,
            };
            let _ = sender.send(reply);
        };
        // If the run has ended, the job is dropped and there is nothing to commit.
        let _ = self.0.unbounded_send(Box::pin(job));
        let late = Instant::now() + TAKEOVER_AFTER;
        let timeout = pin!(async {
            match any_thread {
                true => sleep_until(late).await,
                false => pending().await,
            }
        });
        match select(receiver, timeout).await {
            Either::Left((reply, _)) => reply.unwrap_or(Ok(())),
            Either::Right(_) => inlet.settle(partitions).await,
        }
    }
}
