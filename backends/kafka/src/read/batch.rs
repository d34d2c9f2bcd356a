//! Collects the records of one read within its budgets. No I/O.

use std::collections::BTreeMap;

use procession_core::{Budget, Chunk, Offset, Partition, Stored, Want};

/// The result of a read in progress.
#[derive(Debug)]
pub(super) struct ReadBatch {
    rows: Vec<Row>,
    /// The rows that take more records, by partition.
    open: BTreeMap<Partition, usize>,
    /// The budget of the whole read, and what is left of it.
    max: Budget,
    left: Budget,
    records: usize,
}

#[derive(Debug)]
struct Row {
    from: Offset,
    /// What is left of its own budget.
    left: Budget,
    /// The end of the partition when the read began.
    end: Offset,
    chunk: Chunk,
}

impl ReadBatch {
    /// Each want must begin below the end offset that it is paired with.
    pub(super) fn new(wants: impl IntoIterator<Item = (Want, Offset)>, max: Budget) -> Self {
        let rows = wants.into_iter().map(|(want, end)| {
            let Want { partition, from, max } = want;
            let chunk = Chunk { partition, records: Vec::new(), next: from };
            Row { from, left: max, end, chunk }
        });
        let rows: Vec<_> = rows.collect();
        let open = rows.iter().map(|row| row.chunk.partition).zip(0..).collect();
        Self { rows, open, max, left: max, records: 0 }
    }

    /// Whether every partition has reached its end or a budget.
    pub(super) fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether the read can return without waiting.
    pub(super) const fn has_records(&self) -> bool {
        self.records > 0
    }

    /// Whether `partition` accepts more records.
    pub(super) fn is_open(&self, partition: Partition) -> bool {
        self.open.contains_key(&partition)
    }

    /// Adds a record, or returns it if its partition is closed. A record that exceeds a budget closes
    /// the partition. A partition's first record may exceed that partition's budget, and the very
    /// first record the total.
    pub(super) fn offer(&mut self, partition: Partition, stored: Stored) -> Option<Stored> {
        let Some(row) = self.open.get(&partition).map(|index| &mut self.rows[*index]) else {
            return Some(stored);
        };
        let size = Budget::new(1, stored.record.size_bytes() as u64);
        let fits = |b: Budget| size.records <= b.records && size.bytes <= b.bytes;
        let first = row.chunk.records.is_empty();
        if !(fits(row.left) || first) || !(fits(self.left) || first && self.records == 0) {
            self.close(partition);
            // More than half of the total is used. Waiting for a record that fits the rest would fetch
            // far ahead in the closed partitions.
            if !fits(self.left) && self.left.bytes < self.max.bytes / 2 {
                self.open.clear();
            }
            return Some(stored);
        }
        (row.left, self.left) = (row.left.minus(size), self.left.minus(size));
        self.records += 1;
        row.chunk.next = stored.offset.after();
        row.chunk.records.push(stored);
        if self.left.is_spent() {
            self.open.clear();
        } else if row.chunk.next >= row.end || row.left.is_spent() {
            self.close(partition);
        }
        None
    }

    /// The partition has no further record below `next`.
    pub(super) fn advance(&mut self, partition: Partition, next: Offset) {
        if let Some(row) = self.open.get(&partition).map(|index| &mut self.rows[*index]) {
            row.chunk.next = row.chunk.next.max(next);
            if row.chunk.next >= row.end {
                self.close(partition);
            }
        }
    }

    /// The partition accepts no more records.
    pub(super) fn close(&mut self, partition: Partition) {
        self.open.remove(&partition);
    }

    /// The chunks that advanced, by records or by a gap.
    pub(super) fn into_chunks(self) -> Vec<Chunk> {
        let found = |row: &Row| row.chunk.next > row.from;
        self.rows.into_iter().filter(found).map(|row| row.chunk).collect()
    }
}

#[cfg(test)]
mod tests {
    use procession_core::{Record, RoutingEpoch, Timestamp};

    use super::*;

    const P: Partition = Partition::new(3);
    const ALL: Budget = Budget::MAX;

    /// Of 10 bytes.
    fn stored(offset: u64) -> Stored {
        let record = Record::new("key", "payload");
        let (log_time, routing) = (Timestamp::from_millis(7), RoutingEpoch::new(1));
        Stored { offset: Offset::new(offset), sequence: None, log_time, routing, record }
    }

    fn batch(max: Budget, whole: Budget, end: u64) -> ReadBatch {
        let want = Want { partition: P, from: Offset::new(5), max };
        ReadBatch::new([(want, Offset::new(end))], whole)
    }

    fn offsets(batch: ReadBatch) -> (Vec<u64>, u64) {
        let [chunk] = &batch.into_chunks()[..] else { return (Vec::new(), 0) };
        (chunk.records.iter().map(|r| r.offset.get()).collect(), chunk.next.get())
    }

    #[test]
    fn a_budget_ends_a_read_before_the_record_that_goes_over() {
        for (budget, taken) in [
            (Budget::new(2, 99), 2),
            (Budget::new(9, 29), 2),
            (Budget::new(9, 30), 3),
            (Budget::ZERO, 1),
        ] {
            for (own, whole) in [(budget, ALL), (ALL, budget)] {
                let mut batch = batch(own, whole, 100);
                (5..20).for_each(|offset| drop(batch.offer(P, stored(offset))));
                assert!(batch.is_done());
                assert_eq!(offsets(batch), ((5..5 + taken).collect(), 5 + taken));
            }
        }
    }

    #[test]
    fn the_last_record_before_the_end_ends_the_read() {
        let mut batch = batch(ALL, ALL, 8);
        batch.offer(P, stored(5));
        assert!(!batch.is_done() && batch.has_records());
        batch.offer(P, stored(7));
        assert!(batch.is_done());
        assert_eq!(offsets(batch), (vec![5, 7], 8));
    }

    #[test]
    fn a_gap_up_to_the_end_is_passed() {
        let mut batch = batch(ALL, ALL, 8);
        batch.advance(P, Offset::new(8));
        assert!(batch.is_done() && !batch.has_records());
        let chunks = batch.into_chunks();
        assert_eq!((chunks[0].records.len(), chunks[0].next), (0, Offset::new(8)));
    }

    #[test]
    fn a_record_that_exceeds_the_total_ends_the_read_unless_most_of_it_is_left() {
        let want = |partition| (Want { partition, from: Offset::ZERO, max: ALL }, Offset::new(50));
        for (bytes, is_done) in [(15, true), (100, false)] {
            let mut batch = ReadBatch::new([P, Partition::new(0)].map(want), Budget::new(9, bytes));
            batch.offer(P, stored(0));
            let large = Stored { record: Record::new("key", vec![0; 100]), ..stored(1) };
            assert!(batch.offer(P, large).is_some());
            assert_eq!(batch.is_done(), is_done);
        }
    }

    #[test]
    fn one_partition_that_is_full_does_not_end_the_other() {
        let want = |partition, records| {
            let want = Want { partition, from: Offset::ZERO, max: Budget::new(records, 1000) };
            (want, Offset::new(50))
        };
        let other = Partition::new(0);
        let mut batch = ReadBatch::new([want(P, 1), want(other, 2)], ALL);
        batch.offer(P, stored(0));
        assert!(!batch.is_open(P) && batch.is_open(other) && !batch.is_done());
        batch.offer(P, stored(1));
        batch.offer(other, stored(0));
        batch.offer(other, stored(1));
        assert!(batch.is_done());
        assert_eq!(batch.into_chunks().iter().map(|c| c.records.len()).sum::<usize>(), 3);
    }
}
