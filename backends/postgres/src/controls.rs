//! The stored controls of a subscription, in one row.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use procession_core::{ControlStore, Error, Version};

use crate::db::{Statement, column};
use crate::log::Shared;

pub(crate) struct PostgresControls {
    log: Arc<Shared>,
    subscription: Arc<str>,
    known: Mutex<Revision>,
}

#[derive(Clone, Default)]
struct Revision {
    id: String,
    entries: BTreeMap<String, String>,
}

impl PostgresControls {
    pub(crate) fn new(log: Arc<Shared>, subscription: Arc<str>) -> Self {
        Self { log, subscription, known: Mutex::default() }
    }

    fn statement(&self, sql: &'static str) -> Statement {
        Statement::new(sql).bind(self.log.id).bind(self.subscription.as_bytes())
    }

    fn known(&self) -> MutexGuard<'_, Revision> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl ControlStore for PostgresControls {
    async fn load(&self) -> Result<BTreeMap<String, String>, Error> {
        let known = self.known().clone();
        let statement = self.statement("SELECT * FROM procession_log_read_controls($1, $2, $3)");
        let operation = self.log.operation("read the stored controls of");
        let rows = self.log.db.retry(operation, statement.bind(known.id.as_str())).await?;
        let Some(row) = rows.first() else { return Ok(BTreeMap::new()) };
        let Some(names) = column::<Option<Vec<String>>>(row, 1)? else { return Ok(known.entries) };
        let entries: BTreeMap<_, _> =
            names.into_iter().zip(column::<Vec<String>>(row, 2)?).collect();
        let revision = Revision { id: column(row, 0)?, entries: entries.clone() };
        *self.known() = revision;
        Ok(entries)
    }

    async fn put(&self, name: &str, value: Option<&str>) -> Result<(), Error> {
        let statement = self.statement("SELECT procession_log_put_control($1, $2, $3, $4)");
        let operation = self.log.operation("change the stored controls of");
        self.log.db.retry(operation, statement.bind(name).bind(value)).await.map(drop)
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.log.changed(seen).await
    }
}
