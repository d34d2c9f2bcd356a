//! Connecting to the process that has a log open for writing.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use procession_core::{Error, ErrorKind, Log};

use super::OpenOptions;
use crate::api::client::FileClient;
use crate::socket::client::Connection;

/// Options for a [`FileClient`], created by [`OpenOptions::connect`]. Await them, or call
/// [`open_blocking`](Self::open_blocking).
#[derive(Clone, Debug)]
#[must_use = "nothing is opened until the options are awaited"]
pub struct ConnectOptions {
    options: OpenOptions,
    timeout: Duration,
}

impl OpenOptions {
    /// Connects to the process that has the log open for writing, instead of taking its lock. Only `partitions`,
    /// `router`, `name`, `durability`, `skip_corruption` and `open_files_max` apply. Available on Unix.
    pub const fn connect(self) -> ConnectOptions {
        ConnectOptions { options: self, timeout: Duration::from_secs(10) }
    }
}

impl ConnectOptions {
    /// Sets how long the other process may be silent while it owes an answer. Default: 10 s.
    ///
    /// It sends heartbeats during slow writes, so this detects a stopped process and does not limit an append. It
    /// does limit the wait for a process that is still recovering the log.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Connects, blocking the current thread for the handshake and while the last segment is read.
    ///
    /// # Errors
    /// - [`Unavailable`](ErrorKind::Unavailable): no process serves the socket, it is closing the log, or it has 64
    ///   clients already
    /// - [`Timeout`](ErrorKind::Timeout): the process does not answer; the error names it
    /// - [`Denied`](ErrorKind::Denied): no permission to write the log
    /// - [`Version`](ErrorKind::Version): the process uses another version of the protocol
    /// - [`Mismatch`](ErrorKind::Mismatch): the socket belongs to another folder, or the folder was moved while open
    /// - Those of [`ReadOnlyOptions::open_blocking`](crate::ReadOnlyOptions::open_blocking)
    pub fn open_blocking(self) -> Result<FileClient, Error> {
        let Self { options, timeout } = self;
        // First, because the primary answers only once it has created or recovered the files.
        let connection = Connection::open(&options.path, timeout)?;
        let (welcome, durability) = (*connection.welcome(), options.durability);
        let mismatch = options.error(ErrorKind::Mismatch);
        let options = options.record_bytes_max(welcome.record_bytes_max);
        let reader = options.segment_bytes(welcome.segment_bytes).read_only().open_blocking()?;
        if reader.info().uuid != welcome.log {
            return Err(mismatch.with_hint(
                "the files were replaced by those of another log while it was open; restart the process that \
                 writes it",
            ));
        }
        Ok(FileClient::new(connection, reader, durability))
    }
}

impl IntoFuture for ConnectOptions {
    type Output = Result<FileClient, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Connects on a background thread.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(procession_core::spawn_blocking("connect to the log", move || {
            self.open_blocking()
        }))
    }
}
