//! Stores the lease of one member through the functions of `0002_members.sql`.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use procession_core::{
    Coordinator, Error, ErrorKind, Leaseholder, LogUuid, Partition, Renewal, Subscription,
};
use sqlx::postgres::PgRow;

use super::heartbeat::Heartbeat;
use crate::db::{Db, Statement, column};

const RENEW: &str = "SELECT id, name, process, is_leaving, left_ms, logs::TEXT[], counts, held_logs::TEXT[], held_partitions
    FROM procession_log_renew($1, $2, $3, $4, $5, $6, $7, $8, $9::TEXT[]::UUID[], $10, $11::TEXT[]::UUID[], $12, $13)";
const LIST: &str = "SELECT id, name, process, is_leaving, left_ms, logs::TEXT[], counts, held_logs::TEXT[], held_partitions
    FROM procession_log_leaseholders($1) WHERE logs && $2::TEXT[]::UUID[] ORDER BY name, id";

pub(super) struct DbCoordinator {
    /// The application's pool.
    db: Db,
    heartbeat: Arc<Heartbeat>,
    lease: Duration,
    author: i64,
    logs: Vec<LogUuid>,
    sequence: AtomicI64,
    /// Keeps the member in the list of its handle until it leaves.
    joined: Mutex<Option<Arc<str>>>,
}

impl DbCoordinator {
    pub(super) fn start(
        db: &Db,
        author: i64,
        joined: Arc<str>,
        subscription: &Subscription,
        lease: Duration,
    ) -> Result<Self, Error> {
        let heartbeat = Heartbeat::of(db).map_err(|cause| {
            let error =
                Error::new(ErrorKind::Unavailable, format!("join subscription \"{joined}\""));
            error.with_hint("cannot start a thread").caused_by(cause)
        })?;
        let logs = subscription.logs.iter().map(|log| log.info().uuid).collect();
        let (sequence, joined) = (AtomicI64::new(1), Mutex::new(Some(joined)));
        Ok(Self { db: db.clone(), heartbeat, lease, author, logs, sequence, joined })
    }
}

#[async_trait]
impl Coordinator for DbCoordinator {
    async fn renew(
        &self,
        subscription: &str,
        member: &Leaseholder,
        wanted: &[(LogUuid, Partition)],
    ) -> Result<Renewal, Error> {
        let operation = format!("renew the lease of subscription \"{subscription}\"");
        if self.is_closed() {
            return Err(Error::new(ErrorKind::Closed, operation).with_hint("the pool is closed"));
        }
        let listed = [member.partitions.as_slice(), wanted].concat();
        let statement = Statement::new(RENEW)
            .bind(subscription.as_bytes())
            .bind(member.id.cast_signed())
            .bind(self.author)
            .bind(self.sequence.fetch_add(1, Ordering::Relaxed))
            .bind(i64::try_from(member.lease.as_millis()).unwrap_or(i64::MAX))
            .bind(member.name.as_bytes())
            .bind(i64::from(member.process))
            .bind(member.is_leaving)
            .bind(each(&member.logs, |(log, _)| text(*log)))
            .bind(each(&member.logs, |(_, count)| count.get().cast_signed()))
            .bind(each(&listed, |(log, _)| text(*log)))
            .bind(each(&listed, |(_, partition)| partition.get().cast_signed()))
            .bind((0..listed.len()).map(|at| at >= member.partitions.len()).collect::<Vec<_>>());
        let rows = self.heartbeat.run(operation, statement, self.lease).await?;
        rows.iter().map(leaseholder).collect::<Result<_, _>>().map(Renewal::Members)
    }

    async fn leave(&self, subscription: &str, member: u64) -> Result<(), Error> {
        self.joined.lock().unwrap_or_else(PoisonError::into_inner).take();
        let statement = Statement::new("SELECT procession_log_leave($1, $2)")
            .bind(subscription.as_bytes())
            .bind(member.cast_signed());
        self.heartbeat
            .run(format!("leave subscription \"{subscription}\""), statement, self.lease)
            .await
            .map(drop)
    }

    /// Uses the application's pool, so that it delays no renewal.
    async fn members(&self, subscription: &str) -> Result<Vec<Leaseholder>, Error> {
        leaseholders(&self.db, subscription, &self.logs).await
    }

    fn is_closed(&self) -> bool {
        self.db.is_closed()
    }
}

/// The members that read one of `logs`. Subscriptions of other logs may have the same name.
pub(super) async fn leaseholders(
    db: &Db,
    subscription: &str,
    logs: &[LogUuid],
) -> Result<Vec<Leaseholder>, Error> {
    let statement =
        Statement::new(LIST).bind(subscription.as_bytes()).bind(each(logs, |it| text(*it)));
    let rows =
        db.run(format!("list the members of subscription \"{subscription}\""), statement).await?;
    rows.iter().map(leaseholder).collect()
}

fn leaseholder(row: &PgRow) -> Result<Leaseholder, Error> {
    let by_log = |index| -> Result<Vec<(LogUuid, u32)>, Error> {
        let (logs, numbers): (Vec<String>, Vec<i32>) =
            (column(row, index)?, column(row, index + 1)?);
        logs.iter().zip(numbers).map(|(log, it)| Ok((uuid(log)?, it.cast_unsigned()))).collect()
    };
    let mut member = Leaseholder::default();
    member.id = column::<i64>(row, 0)?.cast_unsigned();
    member.name = String::from_utf8_lossy(column::<&[u8]>(row, 1)?).into();
    member.process = column::<i64>(row, 2)?.try_into().unwrap_or_default();
    member.is_leaving = column(row, 3)?;
    member.lease = Duration::from_millis(column::<i64>(row, 4)?.try_into().unwrap_or_default());
    member.logs =
        each(&by_log(5)?, |(log, it)| (*log, NonZeroU32::new(*it).unwrap_or(NonZeroU32::MIN)));
    member.partitions = each(&by_log(7)?, |(log, it)| (*log, Partition::new(*it)));
    Ok(member)
}

fn each<T, U>(items: &[T], map: impl Fn(&T) -> U) -> Vec<U> {
    items.iter().map(map).collect()
}

fn text(log: LogUuid) -> String {
    format!("{:032x}", log.as_u128())
}

fn uuid(text: &str) -> Result<LogUuid, Error> {
    let number = u128::from_str_radix(&text.replace('-', ""), 16);
    let corrupt = |cause| Error::new(ErrorKind::Corrupt, "decode the id of a log").caused_by(cause);
    number.map(LogUuid::from_u128).map_err(corrupt)
}
