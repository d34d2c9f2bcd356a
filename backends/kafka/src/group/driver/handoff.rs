//! A planned handoff: drains the revoked partitions and commits their progress.

use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use futures::future::join;
use procession_core::{BoxFuture, Error, Inlet, PartitionId};

use super::consumer_task::ConsumerTask;
use crate::support::sleep_until;

/// Time allowed for the final commit, after the drain has ended or timed out.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff after a transient commit failure.
const COMMIT_BACKOFF: Duration = Duration::from_millis(100);

/// Runs until the turns have ended and the commit has a response, or until the deadline.
///
/// librdkafka fetches no partition meanwhile. The poll thread keeps polling, so that commit
/// responses arrive and the member stays in the group.
pub(super) struct Handoff {
    work: BoxFuture<'static, ()>,
    deadline: Instant,
}

impl Handoff {
    /// `any_thread`: whether the poll thread may run the commit if the consumer's task does not.
    pub(super) fn begin(
        inlet: Arc<dyn Inlet>,
        (task, any_thread): (ConsumerTask, bool),
        partitions: Vec<PartitionId>,
        within: Duration,
    ) -> Self {
        let work = async move {
            // The first commit completes pending claims during the drain. The consumer reports
            // store errors itself.
            let drain = inlet.revoking(&partitions, within);
            let commit = || task.settle(&inlet, &partitions, any_thread);
            let _ = join(drain, commit()).await;
            settle(commit, Instant::now() + COMMIT_TIMEOUT).await;
        };
        let deadline = Instant::now() + within + COMMIT_TIMEOUT;
        Self { work: Box::pin(work), deadline }
    }

    /// Polls the handoff, and returns whether it has finished or timed out.
    pub(super) fn is_over(&mut self, waker: &Waker, now: Instant) -> bool {
        now >= self.deadline || self.work.as_mut().poll(&mut Context::from_waker(waker)).is_ready()
    }

    pub(super) const fn deadline(&self) -> Instant {
        self.deadline
    }
}

/// Commits, retrying transient failures so that a busy coordinator causes no redelivery.
async fn settle<F: Future<Output = Result<(), Error>>>(commit: impl Fn() -> F, deadline: Instant) {
    while let Err(error) = commit().await {
        let again = Instant::now() + COMMIT_BACKOFF;
        if !error.is_retryable() || again > deadline {
            return;
        }
        sleep_until(again).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use futures::executor::block_on;
    use procession_core::ErrorKind;

    use super::*;

    /// The number of attempts if the first ones fail with these errors.
    fn commits(answers: &[ErrorKind], within: Duration) -> usize {
        let made = Cell::new(0);
        let commit = || {
            let reply = answers.get(made.replace(made.get() + 1));
            ready(reply.map_or(Ok(()), |kind| Err(Error::new(*kind, "commit"))))
        };
        block_on(settle(commit, Instant::now() + within));
        made.get()
    }

    #[test]
    fn a_commit_that_is_refused_for_a_moment_is_made_again_before_a_partition_is_let_go() {
        let busy = [ErrorKind::Unavailable, ErrorKind::Timeout];
        assert_eq!(commits(&[], COMMIT_TIMEOUT), 1);
        assert_eq!(commits(&busy, COMMIT_TIMEOUT), 3);
        assert_eq!(commits(&busy, Duration::ZERO), 1, "the group does not wait for ever");
        assert_eq!(
            commits(&[ErrorKind::Denied], COMMIT_TIMEOUT),
            1,
            "a permanent error is not retried"
        );
    }
}
