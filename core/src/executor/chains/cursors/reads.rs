//! Chooses where the second reader reads next.
//!
//! Groups that run at different speeds drift apart, and each would read the whole backlog. So a group does not leave
//! behind one that is nearly as fast: it waits until that one has room for the next pass. Among very many groups,
//! each pass serves enough of them without that, and they are served in the order in which they ran low.

use super::{Cursors, Group};
use crate::executor::chains::timers::Nanos;
use crate::types::{Budget, Offset};

/// Up to this many groups with a backlog are compared with each other before each read.
const FEW_MAX: usize = if cfg!(test) { 4 } else { 128 };
/// If more groups are low, a read has the full size.
const SIZED_MAX: usize = 16;
/// The most that one pass reads.
const READ_MAX: Budget = Budget::new(4096, 2 << 20);
/// Up to this many groups with a backlog never wait for each other.
const INDEPENDENT_MAX: usize = 3;
/// How many times slower, in tenths, a group may become to share its passes: if the groups run at one or two speeds,
/// and otherwise.
const SLOWDOWN: (u64, u64) = (15, 50);
/// A group that is this many times slower than the fastest is stuck, or reads rarely.
const STUCK: u64 = 125;

/// What a claim needs to have read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Need {
    Nothing,
    /// A group waits for a slower one. That ends by itself if the slower one is stuck.
    Waiting,
    Read(Offset, Budget),
}

impl Cursors {
    /// Whether a group has a backlog in the log, and holds at most this many quarters of `max`.
    pub(in super::super) fn is_any_short(&self, max: Budget, quarters: u64) -> bool {
        let is_short = |index| self.get(index).quarters(max) <= quarters;
        if self.behind.len() > FEW_MAX {
            return self.low.iter().any(|(.., index)| is_short(*index));
        }
        self.behind.iter().any(|(_, index)| is_short(*index))
    }

    /// The read for a [short](Self::is_any_short) group that need not wait.
    pub(in super::super) fn next_read(&self, max: Budget, quarters: u64, now: Nanos) -> Need {
        if self.behind.len() > FEW_MAX {
            return self.next_read_of_many(max);
        }
        let behind = self.behind.iter().map(|(_, index)| self.get(*index));
        // Tenants never wait for others, and none waits for them.
        let pace = |it: &Group| it.pace.per_offset(now).filter(|_| it.tenant.is_none());
        let mut behind: Vec<_> = behind.map(|it| (it, it.quarters(max), pace(it))).collect();
        // Every second read is for the lowest cursor, which takes the others along as it reaches them. In equal turns,
        // they would keep their distance, and each would search the whole log.
        if self.passes.is_multiple_of(2) {
            behind.sort_by_key(|(group, ..)| (group.served, group.cursor));
        }
        let (mut need, mut slowdown) = (Need::Nothing, None);
        for &(group, _, pace) in behind.iter().filter(|(_, held, _)| *held <= quarters) {
            let reach = max.records.saturating_mul(group.pace.stride());
            let slowest = pace.filter(|_| behind.len() > INDEPENDENT_MAX).map(|pace| {
                let paces = || behind.iter().filter_map(|(.., pace)| *pace).collect();
                pace.saturating_mul(*slowdown.get_or_insert_with(|| slowdown_for(paces()))) / 10
            });
            let mut companions = behind.iter().filter(|(other, _, pace)| {
                let distance = group.cursor.get().checked_sub(other.cursor.get());
                distance.is_some_and(|it| it <= reach) && pace.is_some_and(|it| Some(it) <= slowest)
            });
            // The read must not overflow the group with the most records in it.
            let read = companions.try_fold(
                (group.cursor, group.stride()),
                |(from, stride), (other, held, _)| {
                    (*held <= 3).then(|| (from.min(other.cursor), stride.min(other.stride())))
                },
            );
            if let Some((from, stride)) = read {
                return Need::Read(from, read_size(group.limit(group.max(max)), stride));
            }
            need = Need::Waiting;
        }
        need
    }

    /// The read for the group that has been low for the longest. It begins at the groups with room just before that one.
    fn next_read_of_many(&self, max: Budget) -> Need {
        let Some(&(_, cursor, index)) = self.low.first() else { return Need::Nothing };
        let group = self.get(index);
        let size = read_size(group.limit(group.max(max)), group.stride().saturating_mul(2));
        let size = if self.low.len() <= SIZED_MAX { size } else { READ_MAX };
        let near = Offset::new(cursor.get().saturating_sub(size.records / 2));
        let mut before = self.behind.range((near, 0)..(cursor, 0));
        let first = before.find(|(_, index)| self.get(*index).quarters(max) < 4);
        Need::Read(first.map_or(cursor, |(from, _)| *from), size)
    }
}

/// A read that brings a group with this stride a quarter of `max`.
fn read_size(max: Budget, stride: u64) -> Budget {
    max.each(READ_MAX, |max, limit| max.div_ceil(4).saturating_mul(stride).min(limit))
}

/// The [`SLOWDOWN`] among groups with these paces.
pub(super) fn slowdown_for(mut paces: Vec<Nanos>) -> u64 {
    paces.sort_unstable();
    let stuck = paces.first().map_or(0, |fastest| fastest.saturating_mul(STUCK));
    paces.retain(|pace| *pace <= stuck);
    paces.dedup_by(|pace, faster| *pace <= faster.saturating_mul(SLOWDOWN.0) / 10);
    if paces.len() <= 2 { SLOWDOWN.0 } else { SLOWDOWN.1 }
}
