//! Timers that work on any executor.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use procession_core::{Bare, Runtime};

pub(crate) async fn sleep(duration: Duration) {
    let Some(deadline) = Bare.now().checked_add(duration) else { return pending().await };
    let mut timer = Bare.timer();
    poll_fn(|cx| timer.poll_at(deadline, cx)).await;
}

/// Returns `None` if the future has not finished within `limit`.
pub(crate) async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    match select(pin!(future), pin!(sleep(limit))).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}
