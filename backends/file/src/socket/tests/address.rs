//! The socket file: its path, permissions and identity.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::ErrorKind;

use super::support::{append, assert_error, connect, contents, open, options, outcome};
use crate::FileLog;
use crate::disk::MemoryDisk;
use crate::socket::address::SOCKET;

#[test]
fn a_path_longer_than_a_socket_address_works_and_closing_removes_the_socket() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("x".repeat(200));
    let log = options(&path).open_blocking().unwrap();
    assert_eq!(outcome(append(&connect(&path).unwrap(), 0)).unwrap(), 0);
    drop(log);
    let mut names = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(!names.any(|name| name.to_string_lossy().starts_with(SOCKET)));
}

#[test]
fn a_log_opens_without_a_socket_if_it_is_off_simulated_or_cannot_be_bound() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("log");
    let unserved = |log: FileLog| {
        outcome(append(&log, 0)).unwrap();
        let impatient = options(&path).shared().timeout(Duration::from_millis(100));
        assert_error(
            &impatient.open_blocking().unwrap_err(),
            ErrorKind::Locked,
            "serves no socket",
        );
    };
    unserved(options(&path).socket(false).open_blocking().unwrap());
    assert!(!path.join(SOCKET).exists());

    // The same path on a simulated disk.
    let disk = Arc::new(MemoryDisk::new());
    for folder in path.ancestors().collect::<Vec<_>>().iter().rev() {
        let _ = crate::disk::Disk::create_dir(&*disk, folder);
    }
    let simulated = options(&path).disk(disk);
    assert_error(
        &simulated.clone().shared().open_blocking().unwrap_err(),
        ErrorKind::Config,
        "needs a socket",
    );
    let _simulated = simulated.open_blocking().unwrap();
    assert!(!path.join(SOCKET).exists());

    fs::create_dir(path.join(SOCKET)).unwrap();
    unserved(options(&path).open_blocking().unwrap());
    assert_error(&connect(&path).unwrap_err(), ErrorKind::Unsupported, "cannot bind");
}

#[test]
fn the_socket_is_writable_only_for_those_who_may_write_the_log() {
    let (_parent, log) = open();
    let path = log.path().to_owned();
    drop(log);
    for (folder, lock, socket) in
        [(0o755, 0o644, 0o600), (0o775, 0o664, 0o660), (0o755, 0o666, 0o600), (0o777, 0o666, 0o666)]
    {
        fs::set_permissions(&path, Permissions::from_mode(folder)).unwrap();
        fs::set_permissions(path.join("lock"), Permissions::from_mode(lock)).unwrap();
        let _log = options(&path).open_blocking().unwrap();
        assert_eq!(fs::metadata(path.join(SOCKET)).unwrap().permissions().mode() & 0o777, socket);
    }
}

#[test]
fn a_copy_or_backup_never_reaches_the_primary_of_the_original() {
    let (parent, log) = open();
    outcome(append(&log, 0)).unwrap();
    // Both fail if the log renames its spare segment meanwhile, and copy the rest.
    let script = "cp -r log copy; tar cf log.tar log; mkdir unpacked && tar xf log.tar -C unpacked";
    let copied = Command::new("sh").args(["-c", script]).current_dir(&parent).output().unwrap();
    assert!(copied.status.success(), "{copied:?}");
    block_on(log.backup(parent.path().join("backup"))).unwrap();
    assert!(block_on(FileLog::open(log.path()).read_only().verify()).unwrap().is_intact());
    for name in ["copy", "unpacked/log", "backup"] {
        let path = parent.path().join(name);
        assert!(connect(&path).unwrap().is_primary());

        let unserved = options(&path).socket(false).open_blocking().unwrap();
        symlink(log.path().join(SOCKET), path.join(SOCKET)).unwrap();
        assert_error(&connect(&path).unwrap_err(), ErrorKind::Mismatch, "another folder");
        drop(unserved);

        let copy = options(&path).open_blocking().unwrap();
        outcome(append(&connect(&path).unwrap(), 1)).unwrap();
        assert_eq!(contents(&copy), [0, 1]);
    }
    assert_eq!(contents(&connect(log.path()).unwrap()), [0]);
}

#[test]
fn a_folder_that_was_moved_while_open_is_refused_and_its_successor_keeps_its_socket() {
    let (parent, log) = open();
    let (path, moved) = (log.path().to_owned(), parent.path().join("moved"));
    // Created elsewhere, because the open log may still put its spare segment into an empty folder at its path.
    let next = parent.path().join("next");
    drop(options(&next).open_blocking().unwrap());
    fs::rename(&path, &moved).unwrap();
    assert_error(&connect(&moved).unwrap_err(), ErrorKind::Mismatch, "before it was moved");
    fs::rename(&next, &path).unwrap();
    let _successor = options(&path).open_blocking().unwrap();
    drop(log);
    assert_eq!(outcome(append(&connect(&path).unwrap(), 0)).unwrap(), 0);
}
