//! Finds the primary of a folder, or makes this process the primary.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use procession_core::{Error, ErrorKind};

use super::handshake::handshake;
use super::primary::{OPERATION, Primary};
use crate::errors::system;
use crate::retention::policy::RetentionRules;
use crate::segment::checkpoint::Extent;
use crate::socket::address;
use crate::socket::presence::Presence;
use crate::socket::protocol::Welcome;
use crate::socket::wire::{Wakeup, Wire};

/// A process holds the lock without serving the socket only for a moment, while it opens or closes the log.
const UNSERVED_MAX: Duration = Duration::from_secs(3);
/// The pause between attempts doubles up to this.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// What the owner of a connection does for it. All but the first calls are made on the driver's thread.
pub(crate) trait Hooks: Send + Sync {
    /// Opens the log for writing in this process, unless it is open already. Fails with `Locked` if another has it.
    fn take_over(&self) -> Result<(), Error>;

    /// A new connection is used only if this succeeds.
    fn connected(&self, welcome: Welcome, primary: &str) -> Result<(), Error>;

    /// The log is synced up to here.
    fn synced(&self, extent: Extent);

    /// The last request is answered, and the connection is closed.
    fn ended(&self);
}

pub(crate) struct Linker {
    pub(super) folder: PathBuf,
    pub(super) timeout: Duration,
    pub(super) wakeup: Arc<Wakeup>,
}

/// A connection after its handshake.
pub(crate) struct Link {
    pub(super) wire: Wire,
    pub(super) primary: Primary,
}

impl Linker {
    pub(crate) fn new(folder: &Path, timeout: Duration) -> Result<Self, Error> {
        let wakeup = Wakeup::new().map_err(|e| system(OPERATION, folder, e))?;
        Ok(Self { folder: folder.to_owned(), timeout, wakeup })
    }

    /// The first connection, and the lock file of the handle.
    pub(crate) fn open(
        &self,
        hooks: &dyn Hooks,
        retention: RetentionRules,
    ) -> Result<(Link, Presence), Error> {
        // This creates the folder of a new log.
        hooks
            .take_over()
            .or_else(|e| if e.kind() == ErrorKind::Locked { Ok(()) } else { Err(e) })?;
        // Before the handshake, at which the primary reads it.
        let presence = Presence::create(&self.folder, retention);
        let presence = presence.map_err(|e| system(OPERATION, &self.folder, e))?;
        Ok((self.connect(hooks, self.timeout.min(UNSERVED_MAX), || true)?, presence))
    }

    /// Blocks while the primary changes, for up to `patience` and only while `is_wanted`.
    pub(super) fn connect(
        &self,
        hooks: &dyn Hooks,
        patience: Duration,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Link, Error> {
        let (mut waited, mut pause) = (Duration::ZERO, Duration::from_millis(1));
        loop {
            let is_locked = match hooks.take_over() {
                Err(error) if error.kind() != ErrorKind::Locked => return Err(error),
                result => result.is_err(),
            };
            match handshake(&self.folder, self.timeout, &self.wakeup) {
                Ok((wire, welcome, primary)) => {
                    return hooks
                        .connected(welcome, primary.name())
                        .map(|()| Link { wire, primary });
                }
                Err(error) if error.kind() != ErrorKind::Unavailable => return Err(error),
                // Only the pauses count, because this process may have been stopped meanwhile.
                Err(error) if waited >= patience || !is_wanted() => {
                    let is_unserved = is_locked && address::connect(&self.folder).is_err();
                    return Err(if is_unserved {
                        Primary::of(&self.folder).unserved()
                    } else {
                        error
                    });
                }
                Err(_) => thread::sleep(pause),
            }
            waited += pause;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}
