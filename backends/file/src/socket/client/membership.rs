//! The membership of a shared handle: a [`LeaseMembership`] whose coordinator is the primary.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use futures::channel::mpsc;
use procession_core::{
    Coordinator, Error, Inlet, LeaseMembership, Leaseholder, LogId, LogUuid, Membership, Partition,
    PartitionId, Renewal, Seat, Subscription, spawn_blocking,
};

use super::connection::Connection;
use crate::socket::names::{MemberList, NameFile};
use crate::socket::protocol::{Holder, MemberId, Request, Response, pick};
use crate::sync::IgnorePoison;

pub(crate) struct SharedMembership {
    pub(crate) connection: Connection,
    pub(crate) lease: Duration,
}

#[async_trait]
impl Membership for SharedMembership {
    async fn join(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error> {
        let connection = self.connection.clone();
        let (id, changes) = connection.add_member(&subscription.name);
        let name = NameFile::create(connection.folder(), id, &subscription.member);
        let (changes, name) = (Mutex::new(changes), Mutex::new(Some(name)));
        let coordinator = PrimaryCoordinator { id, connection, changes, name };
        LeaseMembership::new(coordinator).lease(self.lease).join(subscription, inlet).await
    }
}

/// Sends the requests of one member.
struct PrimaryCoordinator {
    /// Replaces the random id, because the primary finds the handle's lock file by it.
    id: MemberId,
    connection: Connection,
    changes: Mutex<mpsc::Receiver<()>>,
    /// `None` once the member has left.
    name: Mutex<Option<NameFile>>,
}

#[async_trait]
impl Coordinator for PrimaryCoordinator {
    async fn renew(
        &self,
        subscription: &str,
        member: &Leaseholder,
        _: &[(LogUuid, Partition)],
    ) -> Result<Renewal, Error> {
        let numbered = |(uuid, partition): &(LogUuid, Partition)| {
            let log = member.logs.iter().position(|(log, _)| log == uuid)?;
            Some(PartitionId::new(LogId::new(log as u32), *partition))
        };
        let holder = Holder {
            id: self.id,
            process: member.process,
            lease: member.lease,
            subscription: subscription.to_owned(),
            logs: member.logs.clone(),
            partitions: member.partitions.iter().filter_map(numbered).collect(),
        };
        let request = Request::Renew { holder, has_resigned: member.is_leaving };
        let pick = pick!(Response::Granted { partitions, is_idle } => (partitions, is_idle));
        let (granted, is_idle) = self.connection.call(request, pick).await?;
        let by_uuid =
            |id: &PartitionId| Some((member.logs.get(id.log.get() as usize)?.0, id.partition));
        Ok(Renewal::Assigned { partitions: granted.iter().filter_map(by_uuid).collect(), is_idle })
    }

    /// Does not wait, so that a stopped primary delays no shutdown. The request is repeated on the next primary.
    async fn leave(&self, _: &str, _: u64) -> Result<(), Error> {
        self.changes.lock().ignore_poison().close();
        self.connection.submit(Request::Leave { member: self.id }, |_| Some(()), drop);
        self.name.lock().ignore_poison().take();
        Ok(())
    }

    async fn members(&self, subscription: &str) -> Result<Vec<Leaseholder>, Error> {
        let all = self.connection.call(Request::Members, MemberList::pick).await?;
        let (folder, subscription) = (self.connection.folder().to_owned(), subscription.to_owned());
        let describe = move || Ok(all.describe(&folder, &subscription));
        let members = spawn_blocking("list the members", describe).await?;
        Ok(members.into_iter().map(|(member, _)| member).collect())
    }

    async fn changed(&self) {
        poll_fn(|cx| self.changes.lock().ignore_poison().poll_next_unpin(cx)).await;
    }

    fn is_closed(&self) -> bool {
        self.connection.is_closed()
    }
}
