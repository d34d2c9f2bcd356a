//! One backend with one input: creates its logs, and removes them afterwards.

use std::cell::{Cell, OnceCell, RefCell};
use std::path::PathBuf;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result};
use procession::{AnyLog, Log, Position};
use sqlx::{AssertSqlSafe, PgPool};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::bare::{self, Writer};
use crate::input::{self, Item, Keys, Size};
use crate::topic::Topic;

const PARTITIONS: u32 = 8;
/// A step that takes longer fails its row.
const STEP_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Backend {
    File,
    Postgres,
    Kafka,
}

#[derive(Clone, clap::Args)]
pub(crate) struct Servers {
    /// Kafka bootstrap servers. The subscriptions' own topics stay there
    #[arg(long, env = "PROCESSION_KAFKA")]
    pub(crate) brokers: String,
    /// A URL with the right to create databases
    #[arg(long, env = "PROCESSION_POSTGRES")]
    postgres: String,
    /// The `procession` program [default: the one beside this]
    #[arg(long, env = "PROCESSION_CLI")]
    cli: Option<PathBuf>,
}

/// How many records a feature gets.
#[derive(Clone, Copy)]
pub(crate) enum Amount {
    All,
    /// For work with a transaction, a request or a process per record.
    Few,
}

/// A log with records.
pub(crate) struct Source {
    pub(crate) name: String,
    pub(crate) url: String,
    pub(crate) records: usize,
    _storage: Storage,
}

/// Deleted on drop.
#[expect(dead_code, reason = "it is kept for its destructors")]
struct Storage(TempDir, Option<Topic>);

pub(crate) struct Case {
    pub(crate) backend: Backend,
    pub(crate) size: Size,
    pub(crate) pool: PgPool,
    items: Vec<Item>,
    servers: Servers,
    database: String,
    names: Cell<u32>,
    sources: [OnceCell<Source>; 2],
    targets: RefCell<Vec<Storage>>,
    runtime: Runtime,
}

impl Case {
    pub(crate) fn new(servers: &Servers, backend: Backend, keys: Keys, size: Size) -> Result<Self> {
        let count = match (size, backend) {
            (Size::Large, _) => 1000,
            (Size::Small, Backend::Postgres) => 100_000,
            (Size::Small, _) => 400_000,
        };
        let (runtime, database) =
            (Runtime::new()?, format!("wide_{}", UNIX_EPOCH.elapsed()?.as_micros()));
        let pool = runtime.block_on(async {
            let server = PgPool::connect(&servers.postgres).await?;
            execute(&server, format!("CREATE DATABASE {database}")).await?;
            let options = (*server.connect_options()).clone().database(&database);
            let pool = PgPool::connect_with(options).await?;
            procession::sql::migrate(&pool).await?;
            anyhow::Ok(pool)
        })?;
        let (items, servers) = (input::items(keys, size, count)?, servers.clone());
        let (names, sources, targets) = Default::default();
        Ok(Self { backend, size, pool, items, servers, database, names, sources, targets, runtime })
    }

    pub(crate) fn items(&self, amount: Amount) -> &[Item] {
        match (amount, self.size) {
            (Amount::All, _) => &self.items,
            (Amount::Few, Size::Small) => &self.items[..2000],
            (Amount::Few, Size::Large) => &self.items[..200],
        }
    }

    pub(crate) fn brokers(&self) -> &str {
        &self.servers.brokers
    }

    pub(crate) fn cli(&self) -> Result<PathBuf> {
        let beside = std::env::current_exe()?.with_file_name("procession");
        Ok(self.servers.cli.clone().unwrap_or(beside))
    }

    pub(crate) fn block_on<T>(&self, step: impl Future<Output = Result<T>>) -> Result<T> {
        let limited = self.runtime.block_on(async { tokio::time::timeout(STEP_MAX, step).await });
        limited.ok().with_context(|| format!("over {STEP_MAX:?}"))?
    }

    /// For a log, a table or a subscription.
    pub(crate) fn new_name(&self) -> String {
        format!("{}_{}", self.database, self.names.replace(self.names.get() + 1))
    }

    /// The URL of an empty log, which lasts until [`remove_targets`](Self::remove_targets).
    pub(crate) fn target(&self, name: &str) -> Result<String> {
        let (url, storage) = self.create(name)?;
        self.targets.borrow_mut().push(storage);
        Ok(url)
    }

    /// A log whose first append waits for no connection.
    pub(crate) fn warm_target(&self) -> Result<AnyLog> {
        let url = self.target(&self.new_name())?;
        self.block_on(async {
            let log = AnyLog::open(url).await?;
            log.producer().send(self.items[0].record()).await?;
            Ok(log)
        })
    }

    pub(crate) fn remove_targets(&self) {
        self.targets.borrow_mut().clear();
    }

    /// On PostgreSQL, a plain table of the same name has the same records.
    pub(crate) fn source(&self, amount: Amount) -> Result<&Source> {
        let cell = &self.sources[amount as usize];
        if let Some(source) = cell.get() {
            return Ok(source);
        }
        let (name, items) = (self.new_name(), self.items(amount));
        let (url, storage) = self.create(&name)?;
        self.with_log(&url, async |log| {
            for page in items.chunks(self.size.page()) {
                for receipt in log.producer().send_many(page.iter().map(Item::record)).await {
                    receipt?;
                }
            }
            Ok(())
        })?;
        if self.backend == Backend::Postgres {
            bare::write_all(Writer::table(self, &name)?, items)?;
        }
        Ok(cell.get_or_init(|| Source { name, url, records: items.len(), _storage: storage }))
    }

    /// Closes the log afterwards, so that the CLI can open it.
    pub(crate) fn with_log<T>(
        &self,
        url: &str,
        step: impl AsyncFnOnce(&AnyLog) -> Result<T>,
    ) -> Result<T> {
        let log = self.block_on(async { Ok(AnyLog::open(url).await?) })?;
        let result = self.block_on(step(&log));
        self.block_on(async { Ok(log.close().await?) })?;
        result
    }

    fn create(&self, name: &str) -> Result<(String, Storage)> {
        let (folder, Servers { brokers, postgres, .. }) = (tempfile::tempdir()?, &self.servers);
        let (url, topic) = match self.backend {
            Backend::File => (folder.path().join(name).display().to_string(), None),
            Backend::Postgres => {
                let separator = if postgres.contains('?') { '&' } else { '?' };
                (format!("{postgres}{separator}dbname={}&log={name}", self.database), None)
            }
            Backend::Kafka => {
                let topic = Topic::create(brokers, name.into(), PARTITIONS, self.size.bytes())?;
                (format!("kafka://{brokers}/{}", topic.name()), Some(topic))
            }
        };
        Ok((url, Storage(folder, topic)))
    }
}

impl Drop for Case {
    fn drop(&mut self) {
        let dropped = self.block_on(async {
            self.pool.close().await;
            let server = PgPool::connect(&self.servers.postgres).await?;
            execute(&server, format!("DROP DATABASE {} (FORCE)", self.database)).await
        });
        if let Err(error) = dropped {
            eprintln!("cannot drop the database {}: {error:#}", self.database);
        }
    }
}

pub(crate) async fn execute(pool: &PgPool, sql: String) -> Result<()> {
    Ok(sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.map(drop)?)
}

/// When the log first had more than this many records.
pub(crate) async fn exceeds(log: &AnyLog, records: usize) -> Result<Instant> {
    let began = Instant::now();
    while log.ends(Position::End).await?.iter().map(|end| end.get()).sum::<u64>() <= records as u64
    {
        // Each look costs time on the same cores.
        tokio::time::sleep((began.elapsed() / 100).max(Duration::from_millis(5))).await;
    }
    Ok(Instant::now())
}
