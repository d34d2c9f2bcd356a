//! The offset store.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use procession_core::{
    Commit, Committed, Epoch, Error, ErrorKind, Key, Offset, OffsetStore, Partition, Progress,
};
use sqlx::postgres::PgRow;

use crate::db::{Db, Statement, column, one, signed, uuid_at};
use crate::history::{Claims, History};
use crate::members::Members;

/// The progress of subscriptions, in the database of a [`PostgresLog`](crate::PostgresLog). Progress has no size limit.
///
/// After a promotion or a restore, it refuses the commits of all earlier claims.
#[derive(Clone)]
pub struct PostgresStore {
    db: Db,
    members: Members,
    /// It serves an operator, who must not change the progress of a running subscription.
    is_offline: bool,
    /// Set if it serves one consumer.
    claims: Option<Arc<Claims>>,
}

impl PostgresStore {
    pub(crate) const fn new(db: Db, members: Members) -> Self {
        Self { db, members, is_offline: false, claims: None }
    }

    pub(crate) fn with_claims(self, claims: &Arc<Claims>) -> Self {
        Self { claims: Some(Arc::clone(claims)), ..self }
    }

    pub(crate) fn offline(self) -> Self {
        Self { is_offline: true, ..self }
    }

    async fn check_offline(&self, key: &Key) -> Result<(), Error> {
        if !self.is_offline || self.members.list(key.log, &key.subscription).await?.is_empty() {
            return Ok(());
        }
        let operation = format!("change the progress of subscription {:?}", key.subscription);
        Err(Error::new(ErrorKind::Locked, operation).with_hint(
            "the subscription has active members, which would overwrite the change; stop them first",
        ))
    }
}

#[async_trait]
impl OffsetStore for PostgresStore {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        self.check_offline(key).await?;
        let floor =
            self.claims.as_ref().and_then(|it| it.floor(key)).map_or(floor, |it| it.max(floor));
        let statement = keyed(CLAIM, key)
            .bind(signed(floor.get()))
            .bind(start.map(|it| signed(it.get())))
            .bind(start.map(|it| Progress::at(it).to_bytes()))
            .bind(self.members.author(&key.subscription).filter(|_| !self.is_offline));
        let rows = self.db.run(format!("claim {key}"), statement).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let epoch = epoch(column(row, 0)?);
        if let Some(claims) = &self.claims {
            claims.add(key, epoch, History::at(row, 2)?);
        }
        Ok(Some((epoch, Progress::from_bytes(column(row, 1)?)?)))
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        let sql = "SELECT * FROM procession_log_commit($1::TEXT[]::UUID[], $2, $3, $4, $5, $6)
            WHERE procession_log_expect($7, $8, $9, $10)";
        let expected = self.claims.as_ref().map(|it| it.expected_of_commit()).unwrap_or_default();
        let statement = expected.bind(bind_commits(Statement::new(sql), batch));
        Ok(match self.db.run("commit progress".to_owned(), statement).await {
            Ok(rows) => results(batch, &rows),
            Err(error) => vec![Committed::Unknown(error); batch.len()],
        })
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        let statement = keyed("SELECT procession_log_progress_of($1::TEXT::UUID, $2, $3)", key);
        let rows = self.db.retry(format!("read the progress of {key}"), statement).await?;
        column::<Option<&[u8]>>(one(&rows)?, 0)?.map(Progress::from_bytes).transpose()
    }

    async fn read_many(&self, keys: &[Key]) -> Result<Vec<Option<Progress>>, Error> {
        let sql = "SELECT procession_log_progress_of(log::UUID, subscription, partition)
            FROM unnest($1::TEXT[], $2::BYTEA[], $3::INTEGER[]) WITH ORDINALITY AS keys(log, subscription, partition, number)
            ORDER BY number";
        let statement = Statement::new(sql)
            .bind(Vec::from_iter(keys.iter().map(|key| key.log.to_string())))
            .bind(Vec::from_iter(keys.iter().map(|key| key.subscription.as_bytes().to_vec())))
            .bind(Vec::from_iter(keys.iter().map(|key| key.partition.get() as i32)));
        let rows = self.db.retry("read progress".to_owned(), statement).await?;
        let progress =
            |row: &PgRow| column::<Option<&[u8]>>(row, 0)?.map(Progress::from_bytes).transpose();
        rows.iter().map(progress).collect()
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        let sql = "SELECT log::TEXT, subscription, partition FROM procession_log_list()";
        let rows = self.db.retry("list subscriptions".to_owned(), Statement::new(sql)).await?;
        let key = |row: &PgRow| {
            Ok(Key {
                log: uuid_at(row, 0)?,
                subscription: String::from_utf8_lossy(column(row, 1)?).into(),
                partition: Partition::new(column::<i32>(row, 2)? as u32),
            })
        };
        rows.iter().map(key).collect()
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.check_offline(key).await?;
        let statement = keyed("SELECT procession_log_forget($1::TEXT::UUID, $2, $3)", key);
        self.db.retry(format!("forget the progress of {key}"), statement).await.map(drop)
    }
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresStore").finish_non_exhaustive()
    }
}

const CLAIM: &str = "SELECT epoch, progress, origin, started_us
    FROM procession_log_claim_as($7, $1::TEXT::UUID, $2, $3, $4, $5, $6), procession_log_here()";

fn keyed(sql: &'static str, key: &Key) -> Statement {
    let statement = Statement::new(sql).bind(key.log.to_string());
    statement.bind(key.subscription.as_bytes()).bind(key.partition.get() as i32)
}

fn epoch(stored: i64) -> Epoch {
    Epoch::new(stored as u64).unwrap_or(Epoch::LAST)
}

/// Binds the arguments of `procession_log_commit`.
pub(crate) fn bind_commits(statement: Statement, batch: &[Commit<'_>]) -> Statement {
    fn each<T>(batch: &[Commit<'_>], value: impl Fn(&Commit<'_>) -> T) -> Vec<T> {
        batch.iter().map(value).collect()
    }
    statement
        .bind(each(batch, |it| it.key.log.to_string()))
        .bind(each(batch, |it| it.key.subscription.as_bytes().to_vec()))
        .bind(each(batch, |it| it.key.partition.get() as i32))
        .bind(each(batch, |it| signed(it.epoch.get())))
        .bind(each(batch, |it| signed(retained_from(it.progress).get())))
        .bind(each(batch, |it| it.progress.to_bytes()))
}

/// The column `next`, which only retention reads.
fn retained_from(progress: &Progress) -> Offset {
    progress.checked_records().map_or(progress.next, |it| it.start.min(progress.next))
}

/// Decodes its answer.
pub(crate) fn results(batch: &[Commit<'_>], rows: &[PgRow]) -> Vec<Committed> {
    let results = batch.iter().zip(rows).map(|(commit, row)| committed(commit, row));
    results.map(|it| it.unwrap_or_else(Committed::Unknown)).collect()
}

fn committed(commit: &Commit<'_>, row: &PgRow) -> Result<Committed, Error> {
    match (column(row, 0)?, column::<Option<i64>>(row, 1)?.map(epoch)) {
        (true, _) => Ok(Committed::Done),
        (false, Some(newest)) if newest > commit.epoch => Ok(Committed::Fenced(newest)),
        _ => {
            let hint = format!(
                "epoch {} was never claimed, or was forgotten; if a restore or a failover has undone a resize or the \
                 claim, restart the consumer",
                commit.epoch
            );
            Err(Error::new(ErrorKind::NotFound, format!("commit {}", commit.key)).with_hint(hint))
        }
    }
}
