//! The worker's thread: keeps a connection to the server until the worker stops.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind};

use super::connection::{Connection, OPERATION};
use super::link::{Link, Phase};
use crate::errors::system;
use crate::socket::address;
use crate::socket::wire::{Wakeup, Wire};

/// The pause between connection attempts doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

pub(super) struct Client {
    folder: PathBuf,
    name: String,
    until_shutdown: bool,
    link: Arc<Link>,
    wakeup: Arc<Wakeup>,
    waker: Waker,
}

impl Client {
    pub(super) fn new(
        folder: PathBuf,
        name: String,
        until_shutdown: bool,
        link: Arc<Link>,
    ) -> io::Result<Self> {
        let wakeup = Wakeup::new()?;
        Ok(Self { folder, name, until_shutdown, link, waker: Arc::clone(&wakeup).into(), wakeup })
    }

    pub(super) fn run(self) -> Result<(), Error> {
        let mut pause = PAUSES.0;
        for id in 0.. {
            let connections = self.link.summary().connections;
            let Err(error) = self.serve(id) else { break };
            match error.kind() {
                _ if self.link.watch(&self.waker) != Phase::Running => break,
                ErrorKind::Closed if self.until_shutdown => break,
                ErrorKind::Closed | ErrorKind::Unavailable | ErrorKind::Timeout => {}
                _ => return Err(error),
            }
            if self.link.summary().connections > connections {
                pause = PAUSES.0;
            }
            if pause == PAUSES.0 {
                tracing::warn!("{error}; waiting for the consumer");
            }
            self.sleep_until(Instant::now() + pause);
            pause = (pause * 2).min(PAUSES.1);
        }
        Ok(())
    }

    /// Runs one connection. Returns `Ok` if the worker ends it.
    fn serve(&self, id: u64) -> Result<(), Error> {
        let mut connection =
            Connection::new(self.connect()?, &self.link, &self.folder, &self.name, id);
        loop {
            match self.link.watch(&self.waker) {
                Phase::Disconnecting => return Ok(()),
                Phase::Leaving if !connection.has_joined() => return Ok(()),
                phase => connection.advance(phase == Phase::Leaving, Instant::now())?,
            }
            self.wakeup.wait([connection.interest()], connection.deadline());
        }
    }

    fn connect(&self) -> Result<Wire, Error> {
        address::connect(&self.folder).and_then(Wire::new).map_err(|e| match e.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                Error::new(ErrorKind::Unavailable, OPERATION)
                    .at_path(&self.folder)
                    .with_hint("no lease server has bound the folder")
            }
            _ => system(OPERATION, &self.folder, e),
        })
    }

    fn sleep_until(&self, at: Instant) {
        while self.link.watch(&self.waker) == Phase::Running && Instant::now() < at {
            self.wakeup.wait([], Some(at));
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // Ends the slots.
        self.link.disconnect();
    }
}
