//! Drives one member: takes over the partitions assigned to it, and fetches their records.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::future::{Either, select, select_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::member::MemberHandle;
use super::registry::{Registry, Table};
use super::table::MemberId;
use crate::Error;
use crate::membership::assignor::LogPartition;
use crate::membership::fetch::fetch;
use crate::membership::{Inlet, MemberStatus, Seat, Subscription};
use crate::runtime::BoxFuture;
use crate::signal::Seen;
use crate::types::{Budget, Claim, LogId, Offset, PartitionId};

pub(super) struct LocalSeat {
    registry: Arc<Registry>,
    subscription: Subscription,
    id: MemberId,
    member: Arc<MemberHandle>,
}

impl LocalSeat {
    pub(super) fn new(
        registry: Arc<Registry>,
        subscription: Subscription,
        inlet: Arc<dyn Inlet>,
        is_remote: bool,
    ) -> Self {
        let logs = subscription.logs.iter();
        let logs: Vec<_> =
            logs.map(|log| (log.info().uuid, log.readable_partitions().get())).collect();
        let uuids = logs.iter().map(|(uuid, _)| *uuid).collect();
        let name = Arc::clone(&subscription.member);
        let member = Arc::new(MemberHandle::new(name, is_remote, inlet, uuids));
        let (id, has_partitions) =
            registry.with(&subscription.name, |table| table.join(logs, Arc::downgrade(&member)));
        if !has_partitions {
            // An empty assignment makes the consumer report `Warning::NothingAssigned`.
            member.assign(&[]);
        }
        registry.notify();
        Self { registry, subscription, id, member }
    }

    pub(super) fn adopt(&self, owned: &[PartitionId]) {
        let log = |id: &PartitionId| self.subscription.logs.get(id.log.get() as usize);
        let owned: Vec<_> =
            owned.iter().filter_map(|id| Some((log(id)?.info().uuid, id.partition))).collect();
        self.table(|table| table.adopt(self.id, &owned));
        self.registry.notify();
    }

    fn table<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        self.registry.with(&self.subscription.name, change)
    }

    fn assign(&self, partitions: &[LogPartition]) {
        if partitions.is_empty() {
            return;
        }
        self.member.assign(partitions);
        // Other members may revoke the partitions only after the consumer has seen the assignment.
        if self.table(|table| table.confirm(self.id, partitions)) {
            self.registry.notify();
        }
    }

    /// Acquires the partitions that the table assigns to this member. Never returns.
    async fn rebalance(&self) {
        let mut seen = Seen::default();
        let mut moves = FuturesUnordered::new();
        loop {
            let work = self.table(|table| table.start_work(self.id));
            self.assign(&work.assigned);
            for (from, partitions) in work.moves {
                // One future per partition, so that none waits for the turns of another.
                for partition in partitions {
                    moves.push(self.take_from(from, partition).map(move |()| partition));
                }
            }
            let changed = pin!(self.registry.changed(&mut seen));
            if moves.is_empty() {
                changed.await;
            } else {
                let Either::Left((Some(first), _)) = select(moves.next(), changed).await else {
                    continue;
                };
                // Partitions that are released together are claimed together.
                let mut released = vec![first];
                while let Some(Some(partition)) = moves.next().now_or_never() {
                    released.push(partition);
                }
                let acquired = self.table(|table| table.finish_moves(self.id, &released));
                self.assign(&acquired);
                self.registry.notify();
            }
        }
    }

    /// Resolves when the owner has released the partition, or has left and all its turns have ended.
    async fn take_from(&self, from: MemberId, partition: LogPartition) {
        let owner = self.table(|table| table.handle(from).cloned());
        let Some(owner) = owner.as_ref().and_then(Weak::upgrade) else { return };
        let left = pin!(async {
            let mut seen = Seen::default();
            while self.table(|table| table.contains(from)) {
                self.registry.changed(&mut seen).await;
            }
        });
        select(pin!(owner.revoke(&[partition])), left).await;
    }
}

#[async_trait]
impl Seat for LocalSeat {
    fn start(&self, claim: Claim, from: Offset) {
        self.member.fetcher.start(claim, from);
    }

    fn credit(&self, claim: Claim, window: Budget) {
        self.member.fetcher.credit(claim, window);
    }

    fn live(&self) -> bool {
        true
    }

    fn members(&self) -> BoxFuture<'static, Vec<MemberStatus>> {
        let describe = |(member, held): &(Arc<MemberHandle>, Vec<LogPartition>)| {
            let process = if member.is_remote { 0 } else { std::process::id() };
            MemberStatus::new(process, self.member.fetcher.partition_ids(held), Duration::ZERO)
                .named(&member.name)
        };
        let holders = self.registry.holders(&self.subscription.name);
        Box::pin(std::future::ready(holders.iter().map(describe).collect()))
    }

    async fn drive(&self) -> Error {
        let _resign = ResignOnDrop(self);
        let Subscription { logs, out_of_range, .. } = &self.subscription;
        let fetches = logs.iter().enumerate().map(|(id, log)| {
            let uuid = log.info().uuid;
            let grown = move |partitions| {
                if self.table(|table| table.grow(uuid, partitions)) {
                    self.registry.notify();
                }
            };
            Box::pin(fetch(
                &self.member.fetcher,
                LogId::new(id as u32),
                &**log,
                *out_of_range,
                grown,
            ))
        });
        match select(select_all(fetches), pin!(self.rebalance())).await {
            Either::Left(((error, ..), _)) => error,
            Either::Right(_) => unreachable!("`rebalance` never returns"),
        }
    }

    async fn leave(&self, _deadline: Instant) -> Result<(), Error> {
        // The member leaves when the seat is dropped. Turns that cannot be cancelled keep it alive.
        Ok(())
    }
}

impl Drop for LocalSeat {
    fn drop(&mut self) {
        self.table(|table| table.leave(self.id));
        self.registry.notify();
    }
}

/// Reassigns the partitions of a member that is no longer driven. The member stays in the table until
/// its last turn has ended.
struct ResignOnDrop<'a>(&'a LocalSeat);

impl Drop for ResignOnDrop<'_> {
    fn drop(&mut self) {
        self.0.table(|table| table.resign(self.0.id));
        self.0.registry.notify();
    }
}
