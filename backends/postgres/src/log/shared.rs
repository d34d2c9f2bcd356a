//! What a handle knows of its log, and how it learns more.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex, PoisonError};

use procession_core::{
    Chunk, CleanupPolicy, Error, ErrorKind, LogInfo, Offset, Resize, RoutingEpoch, Version,
};
use sqlx::postgres::PgRow;
use tokio::sync::{Notify, watch};

use crate::db::{Db, Statement, column, one, runtime_gone};

/// A restart or a failover of the server raises the tick by at least this much.
const RESTART_TICKS: i64 = 1_000_000;

pub(crate) struct Shared {
    pub(crate) db: Db,
    /// The log's number in the database.
    pub(crate) id: i32,
    pub(crate) cleanup: CleanupPolicy,
    state: watch::Sender<State>,
    /// Someone reads or waits, so committed records should be copied into the log.
    interest: Notify,
    /// With the tick at which they were read.
    resizes: Mutex<(i64, Arc<[Resize]>)>,
}

struct State {
    tick: i64,
    info: Arc<LogInfo>,
    /// Of each readable partition, as of `tick`.
    ends: Vec<Offset>,
    version: Version,
    /// Why no more changes are announced.
    failure: Option<Error>,
    /// Why committed records cannot be copied into the log at the moment, unless a retry may help.
    problem: Option<Error>,
}

/// An answer of `procession_log_poll`.
struct Polled {
    ends: Vec<Offset>,
    is_paging: bool,
    is_complete: bool,
}

impl Shared {
    pub(crate) fn new(db: Db, id: i32, info: LogInfo, cleanup: CleanupPolicy) -> Self {
        let (ends, info) = (vec![Offset::ZERO; info.partitions.get() as usize], Arc::new(info));
        let state =
            State { tick: 0, info, ends, version: Version::NEVER, failure: None, problem: None };
        let (state, resizes) = (watch::Sender::new(state), Mutex::default());
        Self { db, id, cleanup, state, interest: Notify::new(), resizes }
    }

    /// The properties and the number of readable partitions, as of one moment.
    pub(crate) fn layout(&self) -> (Arc<LogInfo>, NonZeroU32) {
        let state = self.state.borrow();
        (Arc::clone(&state.info), count(state.ends.len() as i32))
    }

    pub(crate) fn operation(&self, action: &str) -> String {
        format!("{action} log {:?}", self.state.borrow().info.name)
    }

    /// Copies every record that was committed before the call into the log, and returns its ends.
    pub(crate) async fn refresh(&self) -> Result<Vec<Offset>, Error> {
        self.copy_all(Error::is_retryable).await
    }

    /// Like [`refresh`](Self::refresh), but records that do not fit on the disk stay staged. A consumer must be able to
    /// start then, because retention frees space only behind it.
    pub(crate) async fn refresh_what_fits(&self) -> Result<Vec<Offset>, Error> {
        match self.copy_all(|error| error.is_retryable() && error.kind() != ErrorKind::Full).await {
            Err(full) if full.kind() == ErrorKind::Full => {
                let statement = Statement::new("SELECT * FROM procession_log_peek($1, $2)");
                let statement = statement.bind(self.id).bind(self.tick());
                let rows = self.db.retry(self.operation("read"), statement).await;
                rows.and_then(|rows| Ok(self.apply(&rows)?.ends)).map_err(|_| full)
            }
            result => result,
        }
    }

    async fn copy_all(&self, is_retried: fn(&Error) -> bool) -> Result<Vec<Offset>, Error> {
        let mut has_ended_one = false;
        loop {
            let rows = self.db.retry_if(is_retried, self.operation("read"), self.poll_statement());
            let polled = self.apply(&rows.await.map_err(explain_full)?)?;
            // The first difference that ends may have begun before the call; the second has not.
            if polled.is_complete || !polled.is_paging && has_ended_one {
                return Ok(polled.ends);
            }
            has_ended_one |= !polled.is_paging;
        }
    }

    /// Copies some committed records into the log, and announces its state.
    pub(super) async fn poll(&self, db: &Db) -> Result<(), Error> {
        let rows = db.run(self.operation("read"), self.poll_statement()).await;
        self.apply(&rows.map_err(explain_full)?).map(drop)
    }

    /// Like [`poll`](Self::poll), but copies nothing while another session has the log's lock.
    pub(super) async fn try_poll(&self, db: &Db) -> Result<(), Error> {
        let seen = self.tick();
        let statement = Statement::new("SELECT * FROM procession_log_try_poll($1, $2)");
        let statement = statement.bind(self.id).bind(seen);
        let rows = db.run(self.operation("read"), statement).await.map_err(explain_full)?;
        // Without the lock, the function does not check whether the restarted server has lost `seen`.
        if column::<i64>(one(&rows)?, 0)? - seen >= RESTART_TICKS {
            return self.poll(db).await;
        }
        self.apply(&rows).map(drop)
    }

    /// Makes sure that this handle has seen the tick of these chunks, which were read after it had seen `before`. Only
    /// a tick can show later that a restored copy has lost them. Returns false if they must be read again.
    pub(super) async fn confirm(&self, chunks: &[Chunk], before: i64) -> bool {
        let is_seen = || {
            let state = self.state.borrow();
            let end = |chunk: &Chunk| state.ends.get(chunk.partition.get() as usize);
            state.tick - before < RESTART_TICKS
                && chunks.iter().all(|chunk| end(chunk).is_some_and(|end| chunk.next <= *end))
        };
        is_seen() || self.try_poll(&self.db).await.is_ok() && is_seen()
    }

    /// The number of the newest state that this handle has seen.
    pub(crate) fn tick(&self) -> i64 {
        self.state.borrow().tick
    }

    pub(crate) async fn changed(&self, seen: Version) -> Result<Version, Error> {
        let mut receiver = self.state.subscribe();
        self.show_interest();
        let error = |state: &State| state.failure.clone().or_else(|| state.problem.clone());
        let state = receiver.wait_for(|it| it.version > seen || error(it).is_some()).await;
        let state = state.map_err(|_| runtime_gone())?;
        error(&state).filter(|_| state.version <= seen).map_or(Ok(state.version), Err)
    }

    /// Announces records that this handle has appended.
    pub(crate) fn announce(&self) {
        self.state.send_modify(|state| state.version.0 += 1);
    }

    pub(super) fn fail(&self, error: Error) {
        self.state.send_modify(|state| _ = state.failure.get_or_insert(error));
    }

    /// Makes waiters fail until it is called with `None`.
    pub(super) fn set_problem(&self, problem: Option<Error>) {
        self.state.send_modify(|state| state.problem = problem);
    }

    pub(super) fn show_interest(&self) {
        self.interest.notify_one();
    }

    /// Resolves after the first read or wait.
    pub(super) async fn until_interest(&self) {
        self.interest.notified().await;
    }

    /// Includes the resize that started the known routing epoch.
    pub(crate) async fn resizes(&self) -> Result<Arc<[Resize]>, Error> {
        let cache = || self.resizes.lock().unwrap_or_else(PoisonError::into_inner);
        let ((read_at, known), tick) = (cache().clone(), self.tick());
        let newest = known.last().map_or(RoutingEpoch::FIRST, |it| it.routing);
        // A failover can lose a resize, and another can then get its routing epoch.
        if newest == self.layout().0.routing && tick - read_at < RESTART_TICKS {
            return Ok(known);
        }
        let sql = "SELECT routing, before, after, ends FROM procession_log_history($1)";
        let rows = self.db.retry(self.operation("read"), Statement::new(sql).bind(self.id)).await?;
        let resize = |row: &PgRow| {
            let (from, to) = (count(column(row, 1)?), count(column(row, 2)?));
            Ok(Resize::new(routing(column(row, 0)?), from, to, offsets(column(row, 3)?)))
        };
        let resizes: Arc<[Resize]> = rows.iter().map(resize).collect::<Result<_, Error>>()?;
        *cache() = (tick, Arc::clone(&resizes));
        Ok(resizes)
    }

    fn poll_statement(&self) -> Statement {
        Statement::new("SELECT * FROM procession_log_poll($1, $2)").bind(self.id).bind(self.tick())
    }

    fn apply(&self, rows: &[PgRow]) -> Result<Polled, Error> {
        let row = one(rows)?;
        let (tick, ends): (i64, _) = (column(row, 0)?, offsets(column(row, 3)?));
        let (routing, partitions) = (routing(column(row, 1)?), count(column(row, 2)?));
        self.state.send_if_modified(|state| {
            // Answers on different connections overtake each other.
            if tick <= state.tick {
                return false;
            }
            if (routing, partitions) != (state.info.routing, state.info.partitions) {
                state.info =
                    Arc::new(LogInfo { partitions, routing, ..LogInfo::clone(&state.info) });
            }
            state.tick = tick;
            state.ends.clone_from(&ends);
            state.version.0 += 1;
            true
        });
        Ok(Polled { ends, is_paging: column(row, 4)?, is_complete: column(row, 5)? })
    }
}

fn explain_full(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Full => error.with_hint(
            "the database's disk has no space to move sent records into the log; add space, or set a small limit with \
             `procession retention`, and keep each subscription running, also at the end of the log",
        ),
        _ => error,
    }
}

pub(super) fn offsets(stored: Vec<i64>) -> Vec<Offset> {
    stored.into_iter().map(|it| Offset::new(it as u64)).collect()
}

pub(super) const fn routing(stored: i32) -> RoutingEpoch {
    RoutingEpoch::new(stored as u32)
}

fn count(stored: i32) -> NonZeroU32 {
    NonZeroU32::new(stored as u32).unwrap_or(NonZeroU32::MIN)
}
