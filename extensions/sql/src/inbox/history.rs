//! Ties claims to one run of the server, if the log is on the inbox's server.
//!
//! A failover can lose the last records and the last turns. The member has read beyond both, so its next turn would
//! apply a record that no longer exists, or overtake one whose effects are lost. Turns are therefore refused until the
//! member has claimed the partition again, and continues from the stored progress.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use procession_core::{Key, Turn};

use super::tables;
use crate::database::{Database, Dialect};

/// The value of [`tables::host`] that each partition's turns require. It is also stored, for worker processes. The
/// consumer does not rely on that copy, because a failover can lose it too.
#[derive(Default)]
pub(super) struct Hosts(Mutex<HashMap<Key, i64>>);

impl Hosts {
    /// `None` if the turn may commit on any server.
    pub(super) async fn required<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        turn: &Turn,
        key: &Key,
    ) -> sqlx::Result<Option<i64>> {
        let known = self.lock().get(key).copied();
        if known.is_none() && DB::DIALECT == Dialect::Postgres && turn.fencing_token().is_some() {
            return tables::stored_host::<DB>(connection, key).await;
        }
        Ok(known)
    }

    pub(super) fn require(&self, key: &Key, host: i64) {
        self.lock().insert(key.clone(), host);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Key, i64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
