//! Commands on a log that belongs to another user.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Signal, geteuid};

use crate::support::Folder;

const SERVICE: u32 = 65_534;

/// The path and, if it is a folder, everything in it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten();
    entries.flat_map(|entry| tree(&entry.unwrap().path())).chain([path.to_owned()]).collect()
}

fn give_to_service(paths: Vec<PathBuf>) {
    paths.iter().for_each(|path| chown(path, Some(SERVICE), Some(SERVICE)).unwrap());
}

#[track_caller]
fn assert_owned_by_service(paths: Vec<PathBuf>) {
    for path in paths {
        let file = fs::metadata(&path).unwrap();
        assert_eq!((file.uid(), file.gid()), (SERVICE, SERVICE), "{path:?}");
    }
}

fn is_root() -> bool {
    let is_root = geteuid().is_root();
    if !is_root {
        eprintln!("skipped: only root can give files to another user");
    }
    is_root
}

#[test]
fn files_and_folders_that_root_creates_belong_to_the_service() {
    if !is_root() {
        return;
    }
    let folder = Folder::new();
    fs::create_dir(folder.path("data")).unwrap();
    folder.send("data/log", &[("a", "1")]);
    give_to_service(tree(&folder.path("data")));
    let words = "consume data/log --subscription s --park data/parked --exec echo started";
    let mut consumer = folder.start(words);
    assert_eq!(consumer.line(), "started");
    folder.ok("resize data/log --partitions 2");
    // Leaves the files of its handle and its member.
    consumer.signal(Signal::KILL);
    consumer.wait();
    // A kill may come between the creation of a temporary file and the change of its owner.
    let is_final = |path: &PathBuf| path.extension().is_none_or(|it| it != "new");
    assert_owned_by_service(tree(&folder.path("data")).into_iter().filter(is_final).collect());
}

#[test]
fn new_files_get_the_owner_and_mode_of_the_log_in_a_folder_of_root() {
    if !is_root() {
        return;
    }
    let folder = Folder::new();
    folder.send("log", &[("a", "1")]);
    let files = || tree(&folder.path("log")).into_iter().filter(|it| it.is_file()).collect();
    give_to_service(files());
    fs::set_permissions(folder.path("log/meta"), fs::Permissions::from_mode(0o660)).unwrap();
    folder.pipe("k\na\n", "send log --key k").ok();
    assert_owned_by_service(files());
    assert_eq!(fs::metadata(folder.path("log/clean-shutdown")).unwrap().mode() & 0o777, 0o660);
}

#[test]
fn an_error_names_the_file_that_belongs_to_another_user() {
    if !is_root() {
        return;
    }
    let folder = Folder::new();
    folder.send("log", &[("a", "1")]);
    folder.write("log/spare.seg", "");
    give_to_service(tree(&folder.path("log")));
    // The service may be unable to reach the build folder. With `fs::copy`, starting the copy could fail with ETXTBSY.
    let program = folder.path("procession");
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_procession")).arg(&program).status();
    assert!(copied.unwrap().success());
    for path in [folder.path("."), program.clone()] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    for name in ["spare.seg", "lock"] {
        chown(folder.path("log").join(name), Some(0), Some(0)).unwrap();
        let mut consume = Command::new(&program);
        consume.args("consume log --subscription s --until-end".split(' '));
        let output = consume.current_dir(folder.path(".")).uid(SERVICE).gid(SERVICE).output();
        let error = String::from_utf8(output.unwrap().stderr).unwrap();
        assert!(error.contains(&format!("{name}\" belongs to user 0")), "{error}");
    }
}
