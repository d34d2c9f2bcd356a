//! Options for retention and open files.

use std::time::Duration;

use super::OpenOptions;

impl OpenOptions {
    /// Keeps the newest segments that total at least `bytes` on disk, including the active one, and
    /// removes older ones. Default: no limit. If [`retain_for`](Self::retain_for) is also set, a
    /// segment is removed when either limit applies.
    ///
    /// Without any retention option, the log applies the limits that `procession retention` has stored.
    ///
    /// Retention runs in the background and removes whole segments. It keeps any segment with a
    /// record that a subscription in this log's progress store has not finished, unless
    /// [`trim_unfinished`](Self::trim_unfinished) is set. Newer, finished segments are still
    /// removed, which leaves up to 1,024 gaps in the offsets. A subscription from
    /// [`subscribe`](crate::FileLog::subscribe) also counts if it has a
    /// [custom store](procession_core::ConsumerBuilder::store).
    ///
    /// ```
    /// # use procession_core::*;
    /// # use procession_file::FileLog;
    /// # let folder = tempfile::tempdir().unwrap();
    /// # futures::executor::block_on(async {
    /// let log = FileLog::open(folder.path().join("permits"))
    ///     .segment_bytes(64 << 10).record_bytes_max(4 << 10)
    ///     .retain_bytes(256 << 10)
    ///     .await?;
    /// for i in 0..400 {
    ///     log.producer().send(Record::new(format!("case-{}", i % 7), vec![7; 2000])).await?;
    /// }
    /// let trimmed = log.trim().await?; // do not wait for background retention
    /// assert!(trimmed.earliest.iter().any(|earliest| *earliest > Offset::ZERO));
    /// assert!(trimmed.pinned_by.is_empty(), "no subscription pins a segment");
    /// # Ok::<_, Box<dyn std::error::Error>>(()) }).unwrap();
    /// ```
    ///
    /// # Durability
    /// The removal of a segment is synced before its file is deleted.
    ///
    /// # Disk space
    /// The next segment must fit before an old one is removed. So the volume needs two segments,
    /// plus `bytes` if that is more than one segment. With `retain_for`, it needs two segments plus
    /// what is appended in that time.
    ///
    /// A new log that does not fit is refused with `Full` and the space needed. An existing log, or
    /// one whose `bytes` exceed the whole volume, opens with a warning. The check counts neither
    /// indexes nor segments with unfinished records. On systems other than Linux, it checks only
    /// that two segments of a new log fit.
    pub const fn retain_bytes(mut self, bytes: u64) -> Self {
        self.rules.bytes = Some(bytes);
        self
    }

    /// Removes segments whose records are all older than `age`, by log time. Default: no limit. The
    /// active segment is never removed. Otherwise this behaves like
    /// [`retain_bytes`](Self::retain_bytes).
    ///
    /// A dead-letter or park log starts a new segment after a quarter of `age`. It keeps its oldest unfinished letter,
    /// and all later records.
    ///
    /// If the wall clock jumps forward, segments expire early.
    pub const fn retain_for(mut self, age: Duration) -> Self {
        self.rules.age = Some(age);
        self
    }

    /// Sets whether retention also removes records that a subscription has not finished. Default:
    /// `false`. Such a subscription fails with [`Trimmed`](procession_core::ErrorKind::Trimmed)
    /// when it reaches them.
    pub const fn trim_unfinished(mut self, also: bool) -> Self {
        self.rules.unfinished = also;
        self
    }

    /// Deletes the progress of a subscription that has had no live member in this process and no
    /// claim or commit for `time`, by the wall clock. Default: never. An expired subscription pins
    /// no segments, and starts over if it is used again. Its epochs are kept, so earlier members
    /// stay fenced.
    ///
    /// Expiry may take up to an eighth longer than `time`. [`FileLog::trim`](crate::FileLog::trim)
    /// reports the expired names. Only members started with
    /// [`FileLog::subscribe`](crate::FileLog::subscribe) count as live; for others, only claims and
    /// commits count.
    pub const fn expire_subscriptions_after(mut self, time: Duration) -> Self {
        self.rules.expire = Some(time);
        self
    }

    /// Sets how many segment files stay open for reading. Default: 64; minimum: 4. Beyond that, the
    /// least recently read file is closed. A log uses about six more descriptors: the lock, two
    /// progress files, the active segment, and one or two temporary ones.
    pub const fn open_files_max(mut self, files: usize) -> Self {
        self.open_files_max = files;
        self
    }
}
