//! Opens a log for changes, also beside the process that holds its lock.

use std::sync::Arc;

#[cfg(unix)]
use procession::file::FileClient;
use procession::{Error, Log, SubscriptionOffsets};

use super::address::Location;
use super::open::{IfMissing, Writable};
use super::properties::ClientArgs;
use crate::error::CliError;

/// A log that takes appends and changes of progress, but no consumers.
#[derive(Clone, Debug)]
pub(crate) enum Shared {
    /// A topic, or a file log whose lock this process holds.
    Owned(Writable),
    #[cfg(unix)]
    Connected(FileClient),
}

impl Shared {
    /// Takes the lock of a file log, or connects to the process that holds it. If that process serves no socket, the
    /// error names it and ends with the advice `if_locked`.
    pub(crate) async fn open(
        location: &Location,
        client: &ClientArgs,
        missing: IfMissing,
        if_locked: &str,
    ) -> Result<Self, CliError> {
        #[cfg(unix)]
        if let Location::File(path) = location {
            let options = super::open::file_options(path, missing).await?;
            return Self::lock_or_connect(options.short_lived(), if_locked).await;
        }
        Writable::open(location, client, missing, if_locked).await.map(Self::Owned)
    }

    #[cfg(unix)]
    async fn lock_or_connect(
        options: procession::OpenOptions,
        if_locked: &str,
    ) -> Result<Self, CliError> {
        use procession::ErrorKind::{Locked, Unavailable};

        // A process that is opening or closing the log holds the lock for a moment without serving the socket.
        // The pauses differ between processes, and add up to about 3 s.
        let jitter_ms = u64::from(std::process::id() % 16);
        let mut pauses_ms = (1..=80).map(|attempt: u64| (2 * attempt).min(30) + jitter_ms);
        loop {
            let locked = match options.clone().await {
                Err(error) if error.kind() == Locked => error,
                opened => return Ok(Self::Owned(Writable::File(opened?))),
            };
            let unavailable = match options.clone().connect().await {
                Err(error) if error.kind() == Unavailable => error,
                connected => return Ok(Self::Connected(connected?)),
            };
            let Some(pause) = pauses_ms.next() else {
                return Err(format!("{locked}\n{unavailable}\n{if_locked}").into());
            };
            std::thread::sleep(std::time::Duration::from_millis(pause));
        }
    }

    /// Opens the log again after the process that held its lock has closed it. The lock of an application is left free
    /// for its restart: this waits until it serves the log again, or until `stop` returns true.
    pub(crate) async fn reopen(
        &self,
        location: &Location,
        client: &ClientArgs,
        stop: impl FnMut() -> bool,
    ) -> Result<Self, CliError> {
        const ADVICE: &str = "Send the remaining lines later.";
        #[cfg(unix)]
        if let Self::Connected(previous) = self
            && !previous.is_primary_short_lived()
        {
            return Self::wait_for_primary(previous, stop)
                .await
                .map_err(|e| format!("{e}\n{ADVICE}").into());
        }
        drop(stop);
        Self::open(location, client, IfMissing::Fail, ADVICE).await
    }

    #[cfg(unix)]
    async fn wait_for_primary(
        previous: &FileClient,
        mut stop: impl FnMut() -> bool,
    ) -> Result<Self, Error> {
        use std::time::{Duration, Instant};

        const RESTART_WITHIN: Duration = Duration::from_secs(60);
        crate::output::note(&format!(
            "the application has closed the log; waiting up to {RESTART_WITHIN:?} for it"
        ));
        let started = Instant::now();
        loop {
            match procession::FileLog::open(previous.path()).connect().await {
                Ok(connected) => return Ok(Self::Connected(connected)),
                Err(error)
                    if !error.is_retryable() || stop() || started.elapsed() > RESTART_WITHIN =>
                {
                    return Err(error);
                }
                Err(_) => std::thread::sleep(Duration::from_millis(50)),
            }
        }
    }

    pub(crate) fn log(&self) -> Arc<dyn Log> {
        match self {
            Self::Owned(log) => log.log(),
            #[cfg(unix)]
            Self::Connected(log) => Arc::new(log.clone()),
        }
    }

    pub(crate) fn offsets(&self, name: &str) -> SubscriptionOffsets {
        match self {
            Self::Owned(Writable::File(log)) => log.offsets(name),
            #[cfg(feature = "kafka")]
            Self::Owned(Writable::Kafka(log)) => log.offsets(name),
            #[cfg(unix)]
            Self::Connected(log) => log.offsets(name),
        }
    }

    /// See [`Writable::close`].
    pub(crate) async fn close(self) -> Result<(), Error> {
        match self {
            Self::Owned(log) => log.close().await,
            #[cfg(unix)]
            Self::Connected(_) => Ok(()),
        }
    }
}
