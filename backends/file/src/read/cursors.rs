//! Remembers where reads ended, so that the next read of a partition continues at that frame.

use std::collections::VecDeque;

use procession_core::Partition;

use crate::segment::index::IndexEntry;

/// Cursors per partition. A read without one starts from the index, up to 64 KiB earlier.
const CURSORS_MAX: usize = 4;

/// For each partition: a segment id, and the position from which to read the entry's offset.
#[derive(Debug, Default)]
pub(super) struct Cursors(Vec<VecDeque<(u64, IndexEntry)>>);

impl Cursors {
    pub(super) fn take(
        &mut self,
        partition: Partition,
        segment: u64,
        offset: u64,
    ) -> Option<IndexEntry> {
        let cursors = self.0.get_mut(partition.get() as usize)?;
        let at = cursors.iter().position(|(id, entry)| (*id, entry.offset) == (segment, offset))?;
        cursors.remove(at).map(|(_, entry)| entry)
    }

    pub(super) fn put(&mut self, partition: Partition, segment: u64, entry: IndexEntry) {
        let at = partition.get() as usize;
        if at >= self.0.len() {
            self.0.resize_with(at + 1, VecDeque::new);
        }
        let cursors = &mut self.0[at];
        cursors.truncate(CURSORS_MAX - 1);
        cursors.push_front((segment, entry));
    }
}
