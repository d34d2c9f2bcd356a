//! When each member was frozen or blocked, which is all that excuses a zombie under the strict rule.

use std::ops::Range;

use crate::hash::Map;

/// The lines from each `pause` to its `resume`, by member, ascending. A pause that lasts ends at `u64::MAX`.
#[derive(Debug, Default)]
pub(super) struct Pauses(Map<u32, Vec<Range<u64>>>);

impl Pauses {
    pub(super) fn pause(&mut self, member: u32, line: u64) {
        let pauses = self.0.entry(member).or_default();
        if pauses.last().is_none_or(|last| last.end != u64::MAX) {
            pauses.push(line..u64::MAX);
        }
    }

    /// Also for a crash, because a later process may have the same name.
    pub(super) fn resume(&mut self, member: u32, line: u64) {
        if let Some(last) = self.0.get_mut(&member).and_then(|pauses| pauses.last_mut()) {
            last.end = last.end.min(line);
        }
    }

    /// Whether the member was paused at any of these lines.
    pub(super) fn any_within(&self, member: u32, lines: Range<u64>) -> bool {
        let Some(pauses) = self.0.get(&member) else { return false };
        let earlier = &pauses[..pauses.partition_point(|pause| pause.start < lines.end)];
        earlier.last().is_some_and(|pause| pause.end > lines.start)
    }
}
