//! Sticky, balanced partition assignment.

use crate::sorted_map::SortedMap;
use crate::types::{LogUuid, Partition};

/// A partition identified by its log's UUID, because members may number their logs differently.
pub(super) type LogPartition = (LogUuid, Partition);

/// Assigns each partition to an eligible member. Current owners keep their partitions, unless one
/// has at least two more than a member that could take one over. That member takes one of the log
/// in which the two differ most, so that a busy log is shared too.
///
/// `eligible` says whether a member reads a partition's log; a partition without an eligible member
/// stays unassigned. Deterministic; O(partitions x members x logs).
pub(super) fn assign<L: Copy + Ord, N: Copy + Ord, M: Copy + Ord>(
    members: &[M],
    owners: &SortedMap<(L, N), Option<M>>,
    eligible: impl Fn(M, (L, N)) -> bool,
) -> SortedMap<(L, N), M> {
    let mut shares: SortedMap<M, Share<L, N>> =
        members.iter().map(|m| (*m, Share::new())).collect();
    let mut unowned = Vec::new();
    for (partition, owner) in owners {
        match owner.filter(|m| shares.contains_key(m) && eligible(*m, *partition)) {
            Some(owner) => add(&mut shares, owner, *partition),
            None => unowned.push(*partition),
        }
    }
    for partition in unowned {
        let readers = shares.iter().filter(|(m, _)| eligible(**m, partition));
        if let Some((&least, _)) = readers.min_by_key(|(_, it)| (size(it), count(it, &partition.0)))
        {
            add(&mut shares, least, partition);
        }
    }
    while let Some((from, partition, to)) = next_move(members, &shares, &eligible) {
        shares.get_mut(&from).and_then(|share| share.get_mut(&partition.0)?.pop());
        add(&mut shares, to, partition);
    }
    let partitions = |(log, numbers): (L, Vec<N>)| numbers.into_iter().map(move |it| (log, it));
    let owned =
        |(m, share): (M, Share<L, N>)| share.into_iter().flat_map(partitions).map(move |p| (p, m));
    shares.into_iter().flat_map(owned).collect()
}

/// A member's partitions, by log.
type Share<L, N> = SortedMap<L, Vec<N>>;

fn add<L: Ord, N, M: Ord>(
    shares: &mut SortedMap<M, Share<L, N>>,
    member: M,
    (log, number): (L, N),
) {
    shares.get_or_insert_default(member).get_or_insert_default(log).push(number);
}

fn size<L, N>(share: &Share<L, N>) -> usize {
    share.values().map(Vec::len).sum()
}

fn count<L: Ord, N>(share: &Share<L, N>, log: &L) -> usize {
    share.get(log).map_or(0, Vec::len)
}

/// Finds the next balancing move: the owner, its last partition of a log, and the recipient.
fn next_move<L: Copy + Ord, N: Copy, M: Copy + Ord>(
    members: &[M],
    shares: &SortedMap<M, Share<L, N>>,
    eligible: &impl Fn(M, (L, N)) -> bool,
) -> Option<(M, (L, N), M)> {
    let mut largest_first: Vec<_> =
        members.iter().filter_map(|m| Some((m, shares.get(m)?))).collect();
    let mut smallest_first = largest_first.clone();
    largest_first.sort_by_key(|(_, share)| std::cmp::Reverse(size(share)));
    smallest_first.sort_by_key(|(_, share)| size(share));
    for &(from, large) in &largest_first {
        for &(to, small) in &smallest_first {
            if size(large) < size(small) + 2 {
                break;
            }
            let last = large.iter().filter_map(|(log, numbers)| Some((*log, *numbers.last()?)));
            let surplus =
                |(log, _): &(L, N)| count(large, log) as isize - count(small, log) as isize;
            if let Some(partition) = last.filter(|it| eligible(*to, *it)).max_by_key(surplus) {
                return Some((*from, partition, *to));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(assignment: &SortedMap<(u32, u32), u32>, members: &[u32]) -> Vec<usize> {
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
            let mut owners: SortedMap<(u32, u32), Option<u32>> =
                (0..partitions).map(|p| ((p % 3, p), None)).collect();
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
        // Member 1 reads log 0 and member 2 logs 0 and 1. Nobody reads log 2.
        let partitions = (0..8).map(|p| (p % 2, p)).chain([(2, 100)]);
        let owners = partitions.map(|it| (it, Some(2))).collect();
        let eligible = |m: u32, (log, _): (u32, u32)| log < m;
        let assignment = assign(&[1, 2], &owners, eligible);
        assert_eq!(sizes(&assignment, &[1, 2]), [4, 4]);
        assert!(assignment.iter().all(|(p, m)| eligible(*m, *p)));
        assert!(!assignment.contains_key(&(2, 100)));
    }

    #[test]
    fn a_new_member_gets_its_share_of_each_log() {
        let owners = (0..16).map(|p| ((p / 8, p % 8), Some(1))).collect();
        let mut assignment = assign(&[1, 2], &owners, |_, _| true);
        assignment.retain(|(log, _), _| *log == 0);
        assert_eq!(sizes(&assignment, &[1, 2]), [4, 4]);
    }
}
