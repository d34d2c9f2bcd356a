//! Stores the lease of one member.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use procession_core::{
    Coordinator, Error, ErrorKind, Leaseholder, LogUuid, Partition, Renewal, Subscription,
};
use tokio::sync::Notify;

use super::heartbeat::{Heartbeat, Leave, Renew};
use super::rows::{each, leaseholder, text};
use super::statements;
use crate::db::{Db, Statement};
use crate::history::Claims;

const LIST: &str = "SELECT id, name, process, is_leaving, left_ms, logs::TEXT[], counts, held_logs::TEXT[], held_partitions
    FROM procession_log_leaseholders($1) WHERE logs && $2::TEXT[]::UUID[] ORDER BY name, id";

pub(super) struct DbCoordinator {
    /// The application's pool.
    db: Db,
    heartbeat: Arc<Heartbeat>,
    /// The heartbeat asks for a renewal.
    due: Arc<Notify>,
    claims: Arc<Claims>,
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
        claims: Arc<Claims>,
    ) -> Result<Self, Error> {
        let heartbeat = Heartbeat::of(db).map_err(|cause| {
            let error =
                Error::new(ErrorKind::Unavailable, format!("join subscription \"{joined}\""));
            error.with_hint("cannot start a thread").caused_by(cause)
        })?;
        let logs = subscription.logs.iter().map(|log| log.info().uuid).collect();
        let (sequence, joined) = (AtomicI64::new(1), Mutex::new(Some(joined)));
        let (db, due) = (db.clone(), Arc::default());
        Ok(Self { db, heartbeat, due, claims, lease, author, logs, sequence, joined })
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
        let renewal = statements::Renewal {
            subscription: subscription.to_owned(),
            member: member.clone(),
            wanted: wanted.to_vec(),
            author: self.author,
            sequence: self.sequence.fetch_add(1, Ordering::Relaxed),
        };
        let request = Renew { operation: operation.clone(), renewal, due: Arc::clone(&self.due) };
        let answer = self.heartbeat.renew(request).await?;
        if answer.history.is_some_and(|now| self.claims.have_ended(&member.partitions, &now)) {
            return Err(Error::new(ErrorKind::Fenced, operation).with_hint(
                "the database has restarted or failed over, and may have lost its last writes",
            ));
        }
        Ok(Renewal::Members(answer.members))
    }

    async fn leave(&self, subscription: &str, member: u64) -> Result<(), Error> {
        self.joined.lock().unwrap_or_else(PoisonError::into_inner).take();
        let operation = format!("leave subscription \"{subscription}\"");
        let subscription = subscription.to_owned();
        self.heartbeat.leave(Leave { operation, subscription, member, lease: self.lease }).await
    }

    /// Uses the application's pool, so that it delays no renewal.
    async fn members(&self, subscription: &str) -> Result<Vec<Leaseholder>, Error> {
        leaseholders(&self.db, subscription, &self.logs).await
    }

    async fn changed(&self) {
        self.due.notified().await;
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
