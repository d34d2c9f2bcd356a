//! The consumer: its logs, its handler and its failure classes.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Once, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use indicatif::ProgressBar;
use procession::{Class, Failure, FileLog, Log, Policy, Turn};
use rusqlite::{Connection, TransactionBehavior};

use crate::BoxError;
use crate::args::Args;
use crate::check::{Verdict, check};
use crate::interrupt::Interrupt;
use crate::orders::{self, Change};
use crate::source::{Source, progress_bar};
use crate::store::{DbThread, Marks, SqliteStore};

/// How long a turn waits for the database before its event is retried.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(20);
/// After this many events, a competing writer locks the database for this long.
const DISTURBED: (u64, Duration) = (100, Duration::from_millis(100));

pub(crate) struct Shop {
    pub(crate) events: FileLog,
    /// The log of the missing events.
    pub(crate) missing: FileLog,
    pub(crate) parked: FileLog,
    database: PathBuf,
    store: SqliteStore,
    db: DbThread,
    interrupt: Interrupt,
}

impl Shop {
    pub(crate) async fn open(
        args: &Args,
        dir: &Path,
        interrupt: Interrupt,
    ) -> Result<Self, BoxError> {
        let open = |name| FileLog::open(dir.join(name)).partitions(4);
        let database = dir.join("orders.db");
        let store = SqliteStore::open_waiting(&database, LOCK_WAIT_MAX).await?;
        let db = store.connect().await?;
        let (count, seed) = (args.orders, args.seed);
        let create = move |connection: &mut _| orders::create(connection, count, seed);
        db.call("open the shop".to_owned(), create).await?;
        Ok(Self {
            events: open("events.log").await?,
            missing: open("missing.log").await?,
            parked: open("parked.log").await?,
            database,
            store,
            db,
            interrupt,
        })
    }

    /// Handles all available events, and prints the counts.
    pub(crate) async fn handle(&self, what: &'static str) -> Result<(), BoxError> {
        let logs: [Arc<dyn Log>; 2] =
            [Arc::new(self.events.clone()), Arc::new(self.missing.clone())];
        let (builder, marks) = self.store.subscribe("shop", &logs)?;
        let consumer = builder
            // An event that does not fit the state parks its order. Any other permanent failure
            // stops the consumer, as does a database that stays busy, because the order is not at
            // fault.
            .on_exhausted_of(Class::Permanent, Policy::park(self.parked.clone()))
            .concurrency(64)
            .until_end()
            .build()?;
        self.interrupt.watch(consumer.handle());
        let handler = Arc::new(Handler {
            db: self.db.clone(),
            marks,
            database: self.database.clone(),
            seen: Mutex::default(),
            bar: progress_bar(what),
        });
        let own = Arc::clone(&handler);
        let run = consumer.run(move |turn| {
            let handler = Arc::clone(&own);
            async move { handler.handle(turn).await }
        });
        let parked = run.await?.records_parked;
        handler.bar.finish_and_clear();
        let mut seen = handler.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(competitor) = seen.competitor.take() {
            competitor.join().map_err(|_| "the competing writer panicked")??;
        }
        let Seen { fitted, duplicate, stale, busy, .. } = *seen;
        println!("{what:<24} {fitted:>6} {duplicate:>9} {stale:>5} {parked:>6} {busy:>15}");
        Ok(())
    }

    /// Checks the database, and finishes.
    pub(crate) async fn check(self, source: Source) -> Result<Verdict, BoxError> {
        for log in [self.events, self.missing] {
            log.close().await?;
        }
        let check = move |connection: &mut _| check(connection, &source);
        Ok(self.db.call("check the orders".to_owned(), check).await?)
    }
}

/// Of the lines that [`Shop::handle`] prints.
pub(crate) const HEADINGS: &str =
    "                         fitted duplicate stale parked busy (retried)";

/// Prints once per process, for scripts that kill it in the middle of a run.
static BEGUN: Once = Once::new();

/// The handler: one event is one transaction.
struct Handler {
    db: DbThread,
    marks: Marks,
    database: PathBuf,
    seen: Mutex<Seen>,
    bar: ProgressBar,
}

/// Event counts of a run.
#[derive(Default)]
struct Seen {
    fitted: u64,
    duplicate: u64,
    stale: u64,
    /// Attempts that found the database busy.
    busy: u64,
    competitor: Option<JoinHandle<rusqlite::Result<()>>>,
}

impl Handler {
    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        let operation = format!("handle an event of {:?}", turn.key());
        let marks = self.marks.clone();
        let job = move |connection: &mut _| orders::apply(connection, &marks, &turn);
        let result = self.db.call(operation, job).await;
        BEGUN.call_once(|| eprintln!("first event"));
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        // Busy, full or fenced: the event is not at fault, so retry it.
        let change = result.map_err(|error| {
            seen.busy += 1;
            Failure::transient(error)
        })??;
        *match change {
            Change::Fitted => &mut seen.fitted,
            Change::Duplicate => &mut seen.duplicate,
            Change::Stale => &mut seen.stale,
        } += 1;
        if seen.fitted == DISTURBED.0 && seen.competitor.is_none() {
            let database = self.database.clone();
            seen.competitor = Some(thread::spawn(move || disturb(&database)));
        }
        self.bar.inc(1);
        Ok(())
    }
}

/// A slow competing writer.
fn disturb(database: &Path) -> rusqlite::Result<()> {
    let mut connection = Connection::open(database)?;
    connection.busy_timeout(Duration::from_secs(30))?;
    let held = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    thread::sleep(DISTURBED.1);
    held.commit()
}
