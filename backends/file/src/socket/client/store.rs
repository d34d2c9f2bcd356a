//! The part of the primary's progress store that seek and skip need.

use std::sync::Arc;

use async_trait::async_trait;
use procession_core::{
    Commit, Committed, Epoch, Error, ErrorKind, Key, Offset, OffsetStore, Progress,
};

use super::connection::Connection;
use crate::socket::protocol::{Request, Response};

/// The primary refuses claims and commits while the subscription has members.
#[derive(Debug)]
pub(crate) struct RemoteStore(pub(crate) Arc<Connection>);

#[async_trait]
impl OffsetStore for RemoteStore {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let pick = |response| match response {
            Response::Claimed { claim } => Some(claim),
            _ => None,
        };
        self.0.call(Request::Claim { key: key.clone(), floor, start }, pick).await
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        let commits = batch.iter().map(|it| (it.key.clone(), it.epoch, it.progress.clone()));
        let pick = |response| match response {
            Response::Committed { results } => Some(results),
            _ => None,
        };
        match self.0.call(Request::Commit { commits: commits.collect() }, pick).await {
            // An error means that nothing was written.
            Err(error) if matches!(error.kind(), ErrorKind::Unknown | ErrorKind::Timeout) => {
                Ok(vec![Committed::Unknown(error); batch.len()])
            }
            result => result,
        }
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        let pick = |response| match response {
            Response::Progress { progress } => Some(progress),
            _ => None,
        };
        self.0.call(Request::Progress { key: key.clone() }, pick).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        Err(Error::new(ErrorKind::Unsupported, "list progress through the socket"))
    }

    async fn forget(&self, _: &Key) -> Result<(), Error> {
        Err(Error::new(ErrorKind::Unsupported, "delete progress through the socket"))
    }
}
