//! The heartbeat's connection, and the logins that replace it.

use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{RemoteHandle, select_all};
use procession_core::{Error, ErrorKind};
use procession_sql::backend::within_or_cancel;
use sqlx::postgres::PgRow;

use super::pace::{Pace, login_every};
use crate::db::{Db, Statement};

/// How many logins one statement starts.
const LOGINS_MAX: u32 = 3;

/// A task that ends when this is dropped.
type Login = RemoteHandle<Result<Db, Error>>;

pub(super) struct Connection {
    /// The application's pool.
    pool: Db,
    db: Option<Db>,
    /// When `db` was opened, or its successor was last started.
    since: Instant,
    /// A login that no statement waits for: the successor of `db`, or one that has outlasted its statement.
    next: Option<Login>,
    pace: Pace,
}

impl Connection {
    pub(super) fn new(pool: Db) -> Self {
        Self { pool, db: None, since: Instant::now(), next: None, pace: Pace::default() }
    }

    pub(super) async fn run(
        &mut self,
        operation: &str,
        statement: Statement,
        lease: Duration,
    ) -> Result<Vec<PgRow>, Error> {
        self.replace_in_time(operation);
        let db = match self.db.take().filter(|db| db.pool().size() > 0) {
            Some(db) => db,
            None => self.log_in(operation, lease).await?,
        };
        let (timeout, sent_at) = (self.pace.timeout(lease), Instant::now());
        let result = within_or_cancel(db.pool(), timeout, db.attempt(operation, statement)).await;
        self.pace.note(sent_at.elapsed());
        // After a timeout, its pool would wait for the same connection again.
        let result = result.ok_or_else(|| unanswered(operation, timeout))?;
        self.db = Some(db);
        result.map_err(|failed| failed.error)
    }

    /// Opens a successor after half of the pool's `max_lifetime`, so that no renewal waits for that login.
    fn replace_in_time(&mut self, operation: &str) {
        if let Some(result) = self.next.as_mut().and_then(FutureExt::now_or_never) {
            self.next = None;
            if let Ok(db) = result {
                self.db = Some(db);
                self.since = Instant::now();
            }
        }
        let lifetime = self.pool.pool().options().get_max_lifetime().unwrap_or(Duration::MAX);
        if self.db.is_some() && self.next.is_none() && self.since.elapsed() > lifetime / 2 {
            self.next = Some(self.start_login(operation, Duration::ZERO));
            self.since = Instant::now();
        }
    }

    /// Returns the first login that ends. A slow one goes on beside the later ones, which help if its packets are lost,
    /// or if its pool pauses after the refusals of a restart. The oldest one also goes on after the timeout, because a
    /// login takes up to five round trips.
    async fn log_in(&mut self, operation: &str, lease: Duration) -> Result<Db, Error> {
        let every = login_every(lease);
        let mut logins = Vec::from_iter(self.next.take());
        logins.extend((0..LOGINS_MAX).map(|number| self.start_login(operation, every * number)));
        let timeout = every * LOGINS_MAX;
        let first = select_all(&mut logins).map(|(result, ..)| result);
        let Ok(result) = tokio::time::timeout(timeout, first).await else {
            self.next = logins.into_iter().next();
            return Err(unanswered(operation, timeout));
        };
        self.since = Instant::now();
        result
    }

    fn start_login(&self, operation: &str, after: Duration) -> Login {
        let (pool, operation) = (self.pool.clone(), operation.to_owned());
        let login = async move {
            tokio::time::sleep(after).await;
            pool.log_in(&operation).await
        };
        let (task, login) = login.remote_handle();
        tokio::spawn(task);
        login
    }
}

fn unanswered(operation: &str, timeout: Duration) -> Error {
    let hint = format!("the database did not answer within {timeout:.1?}");
    Error::new(ErrorKind::Timeout, operation.to_owned()).with_hint(hint)
}
