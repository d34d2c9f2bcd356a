//! Membership for members inside one process, over any log.
//!
//! | Module | Job |
//! |---|---|
//! | `table` | Tracks owners and handoffs of one subscription; a state machine |
//! | `registry` | Shares the tables between members |
//! | `member` | One member's callbacks |
//! | `seat` | Drives one member's rebalancing and reads |

#[cfg(all(test, procession_shuttle))]
mod interleavings;
mod member;
mod registry;
mod seat;
mod table;

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;

use self::registry::{Guest, Registry};
use self::seat::LocalSeat;
use super::{Inlet, Membership, Seat, Subscription};
use crate::{Error, LogUuid, Partition, PartitionId};

/// A [`Membership`] for consumers in one process. Share one per log; clones share their state.
///
/// Any number of members may join a subscription. Partitions are spread evenly, a partition never
/// has two owners, and a rebalance moves as few partitions as possible. Partitions that a log gains
/// are assigned while the members run.
///
/// # Ordering
/// A handoff revokes the partition, waits for its turns (cancelling them at the deadline), commits
/// and releases it; then the next owner claims it. Turns of other partitions keep running. A turn
/// that cannot be cancelled (blocked inside a poll, or held as a [`Delivery`](crate::Delivery)) is
/// awaited without a time limit, even if its consumer has stopped or was dropped. So turns of one
/// group never overlap between two members.
///
/// The member that takes a partition over drives the handoff and commits for the previous owner,
/// which does not need to be polled.
#[derive(Clone, Default)]
pub struct LocalMembership {
    registry: Arc<Registry>,
}

impl LocalMembership {
    /// Creates a membership without members.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Like [`join`](Membership::join), for a member that already owns these partitions, such as one that has
    /// outlived its coordinator. It gets no [`Assigned`](crate::Event::Assigned) for them, and they move only by a
    /// planned handoff. Call it before any member of the subscription is driven: partitions with an owner are ignored.
    pub fn rejoin(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
        owned: &[PartitionId],
    ) -> Box<dyn Seat> {
        let seat = LocalSeat::new(Arc::clone(&self.registry), subscription.clone(), inlet, true);
        seat.adopt(owned);
        Box::new(seat)
    }

    /// Makes a consumer count as a member here, although another membership assigns its partitions, until the result
    /// is dropped. For backends.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn guest(&self, subscription: &Arc<str>) -> Box<dyn Send + Sync> {
        Box::new(Guest::new(Arc::clone(&self.registry), Arc::clone(subscription)))
    }

    /// Calls `visit` with the subscription, the name and the partitions of each member that has not
    /// [rejoined](Self::rejoin). For backends.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub fn each_member(&self, mut visit: impl FnMut(&str, &str, Vec<(LogUuid, Partition)>)) {
        for subscription in self.registry.subscriptions() {
            for (member, held) in self.registry.holders(&subscription) {
                if !member.is_remote {
                    visit(&subscription, &member.name, held);
                }
            }
        }
    }

    /// The number of members of a subscription, including stopped ones that still have a running
    /// turn.
    #[must_use]
    pub fn members(&self, subscription: &str) -> usize {
        self.registry.members(subscription)
    }
}

impl fmt::Debug for LocalMembership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.registry.fmt(f)
    }
}

#[async_trait]
impl Membership for LocalMembership {
    async fn join(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error> {
        Ok(Box::new(LocalSeat::new(Arc::clone(&self.registry), subscription.clone(), inlet, false)))
    }
}
