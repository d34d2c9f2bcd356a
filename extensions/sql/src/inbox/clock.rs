//! Stops a turn's timeout while it waits for the database's connections or write lock, which other turns hold.

use procession_core::{Handle, Turn, TurnId};

/// The handle is `None` in a worker process, where the server times the turn.
pub(super) struct TurnClock<'a>(Option<&'a Handle>, TurnId);

impl<'a> TurnClock<'a> {
    pub(super) const fn new(handle: Option<&'a Handle>, turn: &Turn) -> Self {
        Self(handle, turn.id())
    }

    /// Cancelling this must end the turn.
    pub(super) async fn excluding<T>(&self, wait: impl Future<Output = T> + Send) -> T {
        self.set_waiting(true);
        let output = wait.await;
        self.set_waiting(false);
        output
    }

    fn set_waiting(&self, is_waiting: bool) {
        if let Some(handle) = self.0 {
            handle.extension().set_turn_waiting(self.1, is_waiting);
        }
    }
}

impl Drop for TurnClock<'_> {
    fn drop(&mut self) {
        if let Some(handle) = self.0 {
            handle.extension().forget_turn_waits(self.1);
        }
    }
}
