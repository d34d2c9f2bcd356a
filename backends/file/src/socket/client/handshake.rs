//! Connects to the primary of a folder.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind};

use super::primary::{OPERATION, Primary};
use crate::errors::{spawn_failed, system};
use crate::socket::address;
use crate::socket::protocol::{Frame, MAGIC, Request, Response, VERSION, Welcome};
use crate::socket::wire::{Wakeup, Wire};

/// The limit for the first response.
const WELCOME_BYTES_MAX: usize = 64 << 10;

/// Blocks for at most `timeout`.
pub(super) fn handshake(
    folder: &Path,
    timeout: Duration,
    wakeup: &Wakeup,
) -> Result<(Wire, Welcome, Primary), Error> {
    let deadline = Instant::now().checked_add(timeout);
    let fail = |e| system(OPERATION, folder, e);
    let id = address::folder_id(folder).map_err(fail)?;
    let mut wire = Wire::new(connect(folder, timeout)?).map_err(fail)?;
    let primary = Primary::of(folder);
    wire.send(1, &Request::Hello { magic: MAGIC, version: VERSION, folder: id, timeout });
    // A primary that refuses the client may have closed its end already. Its `Goodbye` can still be read.
    let _ = wire.flush();
    loop {
        wakeup.wait([wire.interest(true)], deadline);
        wire.read().map_err(|_| primary.lost(ErrorKind::Unavailable))?;
        let frame = wire.next(WELCOME_BYTES_MAX).map_err(|_| primary.invalid())?;
        return match frame.map(|frame| frame.message) {
            Some(Response::Welcome { welcome }) => Ok((wire, welcome, primary)),
            Some(Response::Goodbye { error }) if error.kind() == ErrorKind::Closed => {
                Err(primary.error(ErrorKind::Unavailable, "is closing the log; open it again"))
            }
            Some(Response::Goodbye { error }) => Err(error),
            Some(_) => Err(primary.invalid()),
            None if deadline.is_none_or(|deadline| Instant::now() < deadline) => continue,
            None => Err(primary.silent(timeout)),
        };
    }
}

/// Asks the primary for its settings. Blocks for at most `timeout`.
pub(crate) fn welcome(folder: &Path, timeout: Duration) -> Result<Welcome, Error> {
    let wakeup = Wakeup::new().map_err(|e| system(OPERATION, folder, e))?;
    handshake(folder, timeout, &wakeup).map(|(_, welcome, _)| welcome)
}

/// Sends one request on a connection of its own. Blocks for at most twice `timeout`.
pub(crate) fn ask<T>(
    folder: &Path,
    timeout: Duration,
    request: &Request,
    pick: fn(Response) -> Option<T>,
) -> Result<T, Error> {
    let wakeup = Wakeup::new().map_err(|e| system(OPERATION, folder, e))?;
    let (mut wire, _, primary) = handshake(folder, timeout, &wakeup)?;
    let deadline = Instant::now() + timeout;
    wire.send(2, request);
    loop {
        match wire.next(usize::MAX).map_err(|_| primary.invalid())? {
            Some(Frame { id: 0, .. }) => continue,
            Some(frame) => return pick(frame.message).ok_or_else(|| primary.invalid()),
            None if Instant::now() >= deadline => return Err(primary.silent(timeout)),
            None => wakeup.wait([wire.interest(true)], Some(deadline)),
        };
        wire.flush().and_then(|_| wire.read()).map_err(|_| primary.lost(ErrorKind::Unavailable))?;
    }
}

/// Connects on another thread, because the call blocks once the backlog of a stopped primary is full.
fn connect(folder: &Path, timeout: Duration) -> Result<UnixStream, Error> {
    let ((sender, receiver), path) = (mpsc::channel(), folder.to_owned());
    let thread = thread::Builder::new().name("procession-connect".to_owned());
    let spawned = thread.spawn(move || drop(sender.send(address::connect(&path))));
    spawned.map_err(|e| spawn_failed(OPERATION, folder, e))?;
    let connected = receiver.recv_timeout(timeout).map_err(|_| Primary::of(folder).silent(timeout));
    connected?.map_err(|e| match e.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            Error::new(ErrorKind::Unavailable, OPERATION)
                .at_path(folder)
                .with_hint("no process serves it")
        }
        _ => system(OPERATION, folder, e),
    })
}
