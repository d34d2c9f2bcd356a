//! Waits in real time. Their limits only end a test that would hang.

use std::future::poll_fn;
use std::thread;
use std::time::{Duration, Instant};

use procession_core::{Bare, Runtime};

/// Blocks until the condition holds. Panics after 50 s, so that no timeout of a minute can satisfy it.
#[track_caller]
pub fn wait_until(mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(50);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out");
        thread::sleep(Duration::from_millis(2));
    }
}

/// Waits on any runtime until the condition holds. Panics after two minutes.
#[allow(clippy::future_not_send, reason = "it is `Send` if the condition is")]
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Sleeps on any runtime.
pub async fn sleep(duration: Duration) {
    let (mut timer, at) = (Bare.timer(), Instant::now() + duration);
    poll_fn(|cx| timer.poll_at(at, cx)).await;
}
