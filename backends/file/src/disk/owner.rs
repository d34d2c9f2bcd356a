//! Creates files and folders so that the log's owner can use them, whichever user this process runs as.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::Path;

/// Opens a file for reading and writing, and creates it if it is missing.
pub(crate) fn open_or_create(path: &Path) -> io::Result<File> {
    match create_new(path) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
            writable().create(true).truncate(false).open(path).map_err(|e| with_owner(path, e))
        }
        created => created,
    }
}

/// Creates a file for reading and writing. It never follows a link, so only a new file changes its owner.
pub(crate) fn create_new(path: &Path) -> io::Result<File> {
    let file = writable().create_new(true).open(path).map_err(|e| with_owner(path, e))?;
    #[cfg(unix)]
    unix::inherit(&file, path);
    Ok(file)
}

pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    fs::create_dir(path).map_err(|e| with_owner(path, e))?;
    #[cfg(unix)]
    unix::open_dir(path).iter().for_each(|folder| unix::inherit(folder, path));
    Ok(())
}

/// Like [`create_dir`], with missing parents. The folder may exist.
#[cfg(unix)]
pub(crate) fn create_dir_all(path: &Path) -> io::Result<()> {
    let missing: Vec<_> =
        path.ancestors().take_while(|it| *it != Path::new("") && !it.is_dir()).collect();
    missing
        .into_iter()
        .rev()
        .try_for_each(|it| create_dir(it).or_else(|e| it.is_dir().then_some(()).ok_or(e)))
}

/// Prepares the folder of a new log that will hold records of the log in `source`, so that the same users can read both.
/// It leaves a folder alone that is not empty, and a path at which no folder can be created.
pub(crate) fn prepare_like(path: &Path, source: &Path) -> io::Result<()> {
    #[cfg(unix)]
    unix::prepare_like(path, source).map_err(|e| with_owner(path, e))?;
    let _ = (path, source);
    Ok(())
}

pub(super) fn writable() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    options
}

/// Adds to a permission error the file, or else its folder, with the owner and the mode.
pub(super) fn with_owner(path: &Path, cause: io::Error) -> io::Error {
    #[cfg(unix)]
    if cause.kind() == io::ErrorKind::PermissionDenied
        && let Some(owner) = unix::describe(path).or_else(|| unix::describe(&super::parent(path)))
    {
        return io::Error::new(cause.kind(), format!("{owner}: {cause}"));
    }
    let _ = path;
    cause
}

#[cfg(unix)]
mod unix {
    use std::fs::{self, DirBuilder, File, Metadata, Permissions};
    use std::io::{self, ErrorKind};
    use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
    use std::path::Path;

    use rustix::fs::{Mode, OFlags};

    use crate::disk::parent;
    use crate::format::meta::META;
    use crate::format::names::{LOCK, QUARANTINE, is_system_entry};

    const GROUP: u32 = 0o070;
    const OTHERS: u32 = 0o007;

    /// Gives a new file the owner, group and mode of the log's metadata, because the log's folder may be a volume that
    /// belongs to root. Until there is metadata, the lock file stands in for it. A folder, and a file with neither beside
    /// it, get the owner of the folder that holds them.
    ///
    /// Only root can change the owner, and some file systems can change nothing, so failures are ignored.
    pub(super) fn inherit(new: &File, path: &Path) {
        let folder = parent(path);
        let Ok(own) = new.metadata() else { return };
        let log = if folder.ends_with(QUARANTINE) { parent(&folder) } else { folder.clone() };
        let models = [folder.join(META), log.join(META), folder.join(LOCK)];
        let meta =
            models.iter().filter(|model| *model != path).find_map(|model| fs::metadata(model).ok());
        let Some(meta) = meta.filter(|meta| meta.is_file() && own.is_file()) else {
            if let Some(folder) = fs::metadata(folder).ok().filter(|it| it.uid() != own.uid()) {
                let _ = fchown(new, Some(folder.uid()), Some(folder.gid()));
            }
            return;
        };
        // The rights of the log's group are not for another group.
        if take_owner(new, &own, &meta) {
            let _ = new.set_permissions(Permissions::from_mode((meta.mode() & 0o666) | 0o600));
        }
    }

    /// Creates the folder like that of `source`, and the lock file like its metadata. The other files inherit from that.
    /// Both start private, so a crash or a failed change exposes nothing.
    pub(super) fn prepare_like(path: &Path, source: &Path) -> io::Result<()> {
        let (model, meta) = (fs::metadata(source)?, fs::metadata(source.join(META))?);
        if DirBuilder::new().mode(0o700).create(path).is_ok() {
            if let Some(folder) = open_dir(path) {
                imitate(&folder, &model, (model.mode() & 0o3777) | 0o700)?;
            }
            File::open(parent(path))?.sync_all()?;
        }
        let is_empty = fs::read_dir(path).is_ok_and(|entries| {
            entries.flatten().all(|entry| is_system_entry(&entry.file_name().to_string_lossy()))
        });
        if !is_empty {
            return Ok(());
        }
        // A folder that existed, such as a volume, may admit users whom that of the source keeps out.
        let is_kept_out = |class: &u32| model.mode() & class & 0o111 == 0;
        let kept_out: u32 = [GROUP, OTHERS].into_iter().filter(is_kept_out).sum();
        match super::writable().create_new(true).mode(0o600).open(path.join(LOCK)) {
            Ok(lock) => imitate(&lock, &meta, (meta.mode() & 0o666 & !kept_out) | 0o600),
            Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(()),
            Err(e) => Err(e),
        }
    }

    /// Gives `new` the owner and group of `model`, and `mode` without the rights of a group that it cannot have.
    fn imitate(new: &File, model: &Metadata, mode: u32) -> io::Result<()> {
        let mode = if take_owner(new, &new.metadata()?, model) { mode } else { mode & !GROUP };
        let _ = new.set_permissions(Permissions::from_mode(mode));
        Ok(())
    }

    /// Gives `new` the owner and group of `model`, or else only the group. Returns whether it has that group.
    fn take_owner(new: &File, own: &Metadata, model: &Metadata) -> bool {
        (own.uid(), own.gid()) == (model.uid(), model.gid())
            || fchown(new, Some(model.uid()), Some(model.gid())).is_ok()
            || fchown(new, None, Some(model.gid())).is_ok()
    }

    pub(super) fn open_dir(path: &Path) -> Option<File> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::open(path, flags, Mode::empty()).ok().map(File::from)
    }

    pub(super) fn describe(path: &Path) -> Option<String> {
        let file = fs::metadata(path).ok()?;
        let (user, group, mode) = (file.uid(), file.gid(), file.mode() & 0o777);
        Some(format!("{path:?} belongs to user {user} and group {group}, and has mode {mode:o}"))
    }
}
