//! Sticky, balanced partition assignment.

use std::collections::BTreeMap;

use crate::types::{LogUuid, Partition};

/// A partition identified by its log's UUID, because members may number their logs differently.
pub(super) type LogPartition = (LogUuid, Partition);

/// Assigns each partition to an eligible member. Current owners keep their partitions, unless one
/// has at least two more than a member that could take one over.
///
/// `eligible` says whether a member reads a partition's log; a partition without an eligible member
/// stays unassigned. Deterministic; O(partitions x members).
pub(super) fn assign<P: Copy + Ord, M: Copy + Ord>(
    members: &[M],
    owners: &BTreeMap<P, Option<M>>,
    eligible: impl Fn(M, P) -> bool,
) -> BTreeMap<P, M> {
    let mut shares: BTreeMap<M, Vec<P>> = members.iter().map(|m| (*m, Vec::new())).collect();
    let mut unowned = Vec::new();
    for (partition, owner) in owners {
        match owner.filter(|m| shares.contains_key(m) && eligible(*m, *partition)) {
            Some(owner) => shares.entry(owner).or_default().push(*partition),
            None => unowned.push(*partition),
        }
    }
    for partition in unowned {
        let least = members
            .iter()
            .filter(|m| eligible(**m, partition))
            .min_by_key(|m| (shares.get(m).map_or(0, Vec::len), **m));
        if let Some(least) = least {
            shares.entry(*least).or_default().push(partition);
        }
    }
    while let Some((from, at, to)) = next_move(members, &shares, &eligible) {
        let partition = shares.get_mut(&from).map(|share| share.remove(at));
        shares.entry(to).or_default().extend(partition);
    }
    shares.into_iter().flat_map(|(m, share)| share.into_iter().map(move |p| (p, m))).collect()
}

/// Finds the next balancing move: the owner, the index in its share, and the recipient.
fn next_move<P: Copy, M: Copy + Ord>(
    members: &[M],
    shares: &BTreeMap<M, Vec<P>>,
    eligible: &impl Fn(M, P) -> bool,
) -> Option<(M, usize, M)> {
    let size = |m: &M| shares.get(m).map_or(0, Vec::len);
    let mut largest_first = members.to_vec();
    largest_first.sort_by_key(|m| std::cmp::Reverse(size(m)));
    let mut smallest_first = members.to_vec();
    smallest_first.sort_by_key(size);
    for from in &largest_first {
        for to in &smallest_first {
            if size(from) < size(to) + 2 {
                break;
            }
            let share = shares.get(from)?;
            if let Some(at) = share.iter().rposition(|partition| eligible(*to, *partition)) {
                return Some((*from, at, *to));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(assignment: &BTreeMap<u32, u32>, members: &[u32]) -> Vec<usize> {
        members.iter().map(|m| assignment.values().filter(|owner| *owner == m).count()).collect()
    }

    /// The assignment stays balanced and sticky under random joins and leaves.
    #[test]
    fn shares_are_equal_and_no_more_moves_than_must() {
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..200 {
            let partitions = random.u32(0..40);
            let mut owners: BTreeMap<u32, Option<u32>> =
                (0..partitions).map(|p| (p, None)).collect();
            let mut members: Vec<u32> = Vec::new();
            let mut last = 0;
            for _ in 0..20 {
                if members.is_empty() || random.bool() {
                    last += 1;
                    members.push(last);
                } else {
                    let gone = members.swap_remove(random.usize(..members.len()));
                    members.sort_unstable();
                    owners.values_mut().for_each(|o| *o = o.filter(|m| *m != gone));
                }
                let assignment = assign(&members, &owners, |_, _| true);
                if members.is_empty() {
                    assert!(assignment.is_empty());
                    continue;
                }
                assert_eq!(assignment.len(), partitions as usize, "every partition has an owner");
                let sizes = sizes(&assignment, &members);
                let (least, most) = (sizes.iter().min(), sizes.iter().max());
                assert!(most.unwrap_or(&0) - least.unwrap_or(&0) <= 1, "{sizes:?}");
                // At most one member's share moves.
                let moved = owners
                    .iter()
                    .filter(|(p, owner)| owner.is_some_and(|o| assignment.get(p) != Some(&o)))
                    .count();
                let share = partitions as usize / members.len();
                assert!(moved <= share, "{moved} moved, a share is {share}");
                for (partition, owner) in &assignment {
                    owners.insert(*partition, Some(*owner));
                }
            }
        }
    }

    #[test]
    fn a_partition_is_assigned_only_to_an_eligible_member() {
        // Member 1 reads the even partitions and member 2 all of them, except partition 100.
        let owners: BTreeMap<u32, Option<u32>> =
            (0..8).chain([100]).map(|p| (p, Some(2))).collect();
        let eligible = |m: u32, p: u32| p != 100 && (m == 2 || p.is_multiple_of(2));
        let assignment = assign(&[1, 2], &owners, eligible);
        assert_eq!(sizes(&assignment, &[1, 2]), [4, 4]);
        assert!(assignment.iter().all(|(p, m)| eligible(*m, *p)));
        assert!(!assignment.contains_key(&100));
    }
}
