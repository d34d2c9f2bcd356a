//! The membership of a shared handle: the primary assigns the partitions, and this process reads them.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::StreamExt;
use futures::channel::mpsc;
use futures::executor::block_on;
use futures::future::{Either, select};
use procession_core::{
    BoxFuture, Budget, Claim, Drain, Error, ErrorKind, Event, Inlet, LocalMembership, LogUuid,
    MemberStatus, Membership, Offset, PartitionId, Seat, Subscription, spawn_blocking,
};

use super::connection::Connection;
use super::lease::MemberLease;
use super::member::{Fetcher, Member};
use crate::socket::names::{MemberList, NameFile};
use crate::socket::protocol::{MemberId, Request};
use crate::sync::IgnorePoison;
use crate::worker::join_others;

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
        let lease = MemberLease::new(Arc::clone(&subscription.name));
        let records =
            Arc::new(RecordsOnly { inlet: Arc::clone(&inlet), lease: Arc::clone(&lease) });
        let fetcher = Fetcher::new(LocalMembership::new().join(subscription, records).await?);
        let (id, connection) = (self.connection.add_member(&lease), self.connection.clone());
        let name = NameFile::create(connection.folder(), id, &subscription.member);
        let (task, jobs) = mpsc::unbounded();
        let member = Member {
            id,
            connection: connection.clone(),
            lease: Arc::clone(&lease),
            length: self.lease,
            logs: subscription.logs.clone(),
            inlet,
            fetcher: Arc::clone(&fetcher),
            task,
        };
        let operation = format!("renew the lease of subscription \"{}\"", subscription.name);
        let broken = Error::new(ErrorKind::Unavailable, operation);
        let panicked =
            broken.clone().with_hint("its thread panicked; see the message on standard error");
        let thread = thread::Builder::new().name("procession-member".to_owned()).spawn(move || {
            let result = catch_unwind(AssertUnwindSafe(|| block_on(member.run())));
            if let Err(error) = result.unwrap_or(Err(panicked)) {
                member.inlet.event(Event::Failed(error));
            }
        });
        let threads =
            vec![thread.map_err(|e| broken.with_hint("cannot start a thread").caused_by(e))?];
        Ok(Box::new(SharedSeat {
            id,
            connection,
            lease,
            fetcher,
            jobs: Mutex::new(Some(jobs)),
            threads,
            logs: subscription.logs.iter().map(|log| log.info().uuid).collect(),
            _name: name,
        }))
    }
}

/// The consumer drops it when its last turn has ended, and only then does the member leave.
struct SharedSeat {
    id: MemberId,
    connection: Connection,
    lease: Arc<MemberLease>,
    fetcher: Arc<Fetcher>,
    jobs: Mutex<Option<mpsc::UnboundedReceiver<BoxFuture<'static, ()>>>>,
    threads: Vec<JoinHandle<()>>,
    logs: Arc<[LogUuid]>,
    _name: NameFile,
}

#[async_trait]
impl Seat for SharedSeat {
    fn start(&self, claim: Claim, from: Offset) {
        self.fetcher.start(claim, from);
    }

    fn credit(&self, claim: Claim, window: Budget) {
        self.fetcher.seat.credit(claim, window);
    }

    fn live(&self) -> bool {
        self.lease.is_valid() && !self.connection.is_closed()
    }

    fn members(&self) -> BoxFuture<'static, Vec<MemberStatus>> {
        let (connection, name) = (self.connection.clone(), Arc::clone(&self.lease.subscription));
        let logs = Arc::clone(&self.logs);
        Box::pin(async move {
            // The member's thread reports a primary that does not answer.
            let all = connection.call(Request::Members, MemberList::pick).await.unwrap_or_default();
            let describe = move || Ok(all.describe(connection.folder(), &name, &logs));
            let members = spawn_blocking("list the members", describe).await.unwrap_or_default();
            members.into_iter().map(|(member, _)| member).collect()
        })
    }

    async fn drive(&self) -> Error {
        let _resign = ResignOnDrop(&self.lease);
        let jobs = futures::stream::iter(self.jobs.lock().ignore_poison().take()).flatten();
        match select(self.fetcher.seat.drive(), jobs.for_each_concurrent(None, |job| job)).await {
            Either::Left((error, _)) => error,
            Either::Right(((), fetching)) => fetching.await,
        }
    }

    async fn leave(&self, _: Instant) -> Result<(), Error> {
        Ok(())
    }
}

impl Drop for SharedSeat {
    fn drop(&mut self) {
        self.lease.leave();
        // No renewal may follow, and the thread must not keep the logs open.
        join_others(std::mem::take(&mut self.threads));
        self.connection.submit(Request::Leave { member: self.id }, |_| Some(()), drop);
    }
}

struct ResignOnDrop<'a>(&'a MemberLease);

impl Drop for ResignOnDrop<'_> {
    fn drop(&mut self) {
        self.0.resign();
    }
}

/// The inlet of the private membership, which assigns every partition to its only member.
struct RecordsOnly {
    inlet: Arc<dyn Inlet>,
    lease: Arc<MemberLease>,
}

impl Inlet for RecordsOnly {
    fn event(&self, event: Event) {
        match event {
            // A log has gained partitions, which the primary learns from the renewal.
            Event::Assigned(_) => self.lease.request_renewal(),
            event => self.inlet.event(event),
        }
    }

    fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.inlet.poll_ready(cx)
    }

    fn revoking(&self, partitions: &[PartitionId], within: Duration) -> Drain {
        self.inlet.revoking(partitions, within)
    }

    fn settle(&self, partitions: &[PartitionId]) -> BoxFuture<'static, Result<(), Error>> {
        self.inlet.settle(partitions)
    }

    fn is_over(&self) -> bool {
        self.inlet.is_over()
    }
}
