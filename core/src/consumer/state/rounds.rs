//! Splits outputs into appends, for a log that may fail one record of a batch and store a later one.

use std::collections::HashMap;
use std::sync::Arc;

use crate::executor::Order;
use crate::output::Emitted;
use crate::types::GroupKey;

/// A round is sent only after those before it are stored. The outputs of a source group keep their order, and no round
/// has two of them with the same key.
#[derive(Clone, Default)]
pub(super) struct Rounds {
    /// By [`Emitted::log`]. All outputs for another log are in round 0.
    leaves_gaps: Arc<[bool]>,
    order: Order,
    /// The last round of each stream, and the first that is free for each of its keys.
    last: HashMap<Stream, u32>,
    free: HashMap<(Stream, Option<GroupKey>), u32>,
}

/// An output log and a source group.
type Stream = (usize, Option<GroupKey>);

impl Rounds {
    pub(super) fn new(leaves_gaps: Arc<[bool]>, order: Order) -> Self {
        Self { leaves_gaps, order, ..Self::default() }
    }

    /// Returns the round of the partition's next output.
    pub(super) fn add(&mut self, group: Option<&GroupKey>, output: &Emitted) -> u32 {
        if self.leaves_gaps.get(output.log) != Some(&true) {
            return 0;
        }
        let stream = (output.log, group.filter(|_| self.order != Order::PerPartition).cloned());
        let round = self.last.entry(stream.clone()).or_default();
        let free = self.free.entry((stream, output.record.key().cloned())).or_default();
        *round = (*round).max(*free);
        *free = *round + 1;
        *round
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Partition, Record};

    #[test]
    fn only_a_repeated_key_of_one_group_starts_a_round() {
        let rounds = |log, order| {
            let mut rounds = Rounds::new([true, false].into(), order);
            [("a", "x"), ("a", "y"), ("a", "x"), ("b", "x"), ("a", "z"), ("a", "x")].map(
                |(group, key)| {
                    let output = Emitted::new(log, Partition::new(0), Record::new(key, ""));
                    rounds.add(Some(&GroupKey::from(group)), &output)
                },
            )
        };
        assert_eq!(rounds(0, Order::PerGroup), [0, 0, 1, 0, 1, 2]);
        assert_eq!(rounds(0, Order::PerPartition), [0, 0, 1, 2, 2, 3]);
        assert_eq!(rounds(1, Order::PerGroup), [0; 6]);
    }
}
