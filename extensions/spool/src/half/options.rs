//! The options for opening the half messages of a spool.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{BoxFuture, Error, ErrorKind, spawn_blocking};
use procession_file::disk::Kind;

use super::api::{Admission, HalfMessages};
use super::journal::Journal;
use super::report;
use super::table::{Limits, Now, Table};
use super::worker::Worker;
use crate::spool::Spool;

/// Longer times are capped, so that adding them to an `Instant` cannot overflow.
const DURATION_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// Options for opening [`HalfMessages`], created by [`Spool::half_messages`]. Await them, or call
/// [`open_blocking`](Self::open_blocking).
#[derive(Clone, Debug)]
#[must_use = "nothing is opened until the options are awaited"]
pub struct HalfOptions {
    spool: Spool,
    limits: Limits,
}

impl Spool {
    /// Opens the store of half messages in `half/`, or creates it. Await the returned options, or call
    /// [`open_blocking`](HalfOptions::open_blocking), which lists the errors.
    pub fn half_messages(&self) -> HalfOptions {
        let limits = Limits {
            check_every: Duration::from_secs(60),
            check_timeout: Duration::from_secs(30),
            checks_max: 15,
            bytes_max: 64 << 20,
            allows_overtaking: false,
        };
        HalfOptions { spool: self.clone(), limits }
    }
}

impl HalfOptions {
    /// Sets the time from a prepare to its first check-back, and from an `Unknown` answer to the next. Default: 60 s;
    /// must not be zero. Time counts while the process is down.
    pub fn check_every(mut self, interval: Duration) -> Self {
        self.limits.check_every = interval.min(DURATION_MAX);
        self
    }

    /// Sets how long a check-back may run before it is cancelled and counts as `Unknown`. Default: 30 s; must not be
    /// zero.
    pub fn check_timeout(mut self, limit: Duration) -> Self {
        self.limits.check_timeout = limit.min(DURATION_MAX);
        self
    }

    /// Sets after how many `Unknown` answers a message becomes [unresolved](HalfMessages::unresolved). Default: 15; must
    /// not be zero. The count survives restarts. Reopening with a higher limit resumes the check-backs.
    pub const fn checks_max(mut self, checks: u32) -> Self {
        self.limits.checks_max = checks;
        self
    }

    /// Limits the messages that are undecided or wait for the spool, which are also held in memory. Each counts its
    /// record, its token and 512 bytes. Default: 64 MiB. At the limit, `prepare` fails with [`Full`](ErrorKind::Full);
    /// decisions are still accepted.
    ///
    /// The folder needs up to three times the peak of these bytes, plus 4 MiB and five segments.
    pub const fn bytes_max(mut self, bytes: u64) -> Self {
        self.limits.bytes_max = bytes;
        self
    }

    /// Lets `prepare` and [`Spool::send`] succeed, with a warning, while a message of their key is
    /// [in doubt](HalfMessages#ordering). If that message is committed later, it follows newer records, so use this
    /// only if the records have versions. Open the half messages before the first `send`.
    pub const fn allow_overtaking(mut self) -> Self {
        self.limits.allows_overtaking = true;
        self
    }

    /// Rebuilds the state, and passes committed records that a crash interrupted to the spool. Blocks the current thread;
    /// do not call it from async code.
    ///
    /// # Errors
    /// - [`Config`](ErrorKind::Config): an option is invalid, or the spool's options would refuse a stored message
    /// - [`Locked`](ErrorKind::Locked): the half messages are already open; clone the handle instead
    /// - [`Version`](ErrorKind::Version): a newer version of this crate wrote the store
    /// - The other errors of [opening a file log](procession_file::OpenOptions::open_blocking)
    pub fn open_blocking(self) -> Result<HalfMessages, Error> {
        let Self { spool, limits } = self;
        let storage = spool.storage();
        let name = storage.path.display().to_string();
        let invalid = |hint: String| {
            Error::new(ErrorKind::Config, format!("open the half messages of \"{name}\""))
                .with_hint(hint)
        };
        if limits.check_every.is_zero() || limits.check_timeout.is_zero() || limits.checks_max == 0
        {
            return Err(invalid(
                "`check_every`, `check_timeout` and `checks_max` must not be zero".into(),
            ));
        }
        let log = storage.log("half").partitions(1).retain_bytes(0).open_blocking()?;
        let (mut table, now) = (Table::new(limits), Now::read());
        let apply = |entry| drop(table.apply(entry, now));
        let journal = block_on(Journal::replay(log, storage.segment_bytes, apply))?;
        table.set_all_in_doubt();
        let admission = Admission {
            record_bytes_max: storage.record_bytes_max,
            absent_key: spool.absent_key(),
        };
        for message in table.live() {
            let refusal = |(_, hint)| invalid(format!("stored message {}: {hint}", message.id));
            admission.check(message).map_err(refusal)?;
        }
        table.list(limits.checks_max).iter().for_each(|message| report::unresolved(&name, message));
        let table = Arc::new(Mutex::new(table));
        spool.set_holds(Arc::clone(&table) as _);
        let worker = block_on(Worker::recover(name.clone(), Arc::clone(&table), journal, spool));
        HalfMessages::start(name, limits, admission, table, worker)
    }
}

impl IntoFuture for HalfOptions {
    type Output = Result<HalfMessages, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    /// Opens the store on a background thread.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(spawn_blocking("open the half messages", move || self.open_blocking()))
    }
}

/// Passes the committed records that a crash has interrupted to the spool, so that no `send` overtakes them. If that
/// fails, `send` is refused until the half messages are opened.
pub(crate) fn finish_commits(spool: &Spool) {
    let storage = spool.storage();
    if matches!(storage.disk.kind(&storage.path.join("half")), Ok(Kind::Missing)) {
        return;
    }
    // The application's limit on check-backs is not known yet, so nothing is reported as unresolved.
    let opened = spool.half_messages().checks_max(u32::MAX).open_blocking();
    if let Err(error) = opened.and_then(|half| block_on(half.close())) {
        tracing::warn!(
            spool = %storage.path.display(),
            "`send` is refused until the half messages can be opened: {error}"
        );
        spool.set_reserved(true);
    }
}
