//! Collects damage, and derives the lost offsets from the intact records around it. No I/O.

use procession_core::{Offset, Partition};

use super::report::{Damage, VerifyReport};

pub(super) struct Findings {
    report: VerifyReport,
    /// For each partition: its next offset if known, and the number of damaged places before its last record.
    partitions: Vec<(Option<u64>, usize)>,
    /// The highest routing epoch of a batch.
    routing: u32,
}

impl Findings {
    pub(super) fn new(partitions: usize) -> Self {
        Self {
            report: VerifyReport::default(),
            partitions: vec![(Some(0), 0); partitions],
            routing: 0,
        }
    }

    /// A resize has added partitions.
    pub(super) fn widen(&mut self, partitions: usize) {
        self.partitions.resize(partitions, (Some(0), self.report.damage.len()));
    }

    /// An intact batch header.
    pub(super) fn batch(&mut self, routing: u32) {
        self.routing = self.routing.max(routing);
    }

    pub(super) const fn routing(&self) -> u32 {
        self.routing
    }

    /// An intact record. Returns `false` if its partition does not exist.
    #[inline]
    pub(super) fn record(&mut self, partition: u32, offset: u64) -> bool {
        if partition as usize >= self.partitions.len() {
            return false;
        }
        self.resume(partition, offset, offset.saturating_add(1));
        self.report.records += 1;
        true
    }

    /// An intact segment header, with the next offset of each partition.
    pub(super) fn segment(&mut self, base: &[u64]) {
        (0..).zip(base).for_each(|(partition, base)| self.resume(partition, *base, *base));
    }

    /// Retention has removed segments here, so a gap in the offsets is no loss.
    pub(super) fn removed(&mut self) {
        self.partitions.iter_mut().for_each(|(next, _)| *next = None);
    }

    pub(super) fn damage(&mut self, damage: Damage) {
        self.report.add(damage);
    }

    /// The counters and the damage so far.
    pub(super) const fn report(&mut self) -> &mut VerifyReport {
        &mut self.report
    }

    #[inline]
    fn resume(&mut self, partition: u32, offset: u64, next: u64) {
        let state = (Some(next), self.report.damage.len());
        let (expected, before) = std::mem::replace(&mut self.partitions[partition as usize], state);
        // Without damage, a gap is left from an earlier repair.
        if let Some(damage) = self.report.damage.get_mut(before)
            && let Some(expected) = expected.filter(|expected| *expected < offset)
        {
            damage
                .offsets
                .push((Partition::new(partition), Offset::new(expected)..Offset::new(offset)));
            damage.offsets.sort_unstable_by_key(|(partition, _)| *partition);
        }
    }
}
