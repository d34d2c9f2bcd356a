//! The description of a member and its partitions.

use std::time::Duration;

use super::name::{NAME_BYTES_MAX, escape, shorten};
use crate::types::{Partition, PartitionId};

/// A member of a subscription, in any process; see [`Status::members`](crate::Status::members).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Its [name](crate::ConsumerBuilder::member_name): at most 128 bytes, without control characters. The member
    /// chose it, so it proves nothing, and another member may have the same.
    pub name: String,
    /// The id of its process; 0 if that is unknown, as on Kafka.
    pub process: u32,
    /// Its partitions, including those that it is handing over. They serialize as partition numbers.
    pub partitions: Vec<PartitionId>,
    /// The same partitions, with the names of their logs. Each serializes as `{"log": …, "partition": …}`.
    pub owned: Vec<(String, Partition)>,
    /// The time until it loses its partitions, unless it renews its lease. Zero if the membership has no leases.
    pub lease_left: Duration,
}

impl MemberStatus {
    /// Describes a member, for [`Seat::members`](crate::Seat::members). Its name is `process N` until it is
    /// [`named`](Self::named).
    ///
    /// `partitions` must number the logs as the asking member does. The consumer sets [`owned`](Self::owned).
    #[must_use]
    pub const fn new(process: u32, partitions: Vec<PartitionId>, lease_left: Duration) -> Self {
        Self { name: String::new(), process, partitions, owned: Vec::new(), lease_left }
    }

    /// Sets the name. Control characters are escaped, and the result is cut to 128 bytes.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        self.name = shorten(escape(name), NAME_BYTES_MAX);
        self
    }

    /// Sets what a membership leaves to the consumer. `log_name` is `None` for a log that this member does not read.
    pub(crate) fn completed(mut self, log_name: impl Fn(PartitionId) -> Option<String>) -> Self {
        self.partitions.sort_unstable();
        self.owned =
            self.partitions.iter().filter_map(|id| Some((log_name(*id)?, id.partition))).collect();
        let name = match std::mem::take(&mut self.name) {
            name if name.is_empty() => format!("process {}", self.process),
            name => name,
        };
        self.named(&name)
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for MemberStatus {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct;

        #[derive(serde::Serialize)]
        struct Owned<'a> {
            log: &'a str,
            partition: u32,
        }

        let partitions: Vec<u32> = self.partitions.iter().map(|id| id.number()).collect();
        let owned: Vec<_> =
            self.owned.iter().map(|(log, it)| Owned { log, partition: it.get() }).collect();
        let mut fields = serializer.serialize_struct("MemberStatus", 5)?;
        fields.serialize_field("process", &self.process)?;
        fields.serialize_field("partitions", &partitions)?;
        fields.serialize_field("lease_left", &self.lease_left.as_secs_f64())?;
        fields.serialize_field("name", &self.name)?;
        fields.serialize_field("owned", &owned)?;
        fields.end()
    }
}
