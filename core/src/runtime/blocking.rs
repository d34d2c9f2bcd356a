//! Runs blocking work without an async runtime.

use std::thread;

use futures::channel::oneshot;

use crate::{Error, ErrorKind};

/// Runs `work` on a new thread. For backends, whose futures must not block.
///
/// # Cancel safety
/// The work continues if the future is dropped.
///
/// # Errors
/// The error of `work`, or [`Unavailable`](ErrorKind::Unavailable) for `operation` if the thread cannot start
/// or panics.
pub async fn spawn_blocking<T: Send + 'static>(
    operation: &'static str,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let error = |hint| Error::new(ErrorKind::Unavailable, operation).with_hint(hint);
    let (done, outcome) = oneshot::channel();
    let thread = thread::Builder::new().name("procession-work".to_owned());
    thread.spawn(move || drop(done.send(work()))).map_err(|cause| {
        error("cannot start a thread; check the thread and memory limits of the process")
            .caused_by(cause)
    })?;
    outcome
        .await
        .map_err(|_| error("the background thread panicked; see its message on standard error"))?
}
