//! Lists the members that hold leases.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use procession_core::{Error, ErrorKind, Log, LogUuid, Partition, spawn_blocking};

use super::file_reader::FileReader;
use super::log::FileLog;
use crate::socket::client::ask;
use crate::socket::protocol::{Holder, Request, Response, pick};

/// How long the primary gets to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A consumer of a [shared](crate::OpenOptions::shared) log, returned by [`FileLog::members`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The name of its subscription.
    pub subscription: Arc<str>,
    /// The id of its process, as that process sees it.
    pub process: u32,
    /// Its partitions in this log, ascending, including those that it is handing over.
    pub partitions: Vec<Partition>,
    /// The length of its [lease](crate::SharedOptions::lease).
    pub lease: Duration,
    /// The time until it loses its partitions, unless it renews the lease.
    pub lease_left: Duration,
}

impl FileLog {
    /// Asks the primary for the members of a subscription that joined through a [shared](crate::OpenOptions::shared)
    /// handle, in any process. The list is empty while no process serves the socket.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    ///
    /// # Errors
    /// - [`Timeout`](ErrorKind::Timeout): the primary has not answered for 5 s; the error names its process
    /// - [`Denied`](ErrorKind::Denied): no permission to write the log
    pub async fn members(&self, subscription: &str) -> Result<Vec<Member>, Error> {
        list(self.path(), self.info().uuid, subscription).await
    }
}

impl FileReader {
    /// See [`FileLog::members`].
    ///
    /// # Errors
    /// Those of `FileLog::members`.
    pub async fn members(&self, subscription: &str) -> Result<Vec<Member>, Error> {
        list(self.path(), self.info().uuid, subscription).await
    }
}

async fn list(folder: &Path, log: LogUuid, subscription: &str) -> Result<Vec<Member>, Error> {
    let (folder, pick) = (folder.to_owned(), pick!(Response::Members { members } => members));
    let asked = spawn_blocking("list the members", move || {
        match ask(&folder, TIMEOUT, &Request::Members, pick) {
            Err(error) if error.kind() == ErrorKind::Unavailable => Ok(Vec::new()),
            result => result,
        }
    });
    let describe = |(holder, lease_left): (Holder, Duration)| {
        let Holder { process, lease, subscription, logs, partitions, .. } = holder;
        let here = partitions
            .iter()
            .filter(|id| logs.get(id.log.get() as usize).is_some_and(|it| it.0 == log));
        let partitions = here.map(|id| id.partition).collect();
        Member { subscription: subscription.into(), process, partitions, lease, lease_left }
    };
    let mut members: Vec<_> = asked.await?.into_iter().map(describe).collect();
    members.retain(|member| *member.subscription == *subscription);
    members.sort_by_key(|member| member.process);
    Ok(members)
}
