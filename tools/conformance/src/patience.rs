//! The timeout for expected events.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::{Either, select};
use procession_core::{Bare, Runtime};

static PATIENCE_MS: AtomicU64 = AtomicU64::new(20_000);

/// How long a check waits for an expected event before it fails; 20 seconds by default.
#[must_use]
pub fn patience() -> Duration {
    Duration::from_millis(PATIENCE_MS.load(Ordering::Relaxed))
}

/// Sets the [`patience`] for the whole process. Raise it for a slow backend, or lower it to fail
/// sooner.
pub fn set_patience(patience: Duration) {
    let millis = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
    PATIENCE_MS.store(millis, Ordering::Relaxed);
}

/// Awaits `future`; panics with `message` if it takes longer than the patience.
pub(crate) async fn soon<F: Future>(future: F, message: &str) -> F::Output {
    let deadline = Instant::now() + patience();
    let mut timer = Bare.timer();
    let timeout = pin!(poll_fn(|cx| timer.poll_at(deadline, cx)));
    match select(pin!(future), timeout).await {
        Either::Left((output, _)) => output,
        Either::Right(_) => panic!("timed out after {:?}: {message}", patience()),
    }
}
