//! Gives the consumers of a log their stored controls.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use procession_core::production::decode_controls;
use procession_core::{Control, ControlStore, Error, Log, Position, Version, spawn_blocking};

use super::file_reader::FileReader;
use super::log::{Backend, FileLog};
use crate::controls::ControlFile;
use crate::disk::RealDisk;

impl FileReader {
    /// The stored pauses and limits of a subscription. For the CLI.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub fn stored_controls(&self, subscription: &str) -> Result<Vec<Control>, Error> {
        let file = ControlFile::new(Arc::new(RealDisk), self.path().to_owned(), subscription);
        Ok(decode_controls(&file.read()?))
    }
}

pub(super) struct FileControls {
    log: FileLog,
    file: ControlFile,
}

impl FileControls {
    pub(super) fn new(log: &FileLog, subscription: &str) -> Self {
        let disk = match log.backend() {
            Backend::Local(log) => Arc::clone(&log.handles.stream.folder.disk),
            Backend::Shared(_) => Arc::new(RealDisk),
        };
        Self { file: ControlFile::new(disk, log.path().to_owned(), subscription), log: log.clone() }
    }

    pub(super) async fn remove(&self) -> Result<(), Error> {
        self.write(|file| file.remove()).await
    }

    async fn write(
        &self,
        change: impl FnOnce(&ControlFile) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        if !self.file.is_on_real_disk() {
            // A simulation replays only without threads.
            return change(&self.file);
        }
        let file = self.file.clone();
        spawn_blocking("change the stored controls", move || change(&file)).await
    }
}

#[async_trait]
impl ControlStore for FileControls {
    /// The file is small, and usually missing, so it is read on the caller's thread.
    async fn load(&self) -> Result<BTreeMap<String, String>, Error> {
        self.file.read()
    }

    async fn put(&self, name: &str, value: Option<&str>) -> Result<(), Error> {
        let (name, value) = (name.to_owned(), value.map(str::to_owned));
        self.write(move |file| file.put(name, value)).await?;
        match self.log.backend() {
            Backend::Local(log) => log.handles.stream.folder.control_changes.notify(),
            // This request makes the primary's own consumers read the file.
            Backend::Shared(log) => _ = log.ends(Position::End).await?,
        }
        Ok(())
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        Ok(match self.log.backend() {
            Backend::Local(log) => log.handles.stream.folder.control_changes.changed(seen).await,
            // Nothing announces the changes of other processes, so the consumer polls.
            Backend::Shared(_) => Version(seen.0 + 1),
        })
    }
}
