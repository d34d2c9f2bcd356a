//! Where the applied effects of one group went: each that was later in the group than all before it.

use std::collections::VecDeque;

use super::log::Pos;
use crate::packed::Bound;

/// Peaks at hand of each partition that a group was routed to.
const KEPT: Bound = Bound { normal: 8, in_tests: 2 };

/// By rank and partition.
#[derive(Debug, Default)]
pub(super) struct Peaks(Vec<PartitionPeaks>);

#[derive(Debug)]
struct PartitionPeaks {
    rank: i64,
    partition: i64,
    /// The line of the first.
    first: (i64, u64),
    /// The latest, offset and line, both ascending.
    kept: VecDeque<(i64, u64)>,
    /// Whether there were more.
    cut: bool,
}

/// The earliest effect that is later in the group than a record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Later {
    None,
    /// Its offset and line.
    At(i64, u64),
    /// It is no longer at hand: whoever asks must look through what was applied.
    Forgotten,
}

impl Peaks {
    /// The earliest peak later in the group than the record. `forgotten` finds the earliest effect
    /// above the record in its own partition, of a rank.
    pub(super) fn later(
        &self,
        pos: Pos,
        mut forgotten: impl FnMut(i64) -> Option<(i64, u64)>,
    ) -> Option<(i64, u64)> {
        let found = self.0.iter().filter_map(|peaks| match peaks.later(pos) {
            Later::None => None,
            Later::At(offset, line) => Some((offset, line)),
            Later::Forgotten => forgotten(peaks.rank),
        });
        found.min_by_key(|(_, line)| *line)
    }

    /// The record's first effect was applied.
    pub(super) fn apply(&mut self, pos: Pos, line: u64) {
        let same = |peaks: &&mut PartitionPeaks| {
            (peaks.rank, peaks.partition) == (pos.rank, pos.partition)
        };
        let Some(peaks) = self.0.iter_mut().find(same) else {
            let (rank, partition, first) = (pos.rank, pos.partition, (pos.offset, line));
            self.0.reserve_exact(1);
            self.0.push(PartitionPeaks {
                rank,
                partition,
                first,
                kept: [first].into(),
                cut: false,
            });
            return;
        };
        if peaks.kept.back().is_none_or(|(offset, _)| *offset < pos.offset) {
            if peaks.kept.len() == KEPT.get() {
                peaks.kept.pop_front();
                peaks.cut = true;
            }
            peaks.kept.push_back((pos.offset, line));
        }
    }
}

impl PartitionPeaks {
    fn later(&self, pos: Pos) -> Later {
        if self.partition != pos.partition {
            let (offset, line) = self.first;
            return if pos.rank < self.rank { Later::At(offset, line) } else { Later::None };
        }
        let at = self.kept.partition_point(|(offset, _)| *offset <= pos.offset);
        match self.kept.get(at) {
            None => Later::None,
            Some(_) if at == 0 && self.cut => Later::Forgotten,
            Some((offset, line)) => Later::At(*offset, *line),
        }
    }
}
