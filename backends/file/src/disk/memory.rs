//! An in-memory disk that simulates power cuts and I/O errors.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::{Disk, DiskFile, Kind, parent};
use crate::sync::IgnorePoison;

/// An in-memory [`Disk`] with fault injection, for tests and simulations.
///
/// At a [`crash`](Self::crash), each unsynced page is independently kept or lost, and a prefix of
/// the unsynced folder changes survives. As on Linux, a failed sync leaves its pages readable and
/// clean, but *not* durable. Clones share the same disk.
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Mutex<World>>);

/// An operation that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultOp {
    /// `write_at`.
    Write,
    /// `write_at`, after writing half of its bytes.
    TornWrite,
    /// `sync` of a file.
    Sync,
    /// `sync_dir`.
    SyncDir,
    /// `rename`.
    Rename,
    /// `unlink`.
    Unlink,
    /// `open` with `create`.
    Create,
    /// `read_at`.
    Read,
    /// `sync` of a file, which reports success although the bytes are lost at the next
    /// [`crash`](MemoryDisk::crash). No log can guarantee durability on such a disk.
    LostSync,
}

/// A failure to inject with [`MemoryDisk::fail`].
#[derive(Clone, Debug)]
pub struct Fault {
    /// The operation that fails.
    pub op: FaultOp,
    /// Only paths that contain this string are affected.
    pub path: String,
    /// The number of matching operations that succeed first.
    pub after: u64,
    /// The kind of the injected error.
    pub kind: io::ErrorKind,
    /// If `true`, every later matching operation fails too; otherwise only one does.
    pub stays: bool,
}

#[derive(Default)]
struct World {
    /// Ordered, so that crashes are deterministic.
    nodes: BTreeMap<u64, Node>,
    names: BTreeMap<PathBuf, Entry>,
    durable: BTreeMap<PathBuf, Entry>,
    pending: Vec<Change>,
    faults: Vec<Fault>,
    /// Bytes by which files may still grow.
    space: Option<u64>,
    /// Operations that change something, so far; the power goes when it reaches `power_off_at`.
    changes: u64,
    power_off_at: Option<u64>,
    /// What is left of a write that the power cuts short: so many 64ths of it.
    last_part: u64,
    next_node: u64,
    /// Handles of an earlier boot fail.
    boot: u64,
}

#[derive(Default)]
struct Node {
    data: Vec<u8>,
    durable: Vec<u8>,
    dirty: Pages,
    locked: bool,
}

#[derive(Clone, Copy)]
enum Entry {
    Folder,
    File(u64),
}

enum Change {
    Put(PathBuf, Entry),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
}

const PAGE: usize = 512;

/// Numbers of pages, in order.
#[derive(Default)]
struct Pages(Vec<u64>);

impl Pages {
    /// From the first to the last, both included.
    fn add(&mut self, first: usize, last: usize) {
        if self.0.len() <= last / 64 {
            self.0.resize(last / 64 + 1, 0);
        }
        for page in first..=last {
            self.0[page / 64] |= 1 << (page % 64);
        }
    }

    fn iter(&self) -> impl Iterator<Item = usize> {
        let bits = |(word, bits): (usize, &u64)| {
            let bits = *bits;
            (0..64).filter(move |bit| bits >> bit & 1 == 1).map(move |bit| word * 64 + bit)
        };
        self.0.iter().enumerate().filter(|(_, bits)| **bits != 0).flat_map(bits)
    }

    fn count(&self) -> usize {
        self.0.iter().map(|bits| bits.count_ones() as usize).sum()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

impl MemoryDisk {
    /// An empty disk with the root folder `/`.
    #[must_use]
    pub fn new() -> Self {
        let disk = Self::default();
        {
            let mut world = disk.world();
            world.names.insert("/".into(), Entry::Folder);
            world.durable.insert("/".into(), Entry::Folder);
        }
        disk
    }

    /// Schedules a fault.
    pub fn fail(&self, fault: Fault) {
        self.world().faults.push(fault);
    }

    /// Clears all faults and the space limit, and restores power.
    pub fn heal(&self) {
        let mut world = self.world();
        world.faults.clear();
        world.space = None;
        world.power_off_at = None;
    }

    /// Limits the total growth of files to `bytes` from now on. `None` removes the limit.
    pub fn space_left(&self, bytes: Option<u64>) {
        self.world().space = bytes;
    }

    /// Cuts the power after `changes` more modifying operations. Later ones fail until
    /// [`crash`](Self::crash) or [`heal`](Self::heal).
    pub fn power_off_after(&self, changes: u64) {
        let mut world = self.world();
        world.power_off_at = Some(world.changes + changes);
        world.last_part = 0;
    }

    /// Like [`power_off_after`](Self::power_off_after), but the interrupted write leaves `part`/64
    /// of its bytes, in whole pages. Follow it with [`heal`](Self::heal) to simulate a process
    /// killed during a write, or with [`crash`](Self::crash) to simulate a power cut.
    pub fn die_after(&self, changes: u64, part: u8) {
        self.power_off_after(changes);
        self.world().last_part = u64::from(part.min(64));
    }

    /// Whether the power is off, so that every modifying operation fails.
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.world().is_off()
    }

    /// The number of unsynced 512-byte pages, which a crash may lose.
    #[must_use]
    pub fn unsynced_pages(&self) -> usize {
        self.world().nodes.values().map(|node| node.dirty.count()).sum()
    }

    /// Flips one bit of a file durably, to simulate corruption at rest. A bit beyond the end is
    /// ignored.
    ///
    /// # Panics
    /// If the file does not exist.
    pub fn flip(&self, path: &Path, bit: u64) {
        let mut world = self.world();
        let Some(Entry::File(id)) = world.names.get(path).copied() else {
            panic!("no file {}", path.display());
        };
        let (at, mask) = ((bit / 8) as usize, 1_u8 << (bit % 8));
        if let Some(node) = world.nodes.get_mut(&id) {
            let Node { data, durable, .. } = node;
            [data, durable]
                .into_iter()
                .filter_map(|bytes| bytes.get_mut(at))
                .for_each(|b| *b ^= mask);
        }
    }

    /// The number of modifying operations so far.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.world().changes
    }

    /// Simulates a power cut and reboot. Open files become invalid, and `seed` determines which
    /// unsynced pages and folder changes survive.
    pub fn crash(&self, seed: u64) {
        let mut world = self.world();
        let mut state = seed | 1;
        let mut coin = move || {
            // xorshift64*
            state ^= state >> 12;
            state ^= state << 25;
            state ^= state >> 27;
            state.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33
        };
        world.boot += 1;
        world.faults.clear();
        world.space = None;
        world.power_off_at = None;
        let pending = std::mem::take(&mut world.pending);
        let keep = coin() as usize % (pending.len() + 1);
        for change in pending.into_iter().take(keep) {
            apply(&mut world.durable, change);
        }
        world.names = world.durable.clone();
        for node in world.nodes.values_mut() {
            node.locked = false;
            let mut data = node.durable.clone();
            for page in std::mem::take(&mut node.dirty).iter() {
                if coin() % 2 == 0 {
                    let (from, to) = (page * PAGE, ((page + 1) * PAGE).min(node.data.len()));
                    if from < to {
                        if data.len() < to {
                            data.resize(to, 0);
                        }
                        data[from..to].copy_from_slice(&node.data[from..to]);
                    }
                }
            }
            node.durable.clone_from(&data);
            node.data = data;
        }
    }

    /// Returns a file's current bytes, including unsynced ones.
    ///
    /// # Panics
    /// If the file does not exist.
    #[must_use]
    pub fn bytes(&self, path: &Path) -> Vec<u8> {
        let world = self.world();
        let Some(Entry::File(id)) = world.names.get(path) else {
            panic!("no file {}", path.display());
        };
        world.nodes[id].data.clone()
    }

    /// Creates or replaces a file durably, creating its parent folder if necessary.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let mut world = self.world();
        let folder = parent(path);
        world.names.insert(folder.clone(), Entry::Folder);
        world.durable.insert(folder, Entry::Folder);
        world.next_node += 1;
        let id = world.next_node;
        let node = Node { data: bytes.to_vec(), durable: bytes.to_vec(), ..Node::default() };
        world.nodes.insert(id, node);
        world.names.insert(path.into(), Entry::File(id));
        world.durable.insert(path.into(), Entry::File(id));
    }

    /// The paths of all files.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        let world = self.world();
        let file = |(p, e): (&PathBuf, &Entry)| matches!(e, Entry::File(_)).then(|| p.clone());
        world.names.iter().filter_map(file).collect()
    }

    /// All files with their bytes, at one moment.
    #[cfg(test)]
    pub(crate) fn image(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let world = self.world();
        let bytes = |(path, entry): (&PathBuf, &Entry)| match entry {
            Entry::File(id) => Some((path.clone(), world.nodes[id].data.clone())),
            Entry::Folder => None,
        };
        world.names.iter().filter_map(bytes).collect()
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock().ignore_poison()
    }
}

impl World {
    fn is_off(&self) -> bool {
        self.power_off_at.is_some_and(|at| self.changes >= at)
    }

    fn check(&mut self, op: FaultOp, path: &Path) -> io::Result<()> {
        if op != FaultOp::Read {
            if self.is_off() {
                return Err(io::Error::other("the power is off"));
            }
            self.changes += 1;
        }
        self.fault(op, path)
    }

    fn fault(&mut self, op: FaultOp, path: &Path) -> io::Result<()> {
        let text = path.to_string_lossy();
        let mut hit = None;
        for (i, fault) in self.faults.iter_mut().enumerate() {
            if fault.op == op && text.contains(&fault.path) {
                if fault.after == 0 {
                    hit = Some(i);
                    break;
                }
                fault.after -= 1;
            }
        }
        let Some(i) = hit else { return Ok(()) };
        let kind = self.faults[i].kind;
        if !self.faults[i].stays {
            self.faults.remove(i);
        }
        Err(io::Error::new(kind, "injected"))
    }

    fn change(&mut self, change: Change) {
        apply(&mut self.names, change.clone_paths());
        self.pending.push(change);
    }
}

impl Change {
    fn clone_paths(&self) -> Self {
        match self {
            Self::Put(path, entry) => Self::Put(path.clone(), *entry),
            Self::Remove(path) => Self::Remove(path.clone()),
            Self::Rename(from, to) => Self::Rename(from.clone(), to.clone()),
        }
    }

    fn folder(&self) -> PathBuf {
        match self {
            Self::Put(path, _) | Self::Remove(path) | Self::Rename(_, path) => parent(path),
        }
    }
}

fn apply(names: &mut BTreeMap<PathBuf, Entry>, change: Change) {
    match change {
        Change::Put(path, entry) => {
            names.insert(path, entry);
        }
        Change::Remove(path) => {
            names.remove(&path);
        }
        Change::Rename(from, to) => {
            if let Some(entry) = names.remove(&from) {
                names.insert(to, entry);
            }
        }
    }
}

impl Disk for MemoryDisk {
    fn free_bytes(&self, _: &Path) -> Option<u64> {
        Some(self.world().space.unwrap_or(u64::MAX))
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let mut world = self.world();
        let node = match world.names.get(path) {
            Some(Entry::File(id)) => *id,
            Some(Entry::Folder) => return Err(io::ErrorKind::IsADirectory.into()),
            None if !create => return Err(io::ErrorKind::NotFound.into()),
            None => {
                world.check(FaultOp::Create, path)?;
                if !matches!(world.names.get(&parent(path)), Some(Entry::Folder)) {
                    return Err(io::ErrorKind::NotFound.into());
                }
                world.next_node += 1;
                let id = world.next_node;
                world.nodes.insert(id, Node::default());
                world.change(Change::Put(path.into(), Entry::File(id)));
                id
            }
        };
        let boot = world.boot;
        let owns_lock = Mutex::new(false);
        Ok(Arc::new(MemoryFile { disk: self.clone(), node, boot, path: path.into(), owns_lock }))
    }

    fn kind(&self, path: &Path) -> io::Result<Kind> {
        Ok(match self.world().names.get(path) {
            None => Kind::Missing,
            Some(Entry::File(_)) => Kind::File,
            Some(Entry::Folder) => Kind::Folder,
        })
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.check(FaultOp::Create, path)?;
        if !matches!(world.names.get(&parent(path)), Some(Entry::Folder)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        if world.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        world.change(Change::Put(path.into(), Entry::Folder));
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let world = self.world();
        let inside = world.names.keys().filter(|p| p.parent() == Some(path));
        Ok(inside.filter_map(|p| Some(p.file_name()?.to_string_lossy().into_owned())).collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.check(FaultOp::Rename, to)?;
        if !world.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        world.change(Change::Rename(from.into(), to.into()));
        Ok(())
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        let mut world = self.world();
        if !world.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        world.check(FaultOp::Unlink, path)?;
        let freed = match world.names.get(path) {
            Some(Entry::File(id)) => world.nodes[id].data.len() as u64,
            _ => 0,
        };
        if let Some(space) = &mut world.space {
            *space += freed;
        }
        world.change(Change::Remove(path.into()));
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.check(FaultOp::SyncDir, path)?;
        let (here, elsewhere): (Vec<_>, Vec<_>) =
            std::mem::take(&mut world.pending).into_iter().partition(|c| c.folder() == path);
        world.pending = elsewhere;
        for change in here {
            apply(&mut world.durable, change);
        }
        Ok(())
    }
}

struct MemoryFile {
    disk: MemoryDisk,
    node: u64,
    boot: u64,
    path: PathBuf,
    owns_lock: Mutex<bool>,
}

impl MemoryFile {
    fn with<T>(
        &self,
        op: Option<FaultOp>,
        f: impl FnOnce(&mut World, u64) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut world = self.disk.world();
        if world.boot != self.boot {
            return Err(io::Error::other("the file was opened before the simulated crash"));
        }
        if let Some(op) = op {
            world.check(op, &self.path)?;
        }
        f(&mut world, self.node)
    }
}

impl MemoryFile {
    /// If this is the write that the power cuts short, writes what comes through of it.
    fn cut_short(&self, buf: &[u8], at: u64) -> io::Result<()> {
        self.with(None, |world, id| {
            let last = world.power_off_at.is_some_and(|off| world.changes + 1 == off);
            if !last || world.last_part == 0 {
                return Ok(());
            }
            let node = world.nodes.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
            let (at, n) = (at as usize, buf.len() * world.last_part as usize / 64);
            // Inside what the file has: it grows only with the whole of a write. And whole pages:
            // what is smaller is never torn.
            let end = (at + n).min(node.data.len()) / PAGE * PAGE;
            let n = end.saturating_sub(at);
            if n > 0 {
                node.data[at..at + n].copy_from_slice(&buf[..n]);
                node.dirty.add(at / PAGE, (at + n - 1) / PAGE);
                world.changes += 1;
            }
            Ok(())
        })
    }
}

impl DiskFile for MemoryFile {
    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize> {
        self.with(Some(FaultOp::Read), |world, id| {
            let data = &world.nodes[&id].data;
            let from = (at as usize).min(data.len());
            let n = buf.len().min(data.len() - from);
            buf[..n].copy_from_slice(&data[from..from + n]);
            Ok(n)
        })
    }

    fn write_at(&self, buf: &[u8], at: u64) -> io::Result<usize> {
        self.cut_short(buf, at)?;
        self.with(Some(FaultOp::Write), |world, id| {
            let torn = world.fault(FaultOp::TornWrite, &self.path).err();
            let World { nodes, space, .. } = world;
            let node = nodes.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
            let at = at as usize;
            let mut n = if torn.is_some() { buf.len() / 2 } else { buf.len() };
            let growth = (at + n).saturating_sub(node.data.len());
            if let Some(space) = space {
                let granted = growth.min(*space as usize);
                *space -= granted as u64;
                n -= growth - granted;
                if n == 0 && !buf.is_empty() {
                    return Err(io::ErrorKind::StorageFull.into());
                }
            }
            if node.data.len() < at + n {
                node.data.resize(at + n, 0);
            }
            node.data[at..at + n].copy_from_slice(&buf[..n]);
            if n > 0 {
                node.dirty.add(at / PAGE, (at + n - 1) / PAGE);
            }
            torn.map_or(Ok(n), Err)
        })
    }

    fn sync(&self) -> io::Result<()> {
        let failed = self.with(Some(FaultOp::Sync), |_, _| Ok(()));
        let boot = self.disk.world().boot;
        if boot != self.boot {
            return failed;
        }
        self.with(None, |world, id| {
            let off = world.is_off();
            let lost = failed.is_ok() && world.fault(FaultOp::LostSync, &self.path).is_err();
            let node = world.nodes.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
            if failed.is_ok() && !lost {
                let Node { data, durable, dirty, .. } = node;
                durable.resize(data.len(), 0);
                for page in dirty.iter() {
                    let (from, to) = (page * PAGE, ((page + 1) * PAGE).min(data.len()));
                    if from < to {
                        durable[from..to].copy_from_slice(&data[from..to]);
                    }
                }
            }
            // Even after a failure the pages count as clean: a second sync proves nothing.
            if !off || failed.is_ok() {
                node.dirty.clear();
            }
            failed
        })
    }

    fn size(&self) -> io::Result<u64> {
        self.with(None, |world, id| Ok(world.nodes[&id].data.len() as u64))
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.with(Some(FaultOp::Write), |world, id| {
            let node = world.nodes.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
            node.data.resize(size as usize, 0);
            Ok(())
        })
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.with(None, |world, id| {
            let node = world.nodes.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
            if node.locked {
                return Ok(false);
            }
            node.locked = true;
            *self.owns_lock.lock().ignore_poison() = true;
            Ok(true)
        })
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        if *self.owns_lock.lock().ignore_poison() {
            let mut world = self.disk.world();
            if world.boot == self.boot
                && let Some(node) = world.nodes.get_mut(&self.node)
            {
                node.locked = false;
            }
        }
    }
}

impl fmt::Debug for MemoryDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryDisk").finish_non_exhaustive()
    }
}

impl fmt::Debug for MemoryFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemoryFile({})", self.path.display())
    }
}
