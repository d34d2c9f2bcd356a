//! The tasks of an open handle: waiting for records, and housekeeping.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{join, select};
use procession_core::{Error, ErrorKind};
use sqlx::__rt::sleep;

use super::shared::Shared;
use crate::db::{Backoff, Statement, column, one, runtime_gone};

/// How long one statement waits on the server for records.
const WAIT: Duration = Duration::from_millis(500);
/// The pause between waits. It lets the commits of a busy log collect.
const PAUSE: Duration = Duration::from_millis(5);
const MAINTAIN_EVERY: Duration = Duration::from_secs(5);

/// Runs until the last handle is dropped.
pub(crate) async fn run_until(shared: Arc<Shared>, stopped: oneshot::Receiver<()>) {
    /// Wakes the waiters if the runtime shuts down.
    struct Guard(Arc<Shared>);
    impl Drop for Guard {
        fn drop(&mut self) {
            self.0.fail(runtime_gone());
        }
    }
    let guard = Guard(shared);
    select(pin!(join(watch(&guard.0), maintain(&guard.0))), stopped).await;
}

async fn watch(shared: &Shared) {
    // A waiting statement would keep a connection of the application's pool busy.
    let (db, mut backoff) = (shared.db.dedicated(), None);
    loop {
        shared.until_interest().await;
        if shared.db.is_closed() {
            let error = Error::new(ErrorKind::Closed, shared.operation("read"));
            return shared.fail(error.with_hint("its pool is closed"));
        }
        match shared.poll(&db, WAIT).await {
            Ok(polled) => {
                backoff = None;
                if !polled.is_paging {
                    sleep(PAUSE).await;
                }
            }
            Err(error) => {
                if backoff.is_none() {
                    tracing::warn!(target: "procession::postgres", "cannot wait for records; retrying: {error:?}");
                }
                // Readers then get the error from their own statements.
                if !error.is_retryable() {
                    shared.announce();
                }
                sleep(backoff.get_or_insert_with(Backoff::new).next_delay()).await;
            }
        }
    }
}

async fn maintain(shared: &Shared) {
    let mut is_failing = false;
    while !shared.db.is_closed() {
        sleep(MAINTAIN_EVERY).await;
        let result = maintain_once(shared).await;
        if let Some(error) = result.as_ref().err().filter(|_| !is_failing && !shared.db.is_closed())
        {
            tracing::warn!(target: "procession::postgres", "housekeeping has failed; retrying: {error:?}");
        }
        is_failing = result.is_err();
    }
}

async fn maintain_once(shared: &Shared) -> Result<(), Error> {
    // Also shows a resize to a handle that only sends.
    shared.poll(&shared.db, Duration::ZERO).await?;
    let statement = Statement::new("SELECT procession_log_maintain($1)").bind(shared.id);
    loop {
        let rows = shared.db.run(shared.operation("maintain"), statement.clone()).await?;
        if !column::<bool>(one(&rows)?, 0)? {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
}
