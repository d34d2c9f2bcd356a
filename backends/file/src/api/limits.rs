//! Reads and changes the stored retention limits, for `procession retention`. Both block.

use std::sync::Arc;
use std::time::Duration;

use procession_core::{CleanupPolicy, Error};

use super::file_reader::FileReader;
use super::options::space::{other_bytes, used_bytes};
use crate::disk::{Disk, RealDisk};
use crate::progress::FILE_BYTES;
use crate::retention::policy::RetentionRules;
use crate::segment::folder::Folder;
use crate::stored_limits;

impl FileReader {
    procession_core::internal! {
        /// # Errors
        /// If their file cannot be read.
        pub fn stored_limits(&self) -> Result<CleanupPolicy, Error> {
            Ok(stored_limits::read(&self.stream().folder)?.cleanup_policy())
        }
    }

    /// The bytes that the volume lacks for the stored limits to take effect before it is full. `None` if it has enough,
    /// or if that is unknown.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub fn missing_bytes(&self) -> Option<u64> {
        let folder = &self.stream().folder;
        let segments = stored_limits::read(folder).ok()?.space_needed(folder.segment_bytes)?;
        let needed = segments.saturating_add(other_bytes(folder.segment_bytes, FILE_BYTES));
        let used = used_bytes(folder, &RealDisk.list(self.path()).ok()?);
        let space = RealDisk.free_bytes(self.path())?.saturating_add(used);
        (needed > space).then(|| needed - space)
    }

    procession_core::internal! {
        /// The next writer that opens the log applies them.
        ///
        /// # Errors
        /// If their file cannot be written.
        pub fn store_limits(&self, age: Option<Duration>, bytes: Option<u64>) -> Result<(), Error> {
            // The reader's own disk refuses writes.
            let folder = Folder::new(
                Arc::new(RealDisk),
                self.path().to_owned(),
                self.stream().folder.segment_bytes,
            );
            stored_limits::write(&folder, RetentionRules { bytes, age, ..RetentionRules::default() })
        }
    }
}
