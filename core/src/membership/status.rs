//! The description of a member that holds its partitions under a lease.

use std::time::Duration;

use crate::types::PartitionId;

/// A member of a subscription, in any process; see [`Status::members`](crate::Status::members).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The id of its process.
    pub process: u32,
    /// Its partitions, including those that it is handing over. They serialize as partition numbers.
    pub partitions: Vec<PartitionId>,
    /// The time until it loses its partitions, unless it renews its lease.
    pub lease_left: Duration,
}

impl MemberStatus {
    /// Describes a member, for [`Seat::members`](crate::Seat::members).
    #[must_use]
    pub const fn new(process: u32, partitions: Vec<PartitionId>, lease_left: Duration) -> Self {
        Self { process, partitions, lease_left }
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for MemberStatus {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct;

        let partitions: Vec<u32> = self.partitions.iter().map(|id| id.number()).collect();
        let mut fields = serializer.serialize_struct("MemberStatus", 3)?;
        fields.serialize_field("process", &self.process)?;
        fields.serialize_field("partitions", &partitions)?;
        fields.serialize_field("lease_left", &self.lease_left.as_secs_f64())?;
        fields.end()
    }
}
