//! The threads that send the requests.

use std::{io, thread};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// A tokio runtime that shuts down when this is dropped.
pub(super) struct Threads {
    handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl Threads {
    pub(super) fn start(count: usize) -> io::Result<Self> {
        // The multi-thread scheduler runs a woken task next, so each request is written alone and wakes the endpoint.
        // The other one handles all responses first, and then writes their successors in a row.
        let runtime = match count {
            1 => Builder::new_current_thread().enable_all().build()?,
            _ => Builder::new_multi_thread().worker_threads(count).enable_all().build()?,
        };
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        thread::Builder::new().name("procession-http".into()).spawn(move || {
            let _ = runtime.block_on(stopped);
            // A name lookup cannot be cancelled.
            runtime.shutdown_background();
        })?;
        Ok(Self { handle, _stop: stop })
    }

    pub(super) const fn handle(&self) -> &Handle {
        &self.handle
    }
}
