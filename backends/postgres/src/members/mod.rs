//! The members of subscriptions. Only those of this handle are known.

use std::sync::Arc;
use std::time::Duration;

use procession_core::{Error, Leaseholder, LocalMembership, LogUuid, Membership};

use crate::db::Db;

#[derive(Clone)]
pub(crate) struct Members(LocalMembership);

impl Members {
    pub(crate) fn new(_: Db) -> Self {
        Self(LocalMembership::new())
    }

    pub(crate) fn membership(&self, _: Duration) -> Arc<dyn Membership> {
        Arc::new(self.0.clone())
    }

    pub(crate) const fn author(&self, _: &str) -> Option<i64> {
        None
    }

    pub(crate) async fn list(&self, _: LogUuid, name: &str) -> Result<Vec<Leaseholder>, Error> {
        Ok(vec![Leaseholder::default(); self.0.members(name)])
    }
}
