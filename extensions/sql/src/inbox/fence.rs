//! Records each claim's epoch in the database.

use std::sync::Arc;

use async_trait::async_trait;
use procession_core::{ClaimHistory, Epoch, Error, ErrorKind, Fence, Key};

use super::shared::Shared;
use super::tables;
use crate::database::{Database, Dialect};
use crate::errors::failed;

pub(super) struct InboxFence<DB: Database> {
    pub(super) shared: Arc<Shared<DB>>,
    pub(super) history: Option<Arc<dyn ClaimHistory>>,
}

#[async_trait]
impl<DB: Database> Fence for InboxFence<DB> {
    async fn raise(&self, key: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        let newest = self.raise_epoch(key, epoch).await?;
        if let Some(history) = &self.history
            && newest == epoch
            && DB::DIALECT == Dialect::Postgres
        {
            self.tie_to_server(&**history, key, epoch).await?;
        }
        Ok(newest)
    }
}

impl<DB: Database> InboxFence<DB> {
    /// Records on which server the claim was made, if the log is on the inbox's server.
    async fn tie_to_server(
        &self,
        history: &dyn ClaimHistory,
        key: &Key,
        epoch: Epoch,
    ) -> Result<(), Error> {
        let failed = |error| failed(format!("record the inbox's server for {key}"), error);
        // The log may use the same pool, so no connection is held while it is asked.
        let read = async { self.shared.writer().await?.1.run(|it| tables::host::<DB>(it)).await };
        let host = read.await.map_err(failed)?;
        let Some(claimed_us) = history.tie_to_server(key, host.started_us).await? else {
            return Ok(());
        };
        let required = claimed_us + host.table;
        self.shared.hosts.require(key, required);
        let (_access, mut session) = self.shared.writer().await.map_err(failed)?;
        session.run(|it| tables::store_host::<DB>(it, key, epoch, required)).await.map_err(failed)
    }

    async fn raise_epoch(&self, key: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        let operation = format!("raise the inbox's epoch for {key}");
        let raise = async {
            let (_access, mut session) = self.shared.writer().await?;
            // One statement outside a transaction, so that a process that is stopped here holds no lock.
            if session.run(|it| tables::raise::<DB>(it, key, epoch)).await? {
                return Ok(Some(epoch));
            }
            let stored = session.run(|it| tables::epoch::<DB>(it, key)).await?;
            let stored = stored.filter(|it| *it >= epoch);
            // An equal epoch may be another member's, if the offset store was lost or restored. Reporting a
            // higher one makes the consumer claim again, which is harmless after a repeated call.
            Ok(stored.map(|stored| stored.max(epoch.next().unwrap_or(epoch))))
        };
        raise.await.map_err(|error| failed(operation.clone(), error))?.ok_or_else(|| {
            Error::new(ErrorKind::Timeout, operation).with_hint(
                "a transaction of the previous owner is still open and cannot be terminated; \
                 stop that process, or use one database role for all members",
            )
        })
    }
}
