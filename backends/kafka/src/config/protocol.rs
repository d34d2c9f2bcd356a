//! The choice of rebalance protocol.

/// The rebalance protocol that assigns partitions to the members of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Protocol {
    /// Incremental rebalancing (`cooperative-sticky`): only partitions that move are revoked. All
    /// members must use it, so choose [`Eager`](Self::Eager) while the consumer group includes
    /// clients that do not. Do not park or cascade keys while it includes other clients than
    /// procession, which would run the newer records of those keys.
    #[default]
    Cooperative,
    /// Eager rebalancing (`range` or `roundrobin`, whichever the other members use): every rebalance
    /// revokes and reassigns all partitions. This is the traditional default of Kafka clients.
    Eager,
    /// Server-side assignment (KIP-848, Kafka 4.0 or later). The broker chooses the assignor and
    /// the session timeout, which a member reads with DescribeConfigs on its group. Experimental.
    ///
    /// A rolling deploy can change to it from [`Eager`](Self::Eager). To change from
    /// [`Cooperative`](Self::Cooperative), stop all members first.
    Consumer,
}
