//! The socket file in a log's folder: its name, its permissions and its removal.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use procession_core::random_u64;

use super::protocol::FolderId;
use crate::segment::folder::LOCK;

/// With a dot, so that it does not count as the content of a folder, and shell patterns such as `log/*` skip it.
pub(crate) const SOCKET: &str = ".socket";
/// A folder that only the primary's user can enter. The socket is bound there, and moved once it has its permissions.
const STAGING: &str = ".socket.new";

/// Binds the socket of a folder whose lock this process holds, replacing a stale one. A failure is logged.
pub(crate) fn bind(folder: &Path) -> Option<Arc<Listener>> {
    Listener::bind(folder).inspect_err(|e| warn_unserved(folder, e)).ok().map(Arc::new)
}

pub(super) fn warn_unserved(folder: &Path, cause: &io::Error) {
    tracing::warn!(
        "cannot serve the socket {:?} ({cause}); other processes, such as the CLI, cannot change the log while it \
         is open; in Rust, `socket(false)` turns this warning off",
        folder.join(SOCKET)
    );
}

/// A bound socket. Drop it before the log's lock is released: it removes the file.
#[derive(Debug)]
pub(crate) struct Listener {
    socket: UnixListener,
    path: PathBuf,
    file: (u64, u64),
    folder: FolderId,
}

impl Listener {
    pub(crate) fn bind(folder: &Path) -> io::Result<Self> {
        let staging = folder.join(STAGING);
        // Left only by a crash. If it cannot be removed, creating it fails.
        let _ = fs::remove_dir_all(&staging);
        DirBuilder::new().mode(0o700).create(&staging)?;
        let bound = Self::bind_in(folder, &staging);
        let _ = fs::remove_dir_all(&staging);
        bound
    }

    fn bind_in(folder: &Path, staging: &Path) -> io::Result<Self> {
        let socket = with_short_path(staging, |path| UnixListener::bind(path))?;
        socket.set_nonblocking(true)?;
        let (staged, path) = (staging.join(SOCKET), folder.join(SOCKET));
        let (lock, parent) = (fs::metadata(folder.join(LOCK))?, fs::metadata(folder)?);
        // Only root can change the owner. `mode` allows for a group that was not changed.
        let _ = lchown(&staged, Some(lock.uid()), Some(lock.gid()))
            .or_else(|_| lchown(&staged, None, Some(lock.gid())));
        let file = fs::symlink_metadata(&staged)?;
        fs::set_permissions(&staged, Permissions::from_mode(mode(&file, [&lock, &parent])))?;
        fs::rename(&staged, &path)?;
        Ok(Self { socket, path, file: id(&file), folder: id(&parent) })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) const fn socket(&self) -> &UnixListener {
        &self.socket
    }

    pub(super) const fn folder(&self) -> FolderId {
        self.folder
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // If the folder was moved, the path may belong to another log by now.
        if fs::symlink_metadata(&self.path).is_ok_and(|found| id(&found) == self.file) {
            // A stale socket is harmless.
            let _ = fs::remove_file(&self.path);
        }
    }
}

pub(crate) fn connect(folder: &Path) -> io::Result<UnixStream> {
    with_short_path(folder, |path| UnixStream::connect(path))
}

pub(crate) fn folder_id(folder: &Path) -> io::Result<FolderId> {
    fs::metadata(folder).map(|found| id(&found))
}

fn id(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

/// Connecting needs write permission on the socket. The group and others get it only if they may write all of `files`.
fn mode(socket: &Metadata, files: [&Metadata; 2]) -> u32 {
    let group = files.iter().all(|file| file.gid() == socket.gid() && file.mode() & 0o020 != 0);
    match (group, files.iter().all(|file| file.mode() & 0o022 == 0o022)) {
        (_, true) => 0o666,
        (true, false) => 0o660,
        (false, false) => 0o600,
    }
}

/// Calls `open` with a path to the socket in `folder` that fits into a socket address, about 100 bytes.
fn with_short_path<T>(folder: &Path, open: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let path = folder.join(SOCKET);
    if SocketAddr::from_pathname(&path).is_ok() {
        return open(&path);
    }
    let handle = File::open(folder)?;
    let alias = PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()));
    if alias.is_dir() {
        return open(&alias.join(SOCKET));
    }
    let link = PathBuf::from(format!("/tmp/procession-{:x}", random_u64()));
    symlink(std::path::absolute(folder)?, &link)?;
    let opened = open(&link.join(SOCKET));
    let _ = fs::remove_file(link);
    opened
}
