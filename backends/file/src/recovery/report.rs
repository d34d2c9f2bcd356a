//! What recovery found.

use std::path::PathBuf;

use procession_core::Offset;

/// What recovery found and repaired, returned by [`FileLog::recovery`](crate::FileLog::recovery).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// The log was newly created.
    pub created: bool,
    /// The log had been closed cleanly and needed no recovery.
    pub clean: bool,
    /// The number of records that were not known to be synced, and were therefore verified,
    /// rewritten and synced.
    pub rewritten_records: u64,
    /// The number of bytes discarded after the last complete record: a write torn by the crash.
    /// They can have been acknowledged as synced only if the disk lost synced data.
    pub cut_bytes: u64,
    /// Whether the discarded bytes may have been acknowledged, because the files do not show either
    /// way.
    pub cut_may_have_been_acknowledged: bool,
    /// Damaged ranges of synced data that `skip_corruption(true)` quarantined.
    pub quarantined: Vec<Quarantined>,
    /// Partitions whose committed progress is ahead of the log. Consumers read only synced records,
    /// so either finished records were lost with a deleted or truncated segment, or the progress
    /// was committed manually.
    pub progress_ahead: Vec<ProgressAhead>,
    /// The ids of segments that were missing but not removed by retention, and that
    /// `skip_corruption(true)` skipped. Their records are lost, and they now count as removed. If
    /// they were the newest segments, their ids are reused, as are those of their offsets that no
    /// progress covers.
    pub segments_missing: Vec<u64>,
    /// The number of missing or damaged index files that were rebuilt.
    pub indexes_rebuilt: u64,
}

impl RecoveryReport {
    pub(super) const fn cut(&mut self, bytes: u64) {
        (self.cut_bytes, self.cut_may_have_been_acknowledged) = (bytes, bytes > 0);
    }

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

/// A partition whose committed progress is ahead of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProgressAhead {
    /// The partition.
    pub partition: u32,
    /// The end offset found in the log.
    pub end: Offset,
    /// The end of the committed progress. The next record gets this offset.
    pub named: Offset,
}

/// A damaged byte range that was copied to the `quarantine` folder.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Quarantined {
    /// The damaged file.
    pub file: PathBuf,
    /// The position of the first damaged byte.
    pub at: u64,
    /// The length in bytes.
    pub bytes: u64,
    /// The path of the copy.
    pub copy: PathBuf,
}
