//! Opens the logs beside a log, and reads one as a stream.

use std::path::{Path, PathBuf};

use procession_core::{Error, ErrorKind, Log, Records, spawn_blocking};

use super::file_reader::FileReader;
use super::log::FileLog;

const OPERATION: &str = "open a sibling log";

impl FileLog {
    /// Opens the log in the folder `name` beside this log's folder. A missing one is created with default settings, and
    /// with room for this log's records. On Unix, it gets this log's owner and permissions, and is
    /// [shared](crate::OpenOptions::shared).
    ///
    /// # Cancel safety
    /// If the future is dropped, the log may have been created. The call can be repeated.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) if `name` is a path. Otherwise those of
    /// [`open_blocking`](crate::OpenOptions::open_blocking).
    pub async fn sibling(&self, name: &str) -> Result<Self, Error> {
        if Path::new(name).file_name().is_none_or(|last| last != name) {
            let hint = format!("{name:?} is not the name of a folder; open a path with `open`");
            return Err(Error::new(ErrorKind::Config, OPERATION).with_hint(hint));
        }
        let own = self.path().to_owned();
        let name = name.to_owned();
        let path = spawn_blocking(OPERATION, move || Ok(Self::sibling_path(&own, &name))).await?;
        self.lend_permissions(&path).await?;
        Self::open(path).with_room_for(self.info().record_bytes_max).share_if_possible().await
    }

    procession_core::internal! {
        /// The folder of the [sibling](Self::sibling) `name` of the log at `path`. It depends neither on the working
        /// directory nor on a link through which that log was opened. Blocks.
        #[must_use]
        pub fn sibling_path(path: &Path, name: &str) -> PathBuf {
            // If the log is missing, opening it reports that.
            path.canonicalize().as_deref().unwrap_or(path).with_file_name(name)
        }
    }

    /// Reads all records as a stream, without a subscription.
    pub fn records(&self) -> Records {
        Records::new(self.clone())
    }
}

impl FileReader {
    /// Reads all records as a stream.
    pub fn records(&self) -> Records {
        Records::new(self.clone())
    }
}
