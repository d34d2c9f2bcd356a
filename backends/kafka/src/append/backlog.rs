//! The records that wait for a client, and which of them go next. No I/O.
//!
//! 1. A partition has at most one batch in flight, which the broker stores whole or not at all.
//! 2. When a record fails, the later records of its key fail too, until its sender has the outcome.
//! 3. A record whose key has changed partition, and all after it, wait until the earlier ones have ended.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use procession_core::{Error, GroupKey, Partition};

use super::record::{Ended, Ending, InFlightRecord};

/// When a batch is sent, and how long its records may take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Batching {
    pub(super) linger: Duration,
    pub(super) records_max: usize,
    pub(super) bytes_max: usize,
    /// From a record's append.
    pub(super) timeout: Option<Duration>,
}

/// Bounded by the senders' limits of bytes in flight.
pub(super) struct Backlog {
    batching: Batching,
    /// Indexed by partition.
    lanes: Vec<Lane>,
    next_number: u64,
    /// The numbers of the records that wait for all earlier ones, ascending.
    barriers: VecDeque<u64>,
    failed_keys: HashMap<GroupKey, Failed>,
    /// When lingering batches were last taken. Each handover wakes the client's threads, so they go together, and at
    /// most once per linger.
    lingered_until: Option<Instant>,
}

#[derive(Default)]
struct Lane {
    waiting: VecDeque<Arc<InFlightRecord>>,
    waiting_bytes: usize,
    /// How many of the first records have returned from a batch. No others join them, or a steady flow of bad records
    /// would spoil every batch.
    returned: usize,
    /// The number of the first record in flight.
    in_flight_from: Option<u64>,
}

struct Failed {
    /// The key's records with these numbers were appended after the failed one, and before its sender could know.
    successors: Range<u64>,
    cause: Error,
    record: Weak<InFlightRecord>,
}

impl Failed {
    /// Whether the sender may still take the outcome, and has not yet.
    fn is_unseen(&self) -> bool {
        self.record.upgrade().is_some_and(|record| !record.is_taken())
    }
}

/// At least one record, all of one partition and in call order.
pub(super) type Records = Vec<Arc<InFlightRecord>>;

impl Backlog {
    pub(super) fn new(batching: Batching) -> Self {
        Self {
            batching,
            lanes: Vec::new(),
            next_number: 0,
            barriers: VecDeque::new(),
            failed_keys: HashMap::new(),
            lingered_until: None,
        }
    }

    /// The number of the next record in call order.
    pub(super) const fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Whether no record waits or is in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.oldest().is_none()
    }

    /// Lowers the size of batches.
    pub(super) fn limit_bytes(&mut self, bytes_max: usize) {
        self.batching.bytes_max = self.batching.bytes_max.min(bytes_max);
    }

    /// Sends records as soon as their partition is free.
    pub(super) const fn stop_lingering(&mut self) {
        self.batching.linger = Duration::ZERO;
    }

    /// When a record that is not stored by then times out.
    pub(super) fn deadline(&self, record: &InFlightRecord) -> Option<Instant> {
        self.batching.timeout.map(|timeout| record.appended_at() + timeout)
    }

    /// Adds a record, and returns when its partition's next batch is due. With `has_moved`, rule 3 applies.
    pub(super) fn push(&mut self, record: Arc<InFlightRecord>, has_moved: bool) -> Option<Instant> {
        let index = record.partition().get() as usize;
        if self.lanes.len() <= index {
            self.lanes.resize_with(index + 1, Lane::default);
        }
        if has_moved && !self.is_empty() {
            self.barriers.push_back(record.number());
        }
        if !self.failed_keys.is_empty()
            && let Some(failed) = record.group().and_then(|it| self.failed_keys.get_mut(&it))
            && failed.is_unseen()
        {
            failed.successors.end = record.number() + 1;
        }
        self.lanes[index].waiting_bytes += record.batch_bytes();
        self.lanes[index].waiting.push_back(record);
        self.due_at(&self.lanes[index])
    }

    /// When [`take`](Self::take) has work, unless a batch must end first.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.lanes.iter().filter_map(|lane| self.due_at(lane)).min()
    }

    /// The batches to send now. Each must be [finished](Self::finish). Records that must not be sent go to `ended`.
    pub(super) fn take(&mut self, now: Instant, ended: &mut Vec<Ended>) -> Vec<Records> {
        self.forget_passed();
        let mut batches = Vec::new();
        if self.next_due().is_none_or(|due| due > now) {
            return batches;
        }
        let linger = self.batching.linger;
        let takes_all = self.lingered_until.is_none_or(|last| last + linger <= now);
        for index in 0..self.lanes.len() {
            if self.due_at(&self.lanes[index]).is_none_or(|due| due > now && !takes_all) {
                continue;
            }
            let first = &self.lanes[index].waiting[0];
            if self.deadline(first).is_some_and(|deadline| deadline <= now) {
                self.time_out(first.partition(), ended);
            } else {
                batches.extend(self.take_batch(index, ended));
            }
        }
        if takes_all {
            self.lingered_until = Some(now);
        }
        self.forget_passed();
        batches
    }

    /// Ends the batch of a partition. Its `returned` records, in call order, are sent next.
    pub(super) fn finish(&mut self, partition: Partition, returned: Vec<Arc<InFlightRecord>>) {
        let lane = &mut self.lanes[partition.get() as usize];
        lane.in_flight_from = None;
        lane.returned += returned.len();
        for record in returned.into_iter().rev() {
            lane.waiting_bytes += record.batch_bytes();
            lane.waiting.push_front(record);
        }
    }

    /// Applies rule 2. Call it before the record's sender is woken, so that a record that it sends again passes.
    pub(super) fn fail_successors(&mut self, record: &Arc<InFlightRecord>, cause: &Error) {
        let Some(group) = record.group() else { return };
        let successors = record.number() + 1..self.next_number + 1;
        let new =
            || Failed { successors: successors.clone(), cause: cause.clone(), record: Weak::new() };
        let failed = self.failed_keys.entry(group).or_insert_with(new);
        failed.successors = failed.successors.start.min(successors.start)..successors.end;
        if !failed.is_unseen() {
            failed.record = Arc::downgrade(record);
        }
    }

    /// Refuses all waiting records of a partition. The younger ones would otherwise time out batch by batch, and each
    /// such batch costs a client.
    pub(super) fn time_out(&mut self, partition: Partition, ended: &mut Vec<Ended>) {
        self.refuse_lane(partition.get() as usize, &InFlightRecord::timed_out, ended);
    }

    /// Refuses all waiting records.
    pub(super) fn refuse_all(
        &mut self,
        error: impl Fn(&InFlightRecord) -> Error,
        ended: &mut Vec<Ended>,
    ) {
        for index in 0..self.lanes.len() {
            self.refuse_lane(index, &error, ended);
        }
        self.forget_passed();
    }

    fn refuse_lane(
        &mut self,
        index: usize,
        error: &impl Fn(&InFlightRecord) -> Error,
        ended: &mut Vec<Ended>,
    ) {
        let in_flight_from = self.lanes[index].in_flight_from;
        let empty = Lane { in_flight_from, ..Lane::default() };
        for record in std::mem::replace(&mut self.lanes[index], empty).waiting {
            let error = error(&record);
            // Its key may continue in another partition.
            self.fail_successors(&record, &error);
            ended.push((record, Ending::Refused(error)));
        }
    }

    fn due_at(&self, lane: &Lane) -> Option<Instant> {
        let first = lane.waiting.front().filter(|first| first.number() < self.barrier())?;
        let is_complete = lane.returned > 0
            || lane.waiting.len() >= self.batching.records_max
            || lane.waiting_bytes >= self.batching.bytes_max;
        let since = first.appended_at();
        let lingered =
            self.lingered_until.map_or(since, |last| last.max(since)) + self.batching.linger;
        lane.in_flight_from.is_none().then_some(if is_complete { since } else { lingered })
    }

    fn take_batch(&mut self, index: usize, ended: &mut Vec<Ended>) -> Option<Records> {
        let barrier = self.barrier();
        let lane = &mut self.lanes[index];
        let mut left = if lane.returned > 0 { lane.returned } else { self.batching.records_max };
        let mut batch = Vec::with_capacity(left.min(lane.waiting.len()));
        let mut bytes = 0;
        while left > 0
            && let Some(record) = lane.waiting.pop_front_if(|record| {
                let fits = bytes + record.batch_bytes() <= self.batching.bytes_max;
                record.number() < barrier && (fits || batch.is_empty())
            })
        {
            left -= 1;
            lane.returned = lane.returned.saturating_sub(1);
            lane.waiting_bytes -= record.batch_bytes();
            if let Some(cause) = failed_predecessor(&self.failed_keys, &record) {
                let error = record.follows_failure(cause);
                ended.push((record, Ending::Refused(error)));
            } else {
                bytes += record.batch_bytes();
                batch.push(record);
            }
        }
        if lane.waiting.is_empty() {
            lane.waiting.shrink_to(64);
        }
        lane.in_flight_from = Some(batch.first()?.number());
        Some(batch)
    }

    /// The number of the first record that is held by rule 3.
    fn barrier(&self) -> u64 {
        self.barriers.front().copied().unwrap_or(u64::MAX)
    }

    /// The number of the first record that has not ended.
    fn oldest(&self) -> Option<u64> {
        let first = |lane: &Lane| {
            lane.in_flight_from.or_else(|| lane.waiting.front().map(|first| first.number()))
        };
        self.lanes.iter().filter_map(first).min()
    }

    /// Drops the barriers and failures that concern no remaining record.
    fn forget_passed(&mut self) {
        if self.barriers.is_empty() && self.failed_keys.is_empty() {
            return;
        }
        let oldest = self.oldest().unwrap_or(u64::MAX);
        self.barriers.retain(|barrier| *barrier > oldest);
        self.failed_keys.retain(|_, failed| failed.successors.end > oldest || failed.is_unseen());
        if self.failed_keys.is_empty() {
            self.failed_keys.shrink_to_fit();
        }
    }
}

fn failed_predecessor<'a>(
    failed_keys: &'a HashMap<GroupKey, Failed>,
    record: &InFlightRecord,
) -> Option<&'a Error> {
    let failed = record.group_in(failed_keys)?;
    failed.successors.contains(&record.number()).then_some(&failed.cause)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use procession_core::{Durability, ErrorKind, LogInfo, LogUuid, Record, RoutingEpoch};

    use super::*;
    use crate::router::Murmur2;

    const P0: Partition = Partition::new(0);
    const P1: Partition = Partition::new(1);

    /// Times are milliseconds from `start`. Batches linger for 5 and time out after 100.
    struct Rig {
        backlog: Backlog,
        start: Instant,
        ended: Vec<Ended>,
    }

    impl Rig {
        fn new() -> Self {
            let batching = Batching {
                linger: Duration::from_millis(5),
                records_max: 3,
                bytes_max: 1000,
                timeout: Some(Duration::from_millis(100)),
            };
            Self { backlog: Backlog::new(batching), start: Instant::now(), ended: Vec::new() }
        }

        fn push(
            &mut self,
            at: u64,
            partition: Partition,
            key: &str,
            has_moved: bool,
        ) -> Arc<InFlightRecord> {
            let info = Arc::new(LogInfo {
                uuid: LogUuid::from_u128(1),
                name: "topic".to_owned(),
                partitions: NonZeroU32::MAX,
                routing: RoutingEpoch::FIRST,
                router: Arc::new(Murmur2),
                delivers: Durability::Replicated,
                sequences: false,
                rereadable: false,
                absorbs: false,
                record_bytes_max: 100,
            });
            let at = self.start + Duration::from_millis(at);
            let number = self.backlog.number();
            let record =
                InFlightRecord::new(number, at, info, partition, Record::new(key, ""), None);
            self.backlog.push(Arc::clone(&record), has_moved);
            record
        }

        /// The numbers of each batch's records.
        fn take(&mut self, at: u64) -> Vec<Vec<u64>> {
            let batches =
                self.backlog.take(self.start + Duration::from_millis(at), &mut self.ended);
            batches
                .iter()
                .map(|batch| batch.iter().map(|record| record.number()).collect())
                .collect()
        }

        fn ended(&self) -> Vec<u64> {
            self.ended.iter().map(|(record, _)| record.number()).collect()
        }
    }

    #[test]
    fn a_partition_has_one_batch_in_flight_and_lingering_batches_go_together() {
        let mut rig = Rig::new();
        rig.push(0, P0, "a", false);
        rig.push(4, P1, "b", false);
        assert!(rig.take(4).is_empty());
        assert_eq!(rig.take(5), [[1], [2]]);
        for _ in 0..4 {
            rig.push(6, P0, "a", false);
        }
        assert!(rig.take(7).is_empty());
        rig.backlog.finish(P0, Vec::new());
        // A full batch does not linger.
        assert_eq!(rig.take(7), [[3, 4, 5]]);
    }

    #[test]
    fn a_failure_ends_the_waiting_successors_and_the_rest_of_its_batch_goes_alone() {
        let mut rig = Rig::new();
        let [before, bad, after] = [(); 3].map(|()| rig.push(0, P0, "a", false));
        assert_eq!(rig.take(0), [[1, 2, 3]]);
        rig.push(1, P0, "a", false);
        rig.push(1, P0, "b", false);
        rig.backlog.fail_successors(&bad, &Error::new(ErrorKind::Config, "append"));
        rig.backlog.finish(P0, vec![before, after]);
        rig.push(2, P0, "a", false);
        // Its sender no longer waits for the outcome.
        drop(bad);
        rig.push(2, P0, "a", false);
        assert_eq!(rig.take(2), [[1]]);
        rig.backlog.finish(P0, Vec::new());
        assert_eq!(rig.take(10), [[5]]);
        rig.backlog.finish(P0, Vec::new());
        assert_eq!(rig.take(20), [[7]]);
        assert_eq!(rig.ended(), [3, 4, 6]);
    }

    #[test]
    fn a_key_that_has_moved_waits_for_its_old_partition_and_fails_with_it() {
        let mut rig = Rig::new();
        rig.push(0, P0, "b", false);
        assert_eq!(rig.take(5), [[1]]);
        rig.push(6, P0, "a", false);
        rig.push(50, P1, "a", true);
        rig.push(50, P1, "c", false);
        assert!(rig.take(60).is_empty());
        rig.backlog.finish(P0, Vec::new());
        assert!(rig.take(106).is_empty());
        assert_eq!(rig.take(111), [[4]]);
        assert_eq!(rig.ended(), [2, 3]);
    }
}
