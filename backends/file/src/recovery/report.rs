//! What recovery found.

use std::path::PathBuf;

use procession_core::Offset;

/// What opening a log had to do, for people and for tests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// The log was new.
    pub created: bool,
    /// The log had been closed in order, so there was nothing to recover.
    pub clean: bool,
    /// Records whose last write was not proven durable: they were read back, rewritten and synced.
    pub rewritten_records: u64,
    /// Bytes behind the last whole record that were cut: a write that the crash tore. They may have
    /// been acknowledged only if the disk lost what it had called synced.
    pub cut_bytes: u64,
    /// Whether what was cut may have been acknowledged: there was no proof either way.
    pub cut_may_have_been_acknowledged: bool,
    /// Damaged bytes below the proven position, set aside with `skip_corruption(true)`.
    pub quarantined: Vec<Quarantined>,
    /// Partitions in which progress names offsets that the log does not hold. Progress is only made
    /// of what was synced, so records that were finished are gone: a segment was deleted or cut, or
    /// progress was committed by hand.
    pub progress_ahead: Vec<ProgressAhead>,
    /// Numbers of segments that were missing without having been removed by retention, and were
    /// given up with `skip_corruption(true)`. Their records are lost. From now on they count as
    /// removed. If they were the newest, their numbers, and those of their offsets that no progress
    /// names, are used again.
    pub segments_missing: Vec<u64>,
    /// Index files that were missing or damaged, and rebuilt.
    pub indexes_rebuilt: u64,
}

impl RecoveryReport {
    /// Logs what was lost or repaired.
    pub(crate) fn log(&self, log: &str) {
        if !self.segments_missing.is_empty() {
            let segments = &self.segments_missing;
            tracing::warn!(log, ?segments, "skipped missing segments; their records are lost");
        }
        for Quarantined { file, at, bytes, copy } in &self.quarantined {
            tracing::warn!(log, ?file, at, bytes, ?copy, "skipped damaged records");
        }
        for ProgressAhead { partition, end, named } in &self.progress_ahead {
            tracing::warn!(log, partition, %end, %named, "progress is ahead of the log; records may be lost");
        }
        if !self.created && !self.clean {
            let Self { rewritten_records, cut_bytes, .. } = self;
            tracing::info!(
                log,
                rewritten_records,
                cut_bytes,
                "recovered after an unclean shutdown"
            );
        }
    }
}

/// Progress that names more than the log holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProgressAhead {
    /// In which partition.
    pub partition: u32,
    /// Where the log ends.
    pub end: Offset,
    /// Up to where progress goes; the next record gets this offset.
    pub named: Offset,
}

/// Damaged bytes that were set aside.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Quarantined {
    /// In which file they were.
    pub file: PathBuf,
    /// From which byte on.
    pub at: u64,
    /// How many.
    pub bytes: u64,
    /// Where the copy is.
    pub copy: PathBuf,
}
