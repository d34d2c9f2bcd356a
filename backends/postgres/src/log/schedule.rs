//! Finds the logs of a pool that need housekeeping, with one statement for all of them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use procession_core::Error;
use procession_sql::backend::timeout;
use tokio::sync::mpsc;

use super::shared::Shared;
use crate::db::{Db, Statement, column};
use crate::per_pool::PerPool;

const EVERY: Duration = Duration::from_secs(5);

static SCHEDULERS: PerPool<mpsc::UnboundedSender<Scheduled>> = PerPool::new();

/// Tells one log when it is due.
pub(super) struct Schedule {
    due: mpsc::Receiver<()>,
    /// The task ends when no log has this.
    _scheduler: Arc<mpsc::UnboundedSender<Scheduled>>,
}

struct Scheduled {
    log: Weak<Shared>,
    due: mpsc::Sender<()>,
}

impl Schedule {
    pub(super) fn of(log: &Arc<Shared>) -> Self {
        let (sender, due) = mpsc::channel(1);
        let scheduled = Scheduled { log: Arc::downgrade(log), due: sender };
        let scheduler = SCHEDULERS.send(&log.db, scheduled, run);
        Self { due, _scheduler: scheduler }
    }

    /// Waits until the log is due. Returns false if the pool is closed.
    pub(super) async fn next(&mut self) -> bool {
        self.due.recv().await.is_some()
    }
}

async fn run(db: Db, mut added: mpsc::UnboundedReceiver<Scheduled>) {
    let mut scheduled: Vec<Scheduled> = Vec::new();
    loop {
        let add = async {
            while let Some(it) = added.recv().await {
                scheduled.push(it);
            }
        };
        // It ends with the last log, because it keeps the pool's connections open.
        if timeout(EVERY, add).await.is_some() || db.is_closed() {
            return;
        }
        scheduled.retain(|it| !it.due.is_closed());
        let open: Vec<_> =
            scheduled.iter().filter_map(|it| Some((it.log.upgrade()?, it))).collect();
        let positions = due(&db, open.iter().map(|(log, _)| &**log)).await;
        for (position, (_, it)) in (1..).zip(&open) {
            // After an error, each log tries by itself, and reports what fails.
            if positions.as_ref().map_or(true, |due| due.contains(&position)) {
                _ = it.due.try_send(());
            }
        }
    }
}

/// Their positions, from 1. A log that has changed is due too, because a handle that only sends must see a resize.
async fn due(db: &Db, logs: impl Iterator<Item = &Shared>) -> Result<Vec<i32>, Error> {
    let (ids, ticks): (Vec<_>, Vec<_>) = logs.map(|log| (log.id, log.tick())).unzip();
    let sql = "SELECT procession_log_due($1) UNION SELECT procession_log_changed($1, $2)";
    let rows =
        db.run("maintain logs".to_owned(), Statement::new(sql).bind(ids).bind(ticks)).await?;
    rows.iter().map(|row| column(row, 0)).collect()
}
