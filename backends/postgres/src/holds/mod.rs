//! Finds what holds back retention and vacuum.

#[cfg(feature = "metrics")]
mod gauges;
mod monitor;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use procession_core::Error;

pub(crate) use self::monitor::monitor;
use crate::db::{Statement, column};
use crate::log::Shared;

/// What keeps a log from freeing space, returned by [`PostgresLog::holds`](crate::PostgresLog::holds).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holds {
    /// The subscriptions that keep records beyond the log's retention limits, sorted by name.
    pub retention: Vec<RetentionHold>,
    /// The oldest snapshot that holds back vacuum, if it is 5 minutes old. One whose [`age`](VacuumHold::age) is unknown
    /// counts after 100,000 transactions.
    pub vacuum: Option<VacuumHold>,
}

/// A subscription that has not finished records which retention would otherwise remove.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetentionHold {
    /// The name of the subscription.
    pub subscription: Arc<str>,
    /// The size of the segments that it keeps, alone or with other subscriptions.
    pub bytes: u64,
    /// Whether it has running members. If not, it may be abandoned.
    pub has_members: bool,
}

/// An old snapshot, which keeps vacuum from removing dead rows. It is displayed with its remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VacuumHold {
    /// What has the snapshot: `"session"`, `"standby"` (its `hot_standby_feedback`), `"slot"` or `"prepared"`.
    pub kind: String,
    /// The process id of the session or of the standby's WAL sender, or the name of the replication slot or of the
    /// prepared transaction.
    pub name: String,
    /// The number of transaction ids that the server has assigned since.
    pub transactions: u64,
    /// The time since its transaction began or was prepared. Unknown for a standby and a slot, and for a session of
    /// another role unless the owner of the log tables has `pg_read_all_stats`.
    pub age: Option<Duration>,
}

impl fmt::Display for VacuumHold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, name, transactions, age } = self;
        let (holder, remedy) = match &**kind {
            "session" => (
                format!("the session with pid {name}"),
                format!("end its transaction, or run `SELECT pg_terminate_backend({name})`"),
            ),
            "standby" => (
                format!("the standby whose WAL sender has pid {name}"),
                "end the long query there, or turn off its `hot_standby_feedback`".to_owned(),
            ),
            "slot" => (
                format!("the replication slot {name:?}"),
                "end the long query on its standby, or drop the slot if it is unused".to_owned(),
            ),
            _ => (
                format!("the prepared transaction {name:?}"),
                "end it with `COMMIT PREPARED` or `ROLLBACK PREPARED`".to_owned(),
            ),
        };
        write!(f, "{holder} has held back vacuum for ")?;
        match age {
            Some(age) => write!(f, "{} min", age.as_secs() / 60)?,
            None => write!(f, "{transactions} transactions")?,
        }
        write!(f, ", so the log tables grow; {remedy}")
    }
}

pub(crate) async fn query(shared: &Shared) -> Result<Holds, Error> {
    let sql =
        "SELECT kind, name, bytes, has_members, transactions, age_ms FROM procession_log_holds($1)";
    let statement = Statement::new(sql).bind(shared.id);
    let mut holds = Holds::default();
    for row in &shared.db.run(shared.operation("inspect"), statement).await? {
        let (kind, name): (String, _) = (column(row, 0)?, String::from_utf8_lossy(column(row, 1)?));
        if kind == "subscription" {
            let (bytes, has_members) = (column::<i64>(row, 2)? as u64, column(row, 3)?);
            holds.retention.push(RetentionHold { subscription: name.into(), bytes, has_members });
        } else {
            let transactions = column::<i64>(row, 4)? as u64;
            let age = column::<Option<i64>>(row, 5)?.map(|it| Duration::from_millis(it as u64));
            holds.vacuum = Some(VacuumHold { kind, name: name.into(), transactions, age });
        }
    }
    Ok(holds)
}
