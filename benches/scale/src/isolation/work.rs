//! The simulated work of a handler.

use std::future::poll_fn;
use std::time::Duration;

use procession::backend::{Bare, Runtime};

/// Waits without using CPU. tokio's timer would add about 1 ms.
pub(crate) async fn work(time: Duration) {
    let (mut timer, until) = (Bare.timer(), Bare.now() + time);
    poll_fn(|cx| timer.poll_at(until, cx)).await;
}
