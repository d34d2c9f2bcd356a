//! Commits progress and outputs in one statement, for `exactly_once`.

use std::sync::Arc;

use async_trait::async_trait;
use procession_core::{Commit, Committed, Emitted, Error, ErrorKind, Log, TransactionalStore};

use crate::db::{Db, Failed, Statement};
use crate::history::Claims;
use crate::log::{Shared, bind_records};
use crate::store::{bind_commits, results};

const COMMIT: &str = "SELECT * FROM procession_log_commit_with(
    $1::TEXT[]::UUID[], $2, $3, $4, $5, $6, $7::TEXT[]::UUID[],
    ARRAY(SELECT procession_log_routing(log, routing, partitions)
        FROM unnest($20, $8, $21) WITH ORDINALITY t (log, routing, partitions, n) ORDER BY n),
    $9, $10, $11, $12, $13, $14, $15)
    WHERE procession_log_expect($16, $17, $18, $19)";

pub(crate) struct Transactions {
    db: Db,
    /// Indexed by [`Emitted::log`].
    logs: Vec<Arc<Shared>>,
    claims: Arc<Claims>,
}

impl Transactions {
    pub(crate) const fn new(db: Db, logs: Vec<Arc<Shared>>, claims: Arc<Claims>) -> Self {
        Self { db, logs, claims }
    }

    fn statement(&self, batch: &[Commit<'_>], outputs: &[&[Emitted]]) -> Statement {
        let layouts: Vec<_> = self.logs.iter().map(|log| log.layout()).collect();
        let records = outputs.iter().copied().flatten();
        let place = |it: &Emitted| {
            let (info, readable) = &layouts[it.log];
            info.reroute(it.partition, &it.record, *readable).get() as i32
        };
        // Arrays in SQL start at 1.
        let commits = (1..).zip(outputs).flat_map(|(n, of)| std::iter::repeat_n(n, of.len()));
        let statement = bind_commits(Statement::new(COMMIT), batch)
            .bind(layouts.iter().map(|(info, _)| info.uuid.to_string()).collect::<Vec<_>>())
            .bind(layouts.iter().map(|(info, _)| info.routing.get() as i32).collect::<Vec<_>>())
            .bind(commits.collect::<Vec<i32>>())
            .bind(records.clone().map(|it| it.log as i32 + 1).collect::<Vec<_>>())
            .bind(records.clone().map(place).collect::<Vec<_>>());
        let statement = bind_records(statement, records.map(|it| &it.record));
        let statement = self.claims.expected_of_commit().bind(statement);
        statement
            .bind(self.logs.iter().map(|log| log.id).collect::<Vec<_>>())
            .bind(layouts.iter().map(|(info, _)| info.partitions.get() as i32).collect::<Vec<_>>())
    }

    /// Learns of a resize, and copies the staged records that the outputs must follow. Returns why to commit again.
    async fn catch_up(&self) -> Error {
        for log in &self.logs {
            if let Err(error) = log.refresh().await {
                return error;
            }
        }
        Error::new(ErrorKind::Unavailable, "commit progress and outputs")
            .with_hint("an output log was resized, or had staged records to copy first")
    }
}

#[async_trait]
impl TransactionalStore for Transactions {
    async fn commit_with(&self, batch: &[Commit<'_>], outputs: &[&[Emitted]]) -> Vec<Committed> {
        let mut has_caught_up = false;
        let failure = loop {
            let statement = self.statement(batch, outputs);
            match self.db.try_run("commit progress and outputs", statement).await {
                Ok(rows) if rows.is_empty() => {
                    let error = self.catch_up().await;
                    if std::mem::replace(&mut has_caught_up, true) {
                        break Committed::Aborted(error);
                    }
                }
                Ok(rows) => {
                    let is_written =
                        |log| outputs.iter().copied().flatten().any(|it| it.log == log);
                    let written = self.logs.iter().enumerate().filter(|(log, _)| is_written(*log));
                    written.for_each(|(_, log)| log.announce());
                    return results(batch, &rows);
                }
                // A claim waits for the lock on the progress, and its epoch fences a statement that arrives later.
                Err(Failed { error, is_uncertain: true, .. }) => break Committed::Unknown(error),
                Err(Failed { error, .. }) => break Committed::Aborted(error),
            }
        };
        vec![failure; batch.len()]
    }
}

/// The error for a log that a transaction of the subscription cannot write.
pub(crate) fn elsewhere(log: &dyn Log) -> Error {
    Error::new(ErrorKind::Config, format!("write to log {:?} exactly once", log.info().name)).with_hint(
        "it is not in the PostgreSQL database and schema of the source log; move it there, or omit `exactly_once`",
    )
}
