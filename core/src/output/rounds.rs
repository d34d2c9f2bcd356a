//! Splits outputs into appends, for a log that may fail one record of a batch and store a later one.

use std::collections::HashMap;

use super::Emitted;
use crate::types::GroupKey;

/// The first outputs are round 0. A round is sent only after those before it are stored.
///
/// Each output comes with its source group. A group's outputs keep their order, and no round has two of them with the
/// same key.
pub(crate) fn rounds<'a>(
    outputs: impl Iterator<Item = (Option<&'a GroupKey>, &'a Emitted)>,
) -> Vec<u32> {
    let (mut of_group, mut next_of_key) = (HashMap::new(), HashMap::new());
    let round = |(group, output): (_, &'a Emitted)| {
        let round: &mut u32 = of_group.entry((output.log, group)).or_default();
        let next = next_of_key.entry((output.log, group, output.record.key())).or_default();
        *round = (*round).max(*next);
        *next = *round + 1;
        *round
    };
    outputs.map(round).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Partition, Record};

    #[test]
    fn only_a_repeated_key_of_one_group_starts_a_round() {
        let outputs = [("a", "x"), ("a", "y"), ("a", "x"), ("b", "x"), ("a", "z"), ("a", "x")].map(
            |(group, key)| {
                (GroupKey::from(group), Emitted::new(0, Partition::new(0), Record::new(key, "")))
            },
        );
        assert_eq!(rounds(outputs.iter().map(|(group, it)| (Some(group), it))), [0, 0, 1, 0, 1, 2]);
    }
}
