//! What a backend supplies to a [`LeaseMembership`](super::LeaseMembership).

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use crate::Error;
use crate::types::{LogUuid, Partition};

/// Stores the members of subscriptions and the partitions that each holds, for a
/// [`LeaseMembership`](super::LeaseMembership). It only has to keep two members from holding one partition; the members
/// compute the assignment.
///
/// # For implementors
/// - Measure leases on one clock, such as the database's.
/// - Fail a request that gets no answer. A member sends one renewal at a time, and sets no timeout itself.
/// - A renewal that has failed must not take effect after a later one of that member.
/// - The futures are polled on a plain thread, unless the membership has a
///   [`runtime`](super::LeaseMembership::runtime).
/// - Run `membership_suite!` from `procession-conformance`.
#[async_trait]
pub trait Coordinator: Send + Sync {
    /// Adds `member` to the subscription, or renews its lease. In one atomic and durable step:
    ///
    /// 1. Remove the other members whose leases have ended, which frees their partitions.
    /// 2. Free the member's partitions that are neither in `member.partitions` nor in `wanted`.
    /// 3. Give it those of `wanted` that are free. Never give it one only because `member.partitions` has it: another
    ///    member may have held it meanwhile.
    /// 4. Store its other fields, and let its lease end `member.lease` from now.
    ///
    /// Then return [all members](Renewal::Members).
    ///
    /// # Cancel safety
    /// The future is dropped only when the member leaves.
    ///
    /// # Errors
    /// After a [retryable](Error::is_retryable) error the member tries again, and the renewal may have taken effect.
    /// [`Fenced`](crate::ErrorKind::Fenced) takes all partitions from the member. Any other error stops the consumer.
    async fn renew(
        &self,
        subscription: &str,
        member: &Leaseholder,
        wanted: &[(LogUuid, Partition)],
    ) -> Result<Renewal, Error>;

    /// Removes the member with this [id](Leaseholder::id), if it exists, and frees its partitions.
    ///
    /// # Cancel safety
    /// The future is dropped after one lease.
    ///
    /// # Errors
    /// They are logged. The partitions then move when the lease ends.
    async fn leave(&self, subscription: &str, member: u64) -> Result<(), Error>;

    /// Lists the members whose leases have not ended, for [`Status::members`](crate::Status::members).
    ///
    /// # Cancel safety
    /// Must be cancel safe.
    ///
    /// # Errors
    /// The status then lists no members.
    async fn members(&self, subscription: &str) -> Result<Vec<Leaseholder>, Error>;

    /// Resolves when the member should renew at once, for a coordinator that announces changes. By default it never
    /// resolves, and a member notices a change at its next renewal.
    ///
    /// # Cancel safety
    /// Must be cancel safe, and must remember a change that happens between two calls.
    async fn changed(&self) {
        std::future::pending::<()>().await;
    }

    /// Whether this side has given its leases up, for example because its handle was closed; false by default. No turn
    /// starts while this is true. It is called under the consumer's lock, so do no more than read an atomic.
    fn is_closed(&self) -> bool {
        false
    }
}

/// A member of a subscription, as a [`Coordinator`] stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leaseholder {
    /// A random number that identifies it.
    pub id: u64,
    /// Its [name](crate::ConsumerBuilder::member_name).
    pub name: Arc<str>,
    /// The id of its process.
    pub process: u32,
    /// The logs that it reads, each with the number of partitions that it knows of.
    pub logs: Vec<(LogUuid, NonZeroU32)>,
    /// The partitions that it holds, including those that it is handing over.
    pub partitions: Vec<(LogUuid, Partition)>,
    /// The time until its lease ends.
    pub lease: Duration,
    /// It has stopped, and holds its partitions only until their turns have ended.
    pub is_leaving: bool,
}

/// The answer to [`Coordinator::renew`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Renewal {
    /// All members of the subscription, including the caller. It computes its share from them, and renews at least
    /// twice a second to see changes.
    Members(Vec<Leaseholder>),
    /// The answer of a server that assigns the partitions itself, and ignores `wanted`. It must announce changes
    /// through [`Coordinator::changed`], and refuse the claims and commits of a member whose lease has ended. Its
    /// members do not wait for each other under [`until_end`](crate::ConsumerBuilder::until_end).
    Assigned {
        /// The member claims these partitions, and drains and releases all others.
        partitions: Vec<(LogUuid, Partition)>,
        /// It will get none, because there are more members than partitions.
        is_idle: bool,
    },
}
