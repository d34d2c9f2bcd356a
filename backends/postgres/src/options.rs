//! Opens a log.

use std::fmt;
use std::future::IntoFuture;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use procession_core::{
    BoxFuture, CleanupPolicy, Durability, Error, ErrorKind, LogInfo, RoutingEpoch,
};
use sqlx::PgPool;

use crate::api::{Handle, PostgresLog};
use crate::db::{Db, Schema, Statement, column, one, signed, uuid_at};
use crate::holds::monitor;
use crate::log::{Sha256Router, Shared, Writer, background};
use crate::members::Members;
use crate::{schema, url};

const RECORD_BYTES_MAX: usize = 64 << 20;
const SEGMENT_BYTES_MIN: u64 = 64 << 10;
/// The value with which `procession_log_open` removes a limit.
const NO_LIMIT: i64 = -1;

/// The options of [`PostgresLog::open`] and [`PostgresLog::connect`]. Await it to open the log.
///
/// The size and retention settings are stored in the database, and apply to every process. One that is not set keeps
/// its stored value.
#[must_use = "the log is not opened until this is awaited"]
pub struct PostgresOptions {
    target: Result<(Source, String), Error>,
    partitions: u32,
    must_exist: bool,
    keeps_schema: bool,
    lease: Duration,
    record_bytes_max: Option<usize>,
    segment_bytes: Option<u64>,
    retain_ms: Option<i64>,
    retain_bytes: Option<i64>,
    trim_unfinished: Option<bool>,
}

enum Source {
    Pool(Arc<PgPool>),
    Url(Box<url::Database>),
    /// The pool and the schema of an open log.
    Beside(Arc<PgPool>, Schema),
}

impl PostgresLog {
    /// Opens the log `name`, of 1 to 255 bytes, and creates it and the tables if they are missing. Await the result on
    /// the pool's runtime; afterwards the log works on any executor.
    ///
    /// The log keeps the schema in which the `search_path` finds the tables now, whatever path a connection has later.
    ///
    /// Statements borrow a connection from the pool. Beyond the pool's limit, its logs of one schema share one
    /// connection to wait for records, and all their consumers one for heartbeats.
    ///
    /// # Errors
    /// Awaiting fails with [`Config`](ErrorKind::Config) for an invalid setting, with
    /// [`Version`](ErrorKind::Version) if a newer release has changed the tables, or with an error of the database.
    pub fn open(pool: &PgPool, name: impl Into<String>) -> PostgresOptions {
        PostgresOptions::new(Ok((Source::Pool(Arc::new(pool.clone())), name.into())))
    }

    /// Like [`open`](Self::open), for `postgres://USER:PASSWORD@HOST/DATABASE?log=NAME`. The other parameters are those
    /// of sqlx. The log runs on a background thread, so it needs no runtime.
    ///
    /// Logs whose URLs differ only in `log` share at most six connections, of which one renews leases and one waits for
    /// records. To change that number, add `max_connections` (at least 3) to the URL of the log that is opened first.
    /// The parameter `lease_seconds` sets the [`lease`](PostgresOptions::lease).
    ///
    /// # Errors
    /// Those of `open`, and [`Config`](ErrorKind::Config) for a malformed URL. No error repeats the URL.
    pub fn connect(url: &str) -> PostgresOptions {
        let parsed = url::parse(url);
        let lease = parsed.as_ref().ok().and_then(|(database, _)| database.lease);
        let target = parsed.map(|(database, name)| (Source::Url(Box::new(database)), name));
        let options = PostgresOptions::new(target);
        PostgresOptions { lease: lease.unwrap_or(options.lease), ..options }
    }

    /// Opens another log on this one's pool and in its schema, from any executor.
    pub(crate) async fn open_beside(
        &self,
        name: &str,
        change: impl FnOnce(PostgresOptions) -> PostgresOptions + Send,
    ) -> Result<Self, Error> {
        let db = &self.handle.shared.db;
        let source = Source::Beside(db.shared_pool(), db.schema().clone());
        let options = PostgresOptions::new(Ok((source, name.to_owned())));
        db.on_runtime(change(options).open()).await
    }
}

impl PostgresOptions {
    const fn new(target: Result<(Source, String), Error>) -> Self {
        Self {
            target,
            partitions: 8,
            must_exist: false,
            keeps_schema: false,
            lease: Duration::from_secs(10),
            record_bytes_max: None,
            segment_bytes: None,
            retain_ms: None,
            retain_bytes: None,
            trim_unfinished: None,
        }
    }

    /// The number of partitions of a new log, from 1 to 1,024; 8 by default. An existing log keeps its count; see
    /// [`Log::resize`](procession_core::Log::resize).
    pub const fn partitions(mut self, partitions: u32) -> Self {
        self.partitions = partitions;
        self
    }

    /// Fails with [`NotFound`](ErrorKind::NotFound) instead of creating the log or the tables. Tables of an earlier
    /// release are still upgraded.
    pub const fn must_exist(mut self) -> Self {
        self.must_exist = true;
        self
    }

    /// Like `must_exist`, but it upgrades no tables, so appends may fail. For the reading commands of the CLI.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub const fn keep_schema(mut self) -> Self {
        self.keeps_schema = true;
        self.must_exist()
    }

    /// How long a silent consumer keeps its partitions, from 100 ms to 24 hours; 10 s by default.
    ///
    /// A consumer that cannot reach the database for nine tenths of this time cancels its running turns.
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// The largest record, in bytes of key, payload and headers; 1 MiB by default, and at most 64 MiB. A dead letter
    /// may be up to 16 KiB larger.
    pub const fn record_bytes_max(mut self, bytes: usize) -> Self {
        self.record_bytes_max = Some(bytes);
        self
    }

    /// The size of a segment, the step in which retention deletes; 64 MiB by default, and at least 64 KiB.
    pub const fn segment_bytes(mut self, bytes: u64) -> Self {
        self.segment_bytes = Some(bytes);
        self
    }

    /// Deletes segments whose records are all older than this. By default, records are kept forever.
    pub fn retain_for(mut self, age: Duration) -> Self {
        self.retain_ms = Some(signed(age.as_millis()));
        self
    }

    /// Deletes the oldest segment while the others have this many bytes. A record counts with its uncompressed size,
    /// plus 100 bytes for its row and its index entry.
    pub fn retain_bytes(mut self, bytes: u64) -> Self {
        self.retain_bytes = Some(signed(bytes));
        self
    }

    /// Removes both stored retention limits.
    pub const fn retain_forever(mut self) -> Self {
        (self.retain_ms, self.retain_bytes) = (Some(NO_LIMIT), Some(NO_LIMIT));
        self
    }

    /// Whether retention also deletes records that a subscription has not finished; false by default.
    pub const fn trim_unfinished(mut self, trims: bool) -> Self {
        self.trim_unfinished = Some(trims);
        self
    }

    fn problem(&self, name: &str) -> Option<&'static str> {
        let leases = Duration::from_millis(100)..=Duration::from_secs(24 * 3600);
        if name.is_empty() || name.len() > 255 || name.contains(char::is_control) {
            Some("use a name of 1 to 255 bytes, without control characters")
        } else if !(1..=1024).contains(&self.partitions) {
            Some("use 1 to 1024 partitions")
        } else if !leases.contains(&self.lease) {
            Some("use a lease of 100 ms to 24 hours")
        } else if self.record_bytes_max.is_some_and(|it| !(1..=RECORD_BYTES_MAX).contains(&it)) {
            Some("use a `record_bytes_max` of 1 byte to 64 MiB")
        } else if self.segment_bytes.is_some_and(|it| it < SEGMENT_BYTES_MIN) {
            Some("use segments of at least 64 KiB")
        } else {
            None
        }
    }

    async fn open(self) -> Result<PostgresLog, Error> {
        let (source, name) = self.target.as_ref().map_err(Error::clone)?;
        let operation = format!("open log {name:?}");
        if let Some(hint) = self.problem(name) {
            return Err(Error::new(ErrorKind::Config, operation).with_hint(hint));
        }
        let pool = match source {
            Source::Pool(pool) | Source::Beside(pool, _) => Arc::clone(pool),
            Source::Url(options) => url::shared_pool(options).await?,
        };
        let db = Db::new(&pool).await?;
        let db = db.in_schema(match source {
            Source::Beside(_, schema) => schema.clone(),
            _ if self.keeps_schema => schema::check_readable(&pool).await?,
            _ if self.must_exist => schema::migrate_existing(&pool).await?,
            _ => schema::migrate_for_log(&pool).await?,
        });
        let statement = Statement::new(
            "SELECT id, uuid::TEXT, record_bytes_max, retain_ms, retain_bytes, trim_unfinished, gen_random_uuid()::TEXT,
                procession_log_home()
            FROM procession_log_open($1, $2, $3, $4, $5, $6, $7)",
        )
        .bind(name.as_str())
        .bind((!self.must_exist).then_some(self.partitions as i32))
        .bind(self.record_bytes_max.map(|it| it as i32))
        .bind(self.segment_bytes.map(signed))
        .bind(self.retain_ms)
        .bind(self.retain_bytes)
        .bind(self.trim_unfinished);
        let rows = db.retry(operation, statement).await?;
        let row = one(&rows)?;
        // The first refresh sets the partition count and the routing epoch.
        let info = LogInfo {
            uuid: uuid_at(row, 1)?,
            name: name.clone(),
            partitions: NonZeroU32::MIN,
            routing: RoutingEpoch::FIRST,
            router: Arc::new(Sha256Router),
            delivers: Durability::Synced,
            sequences: false,
            rereadable: true,
            absorbs: false,
            record_bytes_max: column::<i32>(row, 2)? as usize,
        };
        let mut cleanup = CleanupPolicy::default();
        cleanup.retain_for =
            column::<Option<i64>>(row, 3)?.map(|it| Duration::from_millis(it as u64));
        cleanup.retain_bytes = column::<Option<i64>>(row, 4)?.map(|it| it as u64);
        cleanup.keeps_unfinished = !column::<bool>(row, 5)?;

        let shared = Arc::new(Shared::new(db.clone(), column(row, 0)?, info, cleanup));
        shared.refresh_what_fits().await?;
        let writer = Writer::start(Arc::clone(&shared), column(row, 6)?);
        let _stop = background::start(Arc::clone(&shared), monitor(Arc::clone(&shared))).await;
        let (members, lease, home) = (Members::new(db), self.lease, column(row, 7)?);
        let handle = Arc::new(Handle { shared, writer, members, lease, home, _stop });
        Ok(PostgresLog { handle, fence: None })
    }
}

impl IntoFuture for PostgresOptions {
    type Output = Result<PostgresLog, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        match self.target {
            Ok((Source::Url(_), _)) => Box::pin(url::in_background(self.open())),
            _ => Box::pin(self.open()),
        }
    }
}

/// Leaves out the connection, which has the password.
impl fmt::Debug for PostgresOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresOptions")
            .field("name", &self.target.as_ref().map(|(_, name)| name))
            .field("partitions", &self.partitions)
            .finish_non_exhaustive()
    }
}
