//! Tells which statement a future was running when it was dropped.

#![cfg_attr(
    not(feature = "postgres"),
    allow(unreachable_pub, reason = "only `backend` exports it")
)]

use std::borrow::Cow;
use std::cell::Cell;

thread_local! {
    static DROPPED: Cell<Option<Cow<'static, str>>> = const { Cell::new(None) };
}

/// A future keeps this while it runs the statement.
#[derive(Debug)]
pub struct Running(pub Cow<'static, str>);

impl Running {
    /// Drops `future`, and returns the statement that it was running.
    pub(crate) fn in_dropped(future: impl Future) -> Option<Cow<'static, str>> {
        DROPPED.set(None);
        drop(future);
        DROPPED.take()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // A runtime may drop its tasks while its thread exits.
        _ = DROPPED.try_with(|dropped| dropped.set(Some(std::mem::take(&mut self.0))));
    }
}
