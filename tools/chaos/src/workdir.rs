//! The folder of a run. The log has a small file system of its own in it, which can be filled safely.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A folder with a small file system in it. Dropped, that is unmounted; the folder stays.
#[derive(Debug)]
pub(crate) struct Workdir {
    folder: PathBuf,
    mounted: bool,
    ballast: Option<File>,
}

/// The file that fills the disk. It is beside the log.
pub(crate) const BALLAST: &str = "ballast";

/// What it will be: ext4 in a file where that can be had, else one in memory.
const KINDS: [&str; 2] = ["ext4", "tmpfs"];

impl Workdir {
    /// Prepares an empty folder. Where nothing can be mounted, says why, and the disk will never be
    /// full.
    pub(crate) fn prepare(folder: &Path, bytes: u64) -> io::Result<(Self, Result<&str, String>)> {
        let mut workdir = Self { folder: folder.to_owned(), mounted: false, ballast: None };
        fs::create_dir_all(workdir.disk())?;
        let mut reasons = Vec::new();
        for kind in KINDS {
            match workdir.mount(kind, bytes) {
                Ok(()) => {
                    workdir.mounted = true;
                    return Ok((workdir, Ok(kind)));
                }
                Err(why) => reasons.push(format!("{kind}: {why}")),
            }
        }
        Ok((workdir, Err(reasons.join("; "))))
    }

    /// The folder of the log.
    pub(crate) fn log(&self) -> PathBuf {
        self.disk().join("log")
    }

    /// Where lives write their histories: not on the disk that fills up.
    pub(crate) fn life(&self) -> PathBuf {
        self.folder.join("life.jsonl")
    }

    /// Whether the disk can be filled.
    pub(crate) const fn can_fill(&self) -> bool {
        self.mounted
    }

    /// Takes all the room there is, also what was freed since the last call.
    pub(crate) fn fill(&mut self) -> io::Result<()> {
        if self.ballast.is_none() {
            self.ballast = Some(File::create(self.disk().join(BALLAST))?);
        }
        let Some(ballast) = &self.ballast else { return Ok(()) };
        let (mut length, mut step) = (ballast.metadata()?.len(), 64 << 20);
        while step >= SMALLEST {
            match take(ballast, length, step) {
                Ok(()) => length += step,
                Err(e) if e.kind() == io::ErrorKind::StorageFull => step /= 2,
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// Gives the room back.
    pub(crate) fn make_room(&mut self) -> io::Result<()> {
        match self.ballast.take() {
            Some(_) => fs::remove_file(self.disk().join(BALLAST)),
            None => Ok(()),
        }
    }

    fn disk(&self) -> PathBuf {
        self.folder.join("disk")
    }

    fn mount(&self, kind: &str, bytes: u64) -> Result<(), String> {
        let disk = self.disk();
        if kind == "tmpfs" {
            let size = format!("size={bytes}");
            return run(Command::new("mount").args(["-t", kind, "-o", &size, kind]).arg(disk));
        }
        let image = self.folder.join("disk.img");
        File::create(&image).and_then(|file| file.set_len(bytes)).map_err(|e| e.to_string())?;
        // Nothing is kept back for root, who could not be stopped by a full disk otherwise.
        let made = run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image));
        let mounted = made
            .and_then(|()| run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(disk)));
        if mounted.is_err() {
            let _ = fs::remove_file(&image);
        }
        mounted
    }
}

/// The least that is taken at once: a block.
const SMALLEST: u64 = 4096;

#[cfg(target_os = "linux")]
fn take(file: &File, from: u64, bytes: u64) -> io::Result<()> {
    Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), from, bytes)?)
}

#[cfg(not(target_os = "linux"))]
fn take(mut file: &File, from: u64, bytes: u64) -> io::Result<()> {
    use std::io::{Seek as _, SeekFrom, Write as _};
    file.seek(SeekFrom::Start(from))?;
    file.write_all(&vec![1; bytes as usize])
}

fn run(command: &mut Command) -> Result<(), String> {
    match command.output() {
        Ok(done) if done.status.success() => Ok(()),
        Ok(done) => {
            let said = String::from_utf8_lossy(&done.stderr);
            Err(said.lines().next().unwrap_or("no reason given").to_owned())
        }
        Err(e) => Err(format!("{}: {e}", command.get_program().display())),
    }
}

impl Drop for Workdir {
    fn drop(&mut self) {
        if self.mounted {
            self.ballast = None;
            let disk = self.disk();
            if run(Command::new("umount").arg(&disk)).is_err() {
                // Something still holds a file there: it goes with the last one.
                let _ = run(Command::new("umount").arg("-l").arg(&disk));
            }
        }
    }
}

/// Goes on in a mount namespace of its own, where that can be had: what is mounted there vanishes
/// with the last process in it, however that ends. Returns only if it cannot be had.
pub(crate) fn exec_in_mount_namespace(
    args: impl Iterator<Item = std::ffi::OsString>,
) -> io::Result<()> {
    use std::os::unix::process::CommandExt as _;

    let root: &[&str] = &["--mount", "--propagation", "private"];
    let user: &[&str] = &["--user", "--map-root-user", "--mount", "--propagation", "private"];
    let works = |how: &[&str]| run(Command::new("unshare").args(how).args(["--", "true"])).is_ok();
    let Some(how) = [root, user].into_iter().find(|how| works(how)) else { return Ok(()) };
    let me = std::env::current_exe()?;
    Err(Command::new("unshare").args(how).arg("--").arg(me).args(args).exec())
}
