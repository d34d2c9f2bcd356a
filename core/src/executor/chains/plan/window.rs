//! Decides whether isolating groups can make room in a claim's window.

use super::lag::Choice;
use super::tuning::{BUSY_RECORDS_MIN, FREED_MIN, MOSTLY, SINGLES_MIN};
use crate::types::Budget;

/// Whether the member has only a few groups with one record each, which need no sampling.
#[inline]
pub(crate) fn are_few_singles(records: u64, groups: usize, budget: Budget) -> bool {
    records <= SINGLES_MIN.min(MOSTLY.of(budget.records)).min(groups as u64)
}

/// Whether the backlog that keeps the workers busy has so many groups that none delays another.
pub(crate) fn is_wide_backlog(records: u64, runnable_groups: usize) -> bool {
    records < BUSY_RECORDS_MIN * runnable_groups.max(1) as u64
}

/// The length from which isolating a group helps. A cursor takes more of the progress than the hole of a single
/// record. But it is no range, and its record counts against the budget of the isolated groups.
pub(crate) const fn length_to_isolate(
    is_progress_unlimited: bool,
    is_squeezed: bool,
    ranges: usize,
    ranges_max: usize,
) -> u32 {
    let frees_room = is_squeezed || ranges as u64 >= MOSTLY.of(ranges_max as u64);
    if is_progress_unlimited && frees_room { 1 } else { 2 }
}

pub(crate) const fn frees_ranges(before: usize, after: usize) -> bool {
    (after as u64) < FREED_MIN.rest_of(before as u64)
}

/// Whether a full window stays full. Of the records that it has `held`, `sampled` are in groups that may be isolated.
pub(crate) const fn is_blocked(choice: &Choice, sampled: u64, held: u64) -> bool {
    choice.too_many || choice.chains.is_empty() && sampled < MOSTLY.of(held)
}
