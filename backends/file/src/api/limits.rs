//! Reads and changes the stored retention limits, for `procession retention`. Both block.

use std::sync::Arc;
use std::time::Duration;

use procession_core::{CleanupPolicy, Error};

use super::file_reader::FileReader;
use crate::disk::RealDisk;
use crate::retention::policy::RetentionRules;
use crate::segment::folder::Folder;
use crate::stored_limits;

#[doc(hidden)]
impl FileReader {
    /// # Errors
    /// If their file cannot be read.
    pub fn stored_limits(&self) -> Result<CleanupPolicy, Error> {
        Ok(stored_limits::read(&self.stream().folder)?.cleanup_policy())
    }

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
