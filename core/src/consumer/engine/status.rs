//! The calls of a handle that describe the consumer.

use super::Engine;
use crate::consumer::report::{Health, Status};
use crate::consumer::state::{Now, TOP_GROUPS};
use crate::membership::MemberStatus;
use crate::runtime::BoxFuture;
use crate::sync::lock;
use crate::types::{GroupKey, LogId, Partition, PartitionId};

impl Engine {
    /// The status without the members and the ends of the partitions.
    pub(crate) fn status(&self) -> Status {
        let now = self.now();
        let hottest = lock(&self.rates).top(TOP_GROUPS, now.0);
        let status = self.locked(|state| state.status(hottest, now));
        Status { health: self.excuse_busy_stream(status.health, now.0), ..status }
    }

    pub(crate) fn health(&self) -> Health {
        let now = self.runtime.now();
        self.excuse_busy_stream(self.locked(|state| state.health(now)), now)
    }

    /// Asks for the members outside the lock. `None` without a seat.
    pub(crate) fn members(&self) -> Option<BoxFuture<'static, Vec<MemberStatus>>> {
        let (_, seat) = self.locked(|state| state.load());
        seat.map(|seat| seat.members())
    }

    pub(crate) fn now(&self) -> Now {
        (self.runtime.now(), self.runtime.wall().into())
    }

    /// The partition that each log's router chooses for the key.
    pub(crate) fn routed(&self, key: &GroupKey) -> Vec<PartitionId> {
        let route = |(id, log): (LogId, std::sync::Arc<dyn crate::Log>)| {
            let info = log.info();
            PartitionId::new(id, Partition::new(info.router.route(key.as_ref(), info.partitions)))
        };
        self.logs().into_iter().map(route).collect()
    }
}
