//! What verification found.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;

use procession_core::{Offset, Partition};

/// Bounds the memory of a report.
const DAMAGE_MAX: usize = 10_000;

/// The result of [`ReadOnlyOptions::verify`](crate::ReadOnlyOptions::verify).
///
/// In an index or a progress file, only the first damaged place is listed. A missing index is not
/// damage. Damage in the last records of a partition has no offsets, because they come from the
/// intact records around it. After a crash, damage in the last write looks like a torn write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifyReport {
    /// The number of segment files checked.
    pub segments: u64,
    /// The number of intact records.
    pub records: u64,
    /// The number of synced bytes checked in the segments.
    pub bytes: u64,
    /// Bytes after the last complete record that are not known to be synced: a write in progress, or one that a
    /// crash tore and the next open removes. They are not damage.
    pub torn_bytes: u64,
    /// The first 10,000 damaged places.
    pub damage: Vec<Damage>,
    /// The number of further damaged places.
    pub damage_omitted: u64,
}

/// A damaged place in a file, or a missing file. `Display` prints it on one line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The file.
    pub file: PathBuf,
    /// The position in bytes of the header, record or entry that is damaged. `None` if the whole file is affected.
    pub at: Option<u64>,
    /// The number of bytes up to the next intact record or header, if known.
    pub bytes: Option<u64>,
    /// The offsets that cannot be read, as far as the intact records around them show. A range that spans several
    /// damaged places is listed with the first.
    pub offsets: Vec<(Partition, Range<Offset>)>,
    /// What is wrong.
    pub cause: String,
}

impl VerifyReport {
    /// Whether no damage was found.
    #[must_use]
    pub const fn is_intact(&self) -> bool {
        self.damage.is_empty()
    }

    /// The other files cannot be checked without the metadata.
    pub(crate) fn without_meta(file: PathBuf) -> Self {
        let cause = "the metadata is missing or damaged, so no other file was checked";
        Self { damage: vec![Damage::new(file, None, cause)], ..Self::default() }
    }

    pub(super) fn add(&mut self, damage: Damage) {
        match self.damage.len() < DAMAGE_MAX {
            true => self.damage.push(damage),
            false => self.damage_omitted += 1,
        }
    }
}

impl Damage {
    pub(super) fn new(file: PathBuf, at: Option<u64>, cause: impl Into<String>) -> Self {
        Self { file, at, bytes: None, offsets: Vec::new(), cause: cause.into() }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.file.display())?;
        match (self.at, self.bytes) {
            (Some(at), Some(bytes)) => write!(f, "{bytes} bytes at byte {at}: ")?,
            (Some(at), None) => write!(f, "byte {at}: ")?,
            (None, _) => {}
        }
        f.write_str(&self.cause)?;
        for (partition, Range { start, end }) in &self.offsets {
            match end.get().saturating_sub(1) {
                last if last == start.get() => {
                    write!(f, "; partition {partition}, offset {start}")?;
                }
                last => write!(f, "; partition {partition}, offsets {start} to {last}")?,
            }
        }
        Ok(())
    }
}
