//! Tasks and timers that can use the connections of a sqlx pool.
//!
//! sqlx uses tokio when it is called inside a tokio runtime, and its connections then need that runtime. On its other
//! runtimes they work on any executor, so one background thread runs the tasks.

#![cfg_attr(
    not(feature = "postgres"),
    allow(unreachable_pub, reason = "only `backend` exports these functions")
)]

use std::panic::AssertUnwindSafe;
use std::sync::LazyLock;
use std::time::Duration;

use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use procession_core::{Bare, Runtime};
use tokio::runtime::Handle;

use crate::time;

/// Starts a detached task.
pub fn spawn(task: impl Future<Output: Send> + Send + 'static) {
    match Handle::try_current() {
        Ok(tokio) => drop(tokio.spawn(task)),
        Err(_) => _ = BACKGROUND.unbounded_send(task.map(drop).boxed()),
    }
}

/// Waits for `duration`.
pub async fn sleep(duration: Duration) {
    if is_on_tokio() {
        tokio::time::sleep(duration).await;
    } else {
        time::sleep(duration).await;
    }
}

/// Returns `None` if the future has not finished within `limit`.
pub async fn timeout<F: Future>(limit: Duration, future: F) -> Option<F::Output> {
    // The future of a statement is large, and each enclosing one would hold another copy of it.
    let future = Box::pin(future);
    if is_on_tokio() {
        tokio::time::timeout(limit, future).await.ok()
    } else {
        time::timeout(limit, future).await
    }
}

fn is_on_tokio() -> bool {
    Handle::try_current().is_ok()
}

/// Passes tasks to the background thread, which starts on first use.
static BACKGROUND: LazyLock<mpsc::UnboundedSender<BoxFuture<'static, ()>>> = LazyLock::new(|| {
    let (tasks, queue) = mpsc::unbounded::<BoxFuture<'static, ()>>();
    // A panic must end only its own task.
    let run =
        queue.for_each_concurrent(None, |task| AssertUnwindSafe(task).catch_unwind().map(drop));
    Bare.spawn(Box::pin(run));
    tasks
});

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::channel::oneshot;
    use futures::executor::block_on;

    use super::*;

    const SHORT: Duration = Duration::from_millis(1);

    /// Whether a spawned task is on tokio, and the results of a timeout that expires and of one that does not.
    async fn run_task() -> (bool, Option<()>, Option<()>) {
        let (sender, result) = oneshot::channel();
        spawn(async move {
            let expired = timeout(SHORT, pending()).await;
            let finished = timeout(Duration::MAX, sleep(SHORT)).await;
            sender.send((is_on_tokio(), expired, finished))
        });
        result.await.unwrap()
    }

    #[tokio::test]
    async fn inside_tokio_tasks_run_on_it() {
        assert_eq!(run_task().await, (true, None, Some(())));
    }

    #[test]
    fn without_tokio_a_task_runs_beside_one_that_hangs_and_one_that_panics() {
        spawn(pending::<()>());
        spawn(async { assert!(is_on_tokio(), "this panic is expected") });
        assert_eq!(block_on(run_task()), (false, None, Some(())));
    }
}
