//! Checks at open that the volume is large enough for retention to ever remove a segment.

use std::io;

use procession_core::{Error, ErrorKind};

use super::OpenOptions;
use crate::disk::zero_fill;
use crate::errors::{is_full, system};
use crate::segment::folder::{Folder, UNFINISHED};

impl OpenOptions {
    /// Refuses a new log that would fill the volume and stay full. An existing log must open so
    /// that it can be consumed; it gets a warning. `names` are the entries of the folder.
    pub(super) fn check_space(&self, folder: &Folder, names: &[String]) -> Result<(), Error> {
        let Some(segments) = self.rules.space_needed(self.segment_bytes) else { return Ok(()) };
        let other = other_bytes(self.segment_bytes, self.progress_bytes);
        let needed = segments.saturating_add(other);
        let new = !names.iter().any(|name| Folder::parse(name).is_some());
        let refuse = match self.disk.free_bytes(&self.path) {
            Some(free) => {
                let mut space = free;
                if space < needed {
                    space = space.saturating_add(used_bytes(folder, names));
                }
                if space >= needed {
                    return Ok(());
                }
                // A size limit beyond the whole volume acts like no limit, which is allowed.
                new && (self.rules.age.is_some() || self.rules.bytes <= Some(space))
            }
            None if new => match probe(folder, 2 * self.segment_bytes + other) {
                Err(e) if is_full(&e) => true,
                probed => return probed.map_err(|e| system("create the log", &self.path, e)),
            },
            None => return Ok(()),
        };
        let hint = format!(
            "the volume is too small for retention to free any space: with `segment_bytes({})` \
             the log needs {} MiB; add space, or lower `segment_bytes` or `retain_bytes`",
            self.segment_bytes,
            needed.div_ceil(1 << 20)
        );
        if refuse {
            return Err(self.error(ErrorKind::Full).with_hint(hint));
        }
        tracing::warn!(folder = %self.path.display(), "{hint}");
        Ok(())
    }
}

/// The bytes that a log needs beside its segments. The last term is for the small files.
pub(crate) const fn other_bytes(segment_bytes: u64, progress_bytes: usize) -> u64 {
    2 * progress_bytes as u64 + segment_bytes / 64
}

/// The size of these entries of the folder.
pub(crate) fn used_bytes(folder: &Folder, names: &[String]) -> u64 {
    names.iter().filter_map(|name| folder.file_size(&folder.at(name)).ok()).sum()
}

/// Finds out whether `bytes` fit by writing them.
fn probe(folder: &Folder, bytes: u64) -> io::Result<()> {
    let path = folder.at(UNFINISHED);
    let filled = zero_fill(&*folder.disk.open(&path, true)?, 0..bytes);
    folder.unlink(&path)?;
    filled
}
