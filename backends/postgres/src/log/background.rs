//! The tasks of an open handle: waiting for records, and housekeeping.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::select;
use procession_core::{Error, ErrorKind};
use procession_sql::backend::{sleep, timeout};

use super::schedule::Schedule;
use super::shared::Shared;
use super::watcher::watch;
use crate::db::{Statement, column, one, runtime_gone};

/// The pause between the steps of one round of housekeeping.
const PAUSE: Duration = Duration::from_millis(5);

/// Does one round of housekeeping, because a short program may not live until the next. Then starts the tasks and
/// `monitor`, which run until the result is dropped.
pub(crate) async fn start(
    shared: Arc<Shared>,
    monitor: impl Future<Output = ()> + Send + 'static,
) -> oneshot::Sender<()> {
    // The task reports a failure.
    timeout(Duration::from_secs(1), maintain_once(&shared)).await;
    let (stop, stopped) = oneshot::channel();
    shared.db.clone().spawn(run_until(Guard(shared), monitor, stopped));
    stop
}

/// Wakes the waiters when the tasks end.
struct Guard(Arc<Shared>);

impl Drop for Guard {
    fn drop(&mut self) {
        let closed = Error::new(ErrorKind::Closed, self.0.operation("read"));
        let is_closed = self.0.db.is_closed();
        self.0.fail(if is_closed {
            closed.with_hint("its pool is closed")
        } else {
            runtime_gone()
        });
    }
}

async fn run_until(
    guard: Guard,
    monitor: impl Future<Output = ()> + Send,
    stopped: oneshot::Receiver<()>,
) {
    let watch = async {
        guard.0.until_interest().await;
        watch(&guard.0).await;
    };
    let stopped = select(stopped, Box::pin(monitor));
    select(select(pin!(watch), pin!(maintain(&guard.0))), stopped).await;
}

async fn maintain(shared: &Arc<Shared>) {
    let (mut schedule, mut is_failing) = (Schedule::of(shared), false);
    while schedule.next().await {
        // Also shows a resize to a handle that only sends. A failure must not keep retention from freeing space.
        let result = shared.poll(&shared.db).await.and(maintain_once(shared).await);
        if let Some(error) = result.as_ref().err().filter(|_| !is_failing && !shared.db.is_closed())
        {
            tracing::warn!(target: "procession::postgres", "housekeeping has failed; retrying: {error}");
        }
        is_failing = result.is_err();
    }
}

async fn maintain_once(shared: &Shared) -> Result<(), Error> {
    let statement = Statement::new("SELECT procession_log_maintain($1)").bind(shared.id);
    loop {
        let rows = shared.db.run(shared.operation("maintain"), statement.clone()).await?;
        if !column::<bool>(one(&rows)?, 0)? {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
}
