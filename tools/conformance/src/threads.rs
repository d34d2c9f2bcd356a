//! Runs a check, and the threads that it starts, on the backend's runtime.

use std::cell::Cell;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, RemoteHandle};
use procession_core::{Bare, Runtime};

type BlockOn = fn(LocalBoxFuture<'static, ()>);

thread_local! {
    /// That of the check on this thread. The checks are public functions that take only a factory.
    static BLOCK_ON: Cell<Option<BlockOn>> = const { Cell::new(None) };
}

/// Runs a check with the `block_on` that was passed to its macro.
///
/// # Panics
/// If the check fails, or `block_on` returns before it has ended.
pub fn run_on(block_on: BlockOn, check: impl Future<Output = ()> + 'static) {
    let (check, ended) = check.remote_handle();
    BLOCK_ON.set(Some(block_on));
    block_on(Box::pin(check));
    BLOCK_ON.set(None);
    ended.now_or_never().expect("`block_on` must run the check to its end");
}

/// The current check's `block_on`, if it has one.
pub(crate) fn block_on() -> Option<BlockOn> {
    BLOCK_ON.get()
}

/// Runs `task` on a new thread. Dropping the handle cancels it, and awaiting the handle resumes its panic.
pub(crate) fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> RemoteHandle<T> {
    let (task, handle) = task.remote_handle();
    match block_on() {
        Some(block_on) => drop(std::thread::spawn(move || block_on(Box::pin(task)))),
        None => Bare.spawn(Box::pin(task)),
    }
    handle
}
