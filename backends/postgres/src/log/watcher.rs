//! Checks for records in all logs of a pool that are read, with one statement on one connection.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind};
use procession_sql::backend::{note_round_trip, sleep};
use tokio::sync::mpsc;

use super::shared::Shared;
use crate::db::{Backoff, Db, Statement, column};
use crate::per_pool::PerPool;

/// The limits of the pause between checks. Between them, it is a hundredth of the time since the last change. No
/// statement waits on the server, because that would hold a connection of a pooler.
const PAUSE: [Duration; 2] = [Duration::from_millis(7), Duration::from_millis(150)];

static WATCHERS: PerPool<mpsc::UnboundedSender<Weak<Shared>>> = PerPool::new();

struct Watched {
    log: Weak<Shared>,
    /// While its statements fail: the delays, and the end of the current one.
    failing: Option<(Backoff, Instant)>,
}

/// Announces the log's changes. Resolves if that has ended.
pub(super) async fn watch(log: &Arc<Shared>) {
    let watcher = WATCHERS.send(&log.db, Arc::downgrade(log), run);
    watcher.closed().await;
}

/// Ends when the pool is closed, or no log is left.
async fn run(pool: Db, mut added: mpsc::UnboundedReceiver<Weak<Shared>>) {
    // Handlers can use all connections of the application's pool.
    let (db, mut watched, mut changed_at) = (pool.dedicated(), Vec::new(), None);
    while !added.is_closed() && !pool.is_closed() {
        let new = std::iter::from_fn(|| added.try_recv().ok());
        watched.extend(new.map(|log| Watched { log, failing: None }));
        watched.retain(|it| it.log.strong_count() > 0);
        if step(&pool, &db, &mut watched).await {
            changed_at = Some(Instant::now());
        }
        let idle = changed_at.map_or(Duration::MAX, |at| at.elapsed());
        sleep((idle / 100).clamp(PAUSE[0], PAUSE[1])).await;
    }
}

/// Reads the state of each log that has changed, and returns whether there was one.
async fn step(pool: &Db, db: &Db, watched: &mut [Watched]) -> bool {
    let now = Instant::now();
    let due = watched.iter_mut().filter(|it| it.failing.as_ref().is_none_or(|(_, at)| *at <= now));
    let mut due: Vec<_> = due.filter_map(|it| Some((it.log.upgrade()?, it))).collect();
    if due.is_empty() {
        return false;
    }
    let (ids, ticks): (Vec<_>, Vec<_>) = due.iter().map(|(log, _)| (log.id, log.tick())).unzip();
    let statement = Statement::new("SELECT * FROM procession_log_changed($1, $2)");
    let rows = db.run("wait for records".to_owned(), statement.bind(ids).bind(ticks));
    let changed: Result<Vec<i32>, Error> =
        rows.await.and_then(|rows| rows.iter().map(|row| column(row, 0)).collect());
    if changed.is_ok() {
        // The pool must learn of a slow network before its next ping times out.
        note_round_trip(pool.pool(), now.elapsed());
    }
    for (number, (log, watched)) in (1..).zip(&mut due) {
        let result = match &changed {
            Ok(changed) if changed.contains(&number) => log.try_poll(db).await,
            Ok(_) => Ok(()),
            Err(error) => Err(error.clone()),
        };
        watched.note(log, result);
    }
    changed.is_ok_and(|it| !it.is_empty())
}

impl Watched {
    fn note(&mut self, log: &Shared, result: Result<(), Error>) {
        let failing = self.failing.take();
        if failing.is_some() || result.is_err() {
            log.set_problem(result.clone().err().filter(|error| !error.is_retryable()));
        }
        let Err(error) = result else { return };
        if failing.is_none() && error.kind() != ErrorKind::Closed {
            tracing::warn!(target: "procession::postgres", "cannot wait for records; retrying: {error}");
        }
        let mut backoff = failing.map_or_else(Backoff::new, |(backoff, _)| backoff);
        let at = Instant::now() + backoff.next_delay();
        self.failing = Some((backoff, at));
    }
}
