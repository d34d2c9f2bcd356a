//! The stored controls of a subscription, in a text file that is replaced whole.
//!
//! The first line is [`HEADER`], the last is [`END`], and each other has a name, a tab and a value.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use procession_core::{Error, ErrorKind, Version};
use siphasher::sip128::SipHasher13;

use crate::disk::{Disk, DiskFile, read_whole, write_all};
use crate::errors::system;
use crate::sync::IgnorePoison;

/// The start of the name of each such file.
pub(crate) const PREFIX: &str = "controls-";
const HEADER: &str = "procession controls 1\n";
/// Shows that the file is complete.
const END: &str = "end\n";
const LOCK: &str = ".controls.lock";
const NEW: &str = ".controls.new";
const LOCK_WITHIN: Duration = Duration::from_secs(10);

const READ: &str = "read the stored controls";
const WRITE: &str = "change the stored controls";

#[derive(Clone, Debug)]
pub(crate) struct ControlFile {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    path: PathBuf,
}

impl ControlFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, folder: PathBuf, subscription: &str) -> Self {
        let hash = SipHasher13::new().hash(subscription.as_bytes()).as_u128();
        Self::named(disk, folder, &format!("{PREFIX}{hash:032x}"))
    }

    pub(crate) fn named(disk: Arc<dyn Disk>, folder: PathBuf, name: &str) -> Self {
        Self { disk, path: folder.join(name), folder }
    }

    pub(crate) fn is_on_real_disk(&self) -> bool {
        self.disk.is_real()
    }

    pub(crate) fn read(&self) -> Result<BTreeMap<String, String>, Error> {
        let bytes = match self.disk.open_read(&self.path).and_then(|file| read_whole(&*file)) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
            Err(e) => return Err(system(READ, &self.path, e)),
        };
        parse(&bytes).ok_or_else(|| {
            Error::new(ErrorKind::Corrupt, READ).at_path(&self.path).with_hint(
                "the file is damaged or from a newer release; restore it, or delete it to remove all stored pauses \
                 and limits of the subscription",
            )
        })
    }

    /// Blocks until the change is synced.
    pub(crate) fn put(&self, name: String, value: Option<String>) -> Result<(), Error> {
        let _lock = self.lock()?;
        let mut entries = self.read()?;
        match value {
            Some(value) => entries.insert(name, value),
            None => entries.remove(&name),
        };
        let mut text = HEADER.to_owned();
        for (name, value) in &entries {
            _ = writeln!(text, "{name}\t{value}");
        }
        text.push_str(END);
        let new = self.folder.join(NEW);
        let replace = || {
            let file = self.disk.open(&new, true)?;
            file.set_size(0)?;
            write_all(&*file, text.as_bytes(), 0)?;
            file.sync()?;
            self.disk.rename(&new, &self.path)?;
            self.disk.sync_dir(&self.folder)
        };
        replace().map_err(|e| system(WRITE, &self.path, e))
    }

    /// Blocks until the removal is synced.
    pub(crate) fn remove(&self) -> Result<(), Error> {
        match self.disk.unlink(&self.path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| self.disk.sync_dir(&self.folder)),
        }
        .map_err(|e| system(WRITE, &self.path, e))
    }

    /// Excludes the writers of all processes until the result is dropped.
    fn lock(&self) -> Result<Arc<dyn DiskFile>, Error> {
        let (path, started) = (self.folder.join(LOCK), Instant::now());
        let file = self.disk.open(&path, true).map_err(|e| system(WRITE, &path, e))?;
        while !file.try_lock().map_err(|e| system(WRITE, &path, e))? {
            if started.elapsed() > LOCK_WITHIN {
                let hint =
                    "another process has been changing them for 10 s; retry, or end that process";
                return Err(Error::new(ErrorKind::Locked, WRITE).at_path(path).with_hint(hint));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(file)
    }
}

fn parse(bytes: &[u8]) -> Option<BTreeMap<String, String>> {
    let text = str::from_utf8(bytes).ok()?.strip_prefix(HEADER)?.strip_suffix(END)?;
    let entry = |line: &str| line.split_once('\t').map(|(it, of)| (it.to_owned(), of.to_owned()));
    text.lines().map(entry).collect()
}

/// Tells the consumers of the primary that controls may have changed.
#[derive(Debug, Default)]
pub(crate) struct ControlChanges(Mutex<Waiters>);

#[derive(Debug, Default)]
struct Waiters {
    changes: u64,
    /// Dropping one wakes its waiter.
    senders: Vec<oneshot::Sender<()>>,
}

impl ControlChanges {
    pub(crate) fn notify(&self) {
        let mut waiters = self.0.lock().ignore_poison();
        waiters.changes += 1;
        let senders = std::mem::take(&mut waiters.senders);
        drop(waiters);
        drop(senders);
    }

    pub(crate) async fn changed(&self, seen: Version) -> Version {
        loop {
            let (sender, woken) = oneshot::channel();
            {
                let mut waiters = self.0.lock().ignore_poison();
                let version = Version(waiters.changes + 1);
                if version > seen {
                    return version;
                }
                waiters.senders.retain(|it| !it.is_canceled());
                waiters.senders.push(sender);
            }
            _ = woken.await;
        }
    }
}
