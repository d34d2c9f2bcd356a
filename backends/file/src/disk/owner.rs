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
    use std::fs::{self, File, Permissions};
    use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
    use std::path::Path;

    use rustix::fs::{Mode, OFlags};

    use crate::disk::parent;
    use crate::format::meta::META;

    /// Gives a new file the owner, group and mode of the log's metadata, because the log's folder may be a volume that
    /// belongs to root. A folder, and a file without metadata beside it, get the owner of the folder that holds them.
    ///
    /// Only root can change the owner, and some file systems can change nothing, so failures are ignored.
    pub(super) fn inherit(new: &File, path: &Path) {
        let folder = parent(path);
        let Ok(own) = new.metadata() else { return };
        let meta = fs::metadata(folder.join(META)).ok();
        let Some(meta) = meta.filter(|meta| meta.is_file() && own.is_file()) else {
            if let Some(folder) = fs::metadata(folder).ok().filter(|it| it.uid() != own.uid()) {
                let _ = fchown(new, Some(folder.uid()), Some(folder.gid()));
            }
            return;
        };
        let has_group = (own.uid(), own.gid()) == (meta.uid(), meta.gid())
            || fchown(new, Some(meta.uid()), Some(meta.gid())).is_ok()
            || fchown(new, None, Some(meta.gid())).is_ok();
        // The rights of the log's group are not for another group.
        if has_group {
            let _ = new.set_permissions(Permissions::from_mode((meta.mode() & 0o666) | 0o600));
        }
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
