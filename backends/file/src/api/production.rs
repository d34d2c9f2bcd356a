//! Opens, creates and checks the park log of a subscription. The source's folder stores its controls and progress.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use procession_core::production::{LETTERS_RETAIN_FOR, Past, Role, Setup, shell_word};
use procession_core::{BoxFuture, ConsumerBuilder, Error, Log, OffsetStore, spawn_blocking};

use super::file_reader::FileReader;
use super::log::FileLog;
use super::options::OpenOptions;
use crate::disk::owner::prepare_like;
use crate::errors::system;
use crate::segment::folder::META;

const OPERATION: &str = "set up the park log";

impl FileLog {
    /// Like [`subscribe`](Self::subscribe), with the park log and the settings that a consumer needs in production.
    /// Later calls on the builder override the settings.
    ///
    /// It opens the log in the folder `NAME-parked` beside this log's folder, and creates it if it is missing. That is
    /// the log of `procession init`, so the CLI finds it. It keeps parked records, and finished ones for 7 days. On
    /// Unix, it gets this log's owner and permissions, and any number of consumers and processes share it. It closes
    /// with the consumer.
    ///
    /// A record that fails permanently or exhausts its retries has its key [parked](procession_core::Policy::Park).
    ///
    /// # Cancel safety
    /// If the future is dropped, the park log may have been created. The call can be repeated.
    ///
    /// # Errors
    /// [`Config`](procession_core::ErrorKind::Config) if the park log holds other records, or if it is missing and:
    /// - the progress has parked keys;
    /// - it would be on another file system than this log, as when this log's folder is the root of a volume.
    ///
    /// Otherwise those of [`open_blocking`](OpenOptions::open_blocking).
    pub async fn subscribe_for_production(
        &self,
        name: impl Into<Arc<str>>,
    ) -> Result<ConsumerBuilder, Error> {
        self.production_builder(name.into()).await
    }

    #[inline(never)]
    fn production_builder(&self, name: Arc<str>) -> BoxFuture<'_, Result<ConsumerBuilder, Error>> {
        Box::pin(async move {
            let mut setup = Setup::new(name)?;
            let builder = self.subscribe(Arc::clone(setup.subscription()));
            let parked =
                self.park_log(&Role::Parked.log_name(setup.subscription()), &mut setup).await?;
            Ok(builder.with_checked_park_log(setup.finish(parked)?))
        })
    }

    procession_core::internal! {
        /// Returns the park log `name` beside this source, unless it may not be created. For the CLI.
        pub async fn park_log(&self, name: &str, setup: &mut Setup) -> Result<Option<Self>, Error> {
            let source = Source { path: self.path(), log: self, store: &self.store() };
            let Some(path) = source.ensure_park_log(name, setup).await? else { return Ok(None) };
            let log = source.options_for(&path).share_if_possible().await?;
            setup.check_content(name, &log).await;
            setup.check_retention(&path.display().to_string(), log.cleanup_policy());
            setup.check_size(&log, self);
            Ok(Some(log))
        }
    }

    procession_core::internal! {
        /// Gives this log's owner and permissions to the log that will be created at `path`, if there is none. For the CLI.
        pub async fn lend_permissions(&self, path: &Path) -> Result<(), Error> {
            lend_permissions(self.path(), path).await
        }
    }
}

impl FileReader {
    procession_core::internal! {
        /// Like [`FileLog::park_log`], but it locks no existing log. For `procession init`.
        pub async fn park_log(&self, name: &str, setup: &mut Setup) -> Result<Option<Self>, Error> {
            let source = Source { path: self.path(), log: self, store: &self.store_snapshot().await? };
            let Some(path) = source.ensure_park_log(name, setup).await? else { return Ok(None) };
            let log = FileLog::open(&path).read_only().await?;
            setup.check_content(name, &log).await;
            setup.check_retention(&path.display().to_string(), log.stored_limits()?);
            Ok(Some(log))
        }
    }
}

impl OpenOptions {
    procession_core::internal! {
        /// Opens the log as `shared()` does. Where there are no sockets, it takes the lock. Also for the CLI.
        pub async fn share_if_possible(self) -> Result<FileLog, Error> {
            #[cfg(unix)]
            match self.clone().shared().await {
                Err(error) if error.kind() == procession_core::ErrorKind::Unsupported => {}
                shared => return shared,
            }
            self.await
        }
    }
}

/// A source log that is open for writing, or only for reading.
struct Source<'a> {
    path: &'a Path,
    log: &'a dyn Log,
    store: &'a dyn OffsetStore,
}

/// Where a park log is, or would be.
struct Place {
    path: PathBuf,
    is_source: bool,
    has_log: bool,
    /// It has no folder yet, and its parent is on another file system than the source.
    is_outside_volume: bool,
}

impl Source<'_> {
    /// Creates the park log if it is missing. Returns its folder, unless it may not be created.
    async fn ensure_park_log(
        &self,
        name: &str,
        setup: &mut Setup,
    ) -> Result<Option<PathBuf>, Error> {
        // In this order, because another process may create the log and park a key in between.
        let past = Past::read(self.store, self.log, setup.subscription()).await?;
        let (source, folder) = (self.path.to_owned(), name.to_owned());
        let place = spawn_blocking(OPERATION, move || Place::find(&source, &folder)).await?;
        let location = shell_word(&place.path.display().to_string());
        if place.is_source {
            return Err(setup.name_is_taken(name));
        }
        if place.has_log {
            setup.add(Role::Parked, name);
            return Ok(Some(place.path));
        }
        if !setup.may_create(Role::Parked, name, past, &format!("procession create {location}")) {
            return Ok(None);
        }
        if place.is_outside_volume {
            setup.add(Role::Parked, name);
            setup.refuse(format!(
                "the park log {location} would be on another file system than its source, so a new container could \
                 lose it; move the source into a folder of its volume, or mount a persistent volume at {location}"
            ));
            return Ok(None);
        }
        lend_permissions(self.path, &place.path).await?;
        self.options_for(&place.path).share_if_possible().await?.close().await?;
        let log = FileLog::open(&place.path).read_only().await?;
        spawn_blocking(OPERATION, move || log.store_limits(Some(LETTERS_RETAIN_FOR), None)).await?;
        setup.add_created(Role::Parked, name, past);
        Ok(Some(place.path))
    }

    fn options_for(&self, park_log: &Path) -> OpenOptions {
        FileLog::open(park_log).with_room_for(self.log.info().record_bytes_max)
    }
}

impl Place {
    fn find(source: &Path, name: &str) -> Result<Self, Error> {
        let source = source.canonicalize().map_err(|error| system(OPERATION, source, error))?;
        let path = FileLog::sibling_path(&source, name);
        let parent = path.parent().unwrap_or(&path);
        Ok(Self {
            is_source: path.canonicalize().is_ok_and(|it| it == source),
            has_log: path.join(META).exists(),
            is_outside_volume: !path.exists() && device_of(parent) != device_of(&source),
            path,
        })
    }
}

async fn lend_permissions(source: &Path, path: &Path) -> Result<(), Error> {
    const OPERATION: &str = "create the log";
    let (source, path) = (source.to_owned(), path.to_owned());
    let prepare =
        move || prepare_like(&path, &source).map_err(|error| system(OPERATION, &path, error));
    spawn_blocking(OPERATION, prepare).await
}

#[cfg(unix)]
fn device_of(path: &Path) -> Option<u64> {
    use std::os::unix::fs::MetadataExt;
    path.metadata().ok().map(|it| it.dev())
}

#[cfg(not(unix))]
const fn device_of(_: &Path) -> Option<u64> {
    None
}
