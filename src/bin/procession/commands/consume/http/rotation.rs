//! Reads the files of the credentials again, so that they can be replaced while the consumer runs.

use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::thread;
use std::time::Duration;

use crate::error::CliError;
use crate::output::{info, note};

const READ_EVERY: Duration = Duration::from_secs(1);

/// The last valid content of a file.
pub(super) struct Rotating<T>(Arc<RwLock<Versions<T>>>);

struct Versions<T> {
    current: Arc<T>,
    previous: Arc<T>,
}

impl<T: PartialEq + Send + Sync + 'static> Rotating<T> {
    /// Calls `read` only once unless `file` is a regular file: a pipe has nothing more.
    pub(super) fn new(
        file: Option<PathBuf>,
        read: impl Fn() -> Result<T, CliError> + Send + 'static,
    ) -> Result<Self, CliError> {
        let current = Arc::new(read()?);
        let versions = Arc::new(RwLock::new(Versions { previous: Arc::clone(&current), current }));
        if let Some(file) = file.filter(|it| it.is_file()) {
            let (versions, name) = (Arc::downgrade(&versions), file.display().to_string());
            let spawned = thread::Builder::new().spawn(move || follow(&versions, &name, read));
            spawned.map_err(|e| format!("cannot start a thread: {e}"))?;
        }
        Ok(Self(versions))
    }

    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner).current)
    }

    /// Those that a running request may have.
    pub(super) fn recent(&self) -> [Arc<T>; 2] {
        let versions = self.0.read().unwrap_or_else(PoisonError::into_inner);
        [&versions.current, &versions.previous].map(Arc::clone)
    }
}

fn follow<T: PartialEq>(
    versions: &Weak<RwLock<Versions<T>>>,
    name: &str,
    read: impl Fn() -> Result<T, CliError>,
) {
    let mut is_failing = false;
    while let Some(versions) = versions.upgrade() {
        thread::sleep(READ_EVERY);
        let result = read();
        let was_failing = std::mem::replace(&mut is_failing, result.is_err());
        match result {
            Ok(new) => {
                let mut versions = versions.write().unwrap_or_else(PoisonError::into_inner);
                if new != *versions.current {
                    versions.previous = std::mem::replace(&mut versions.current, Arc::new(new));
                    drop(versions);
                    info(&format!("using the new content of {name}"));
                }
            }
            Err(_) if was_failing => {}
            Err(error) => note(&format!("{error}; still using the last valid content of {name}")),
        }
    }
}
