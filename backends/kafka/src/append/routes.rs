//! Finds the records that must wait for the sends in flight, because their key has changed partition.
//!
//! Kafka orders sends only within a partition. A record can also arrive here long after it was routed, because it
//! waited for capacity, so the partition count at that time is inferred from its key and partition.

use std::num::NonZeroU32;

use procession_core::{LETTER_HEADER, LogInfo, Partition, Record};

/// The partition counts that the records in flight may have been routed with.
#[derive(Debug)]
pub(super) struct Routes {
    /// Every count since connecting, ascending.
    counts: Vec<NonZeroU32>,
    /// The index of the lowest count that a record in flight may have been routed with.
    oldest: usize,
}

impl Routes {
    pub(super) fn new(partitions: NonZeroU32) -> Self {
        Self { counts: vec![partitions], oldest: 0 }
    }

    /// Adds a count before any record is routed with it.
    pub(super) fn grow(&mut self, partitions: NonZeroU32) {
        // Concurrent refreshes can report out of order.
        if let Err(at) = self.counts.binary_search(&partitions) {
            self.counts.insert(at, partitions);
        }
    }

    /// Takes the next record in call order, and returns whether all earlier ones must complete before it is sent.
    pub(super) fn must_wait(
        &mut self,
        info: &LogInfo,
        partition: Partition,
        record: &Record,
    ) -> bool {
        // The partition of a dead letter does not depend on its key.
        if self.counts.len() == 1 || record.headers().get(LETTER_HEADER).is_some() {
            return false;
        }
        let key = record.key().map_or(&[][..], AsRef::as_ref);
        let routes_here = |count: &NonZeroU32| info.router.route(key, *count) == partition.get();
        let Some(newest) = self.counts.iter().rposition(routes_here) else { return false };
        if newest < self.oldest {
            // Records without a key may be spread, and then match an old route by chance.
            if record.key().is_some() {
                self.oldest = newest;
            }
            return false;
        }
        let has_moved = !self.counts[self.oldest..newest].iter().all(routes_here);
        if has_moved {
            self.oldest = newest;
        }
        has_moved
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use procession_core::{Durability, LogUuid, Router, RoutingEpoch};

    use super::*;
    use crate::router::Murmur2;

    const fn count(partitions: u32) -> NonZeroU32 {
        NonZeroU32::new(partitions).unwrap()
    }

    /// Routes one record of each of 100 keys with `partitions`, and returns how many must wait.
    fn waits(routes: &mut Routes, partitions: u32) -> usize {
        let info = LogInfo {
            uuid: LogUuid::from_u128(1),
            name: "topic".to_owned(),
            partitions: count(partitions),
            routing: RoutingEpoch::FIRST,
            router: Arc::new(Murmur2),
            delivers: Durability::Replicated,
            sequences: false,
            rereadable: false,
            absorbs: false,
            record_bytes_max: 100,
        };
        let must_wait = |key: &String| {
            let partition = Partition::new(Murmur2.route(key.as_bytes(), info.partitions));
            routes.must_wait(&info, partition, &Record::new(key.clone(), ""))
        };
        (0..100).map(|key| key.to_string()).filter(must_wait).count()
    }

    #[test]
    fn one_record_waits_for_each_change_of_routes() {
        let mut routes = Routes::new(count(4));
        assert_eq!(waits(&mut routes, 4), 0);
        routes.grow(count(8));
        // These were routed before the growth, and waited for capacity.
        assert_eq!(waits(&mut routes, 4), 0);
        assert_eq!([waits(&mut routes, 8), waits(&mut routes, 8)], [1, 0]);
        // So did those of a second producer.
        assert_eq!([waits(&mut routes, 4), waits(&mut routes, 8)], [0, 1]);
        routes.grow(count(10));
        assert_eq!([waits(&mut routes, 10), waits(&mut routes, 10)], [1, 0]);
    }
}
