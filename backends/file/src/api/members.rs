//! Lists the members of a subscription.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use procession_core::{Error, ErrorKind, Leaseholder, Log, LogUuid, Partition, spawn_blocking};

use super::file_reader::FileReader;
use super::log::FileLog;
use crate::socket::client::ask;
use crate::socket::names::MemberList;
use crate::socket::protocol::Request;

/// How long the primary gets to answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// A consumer of a [shared](crate::OpenOptions::shared) log, returned by [`FileLog::members`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The name of its subscription.
    pub subscription: Arc<str>,
    /// Its [name](procession_core::ConsumerBuilder::member_name); `process N` if its version has none.
    pub name: String,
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
        list(self.path(), self.info().uuid, subscription).await.map(only_leased)
    }
}

impl FileReader {
    /// See [`FileLog::members`].
    ///
    /// # Errors
    /// Those of `FileLog::members`.
    pub async fn members(&self, subscription: &str) -> Result<Vec<Member>, Error> {
        list(self.path(), self.info().uuid, subscription).await.map(only_leased)
    }

    /// Like [`members`](Self::members), with those that use the primary's handle directly. Their lease is zero. For the
    /// CLI.
    ///
    /// # Errors
    /// Those of `FileLog::members`.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn all_members(&self, subscription: &str) -> Result<Vec<Member>, Error> {
        list(self.path(), self.info().uuid, subscription).await
    }
}

fn only_leased(mut members: Vec<Member>) -> Vec<Member> {
    members.retain(|member| !member.lease.is_zero());
    members
}

async fn list(folder: &Path, log: LogUuid, subscription: &str) -> Result<Vec<Member>, Error> {
    let (folder, subscription) = (folder.to_owned(), Arc::<str>::from(subscription));
    spawn_blocking("list the members", move || {
        let all = match ask(&folder, TIMEOUT, &Request::Members, MemberList::pick) {
            Err(error) if error.kind() == ErrorKind::Unavailable => MemberList::default(),
            result => result?,
        };
        let describe = |(member, lease): (Leaseholder, Duration)| Member {
            subscription: Arc::clone(&subscription),
            name: member.name.to_string(),
            process: member.process,
            partitions: member.partitions.iter().filter(|it| it.0 == log).map(|it| it.1).collect(),
            lease,
            lease_left: member.lease,
        };
        Ok(all.describe(&folder, &subscription).into_iter().map(describe).collect())
    })
    .await
}
