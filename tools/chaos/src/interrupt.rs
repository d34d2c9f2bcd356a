//! Ctrl-C: ends a run in order; the second one ends it at once.

use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// Waits that Ctrl-C cuts short.
#[derive(Debug)]
pub(crate) struct Interrupt {
    hits: Receiver<()>,
    hit: bool,
}

impl Interrupt {
    /// Listens from now on.
    pub(crate) fn listen() -> Result<Self, ctrlc::Error> {
        let (hit, hits) = mpsc::channel();
        let before = AtomicBool::new(false);
        ctrlc::set_handler(move || {
            if before.swap(true, Ordering::Relaxed) {
                // Lives end with their driver, mounts with the last process that sees them.
                process::exit(130);
            }
            let _ = hit.send(());
        })?;
        Ok(Self { hits, hit: false })
    }

    /// Waits so long. Whether the run is to end.
    pub(crate) fn wait(&mut self, time: Duration) -> bool {
        self.hit = self.hit || self.hits.recv_timeout(time).is_ok();
        self.hit
    }

    pub(crate) fn is_hit(&mut self) -> bool {
        self.wait(Duration::ZERO)
    }
}
