//! Records each claim's epoch in the database.

use async_trait::async_trait;
use procession_core::{Epoch, Error, ErrorKind, Fence, Key};

use super::shared::Shared;
use super::tables;
use crate::database::Database;
use crate::errors::failed;

#[async_trait]
impl<DB: Database> Fence for Shared<DB> {
    async fn raise(&self, key: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        let operation = format!("raise the inbox's epoch for {key}");
        let _access = self.write_access().await;
        // One statement outside a transaction, so that a process that is stopped here holds no lock.
        let raise =
            async { tables::raise::<DB>(&mut *self.pool.acquire().await?, key, epoch).await };
        raise.await.map_err(|error| failed(operation.clone(), error))?.ok_or_else(|| {
            Error::new(ErrorKind::Timeout, operation).with_hint(
                "a transaction of the previous owner is still open and cannot be terminated; \
                 stop that process, or use one database role for all members",
            )
        })
    }
}
