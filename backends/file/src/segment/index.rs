//! The index of a sealed segment: a cache next to it, rebuilt by a scan when it is lost.
//!
//! ```text
//!  0          8      10     12       16         32           40       44       48       52      56
//!  +----------+------+------+--------+----------+------------+--------+--------+--------+-------+
//!  | PRCNINDX | vers.| 0    | end    | log UUID | segment id | filter | sparse | groups | crc   |
//!  +----------+------+------+--------+----------+------------+--------+--------+--------+-------+
//!  filter: bits by group hash | crc · sparse: partition, batch, frame (u32), offset (u64) | crc
//!  groups: 44 bytes each, by hash:
//!  +--------+----------+--------+-----------+--------+---------+---------+-----+
//!  | hash   | sequence | offset | partition | key at | key len | key crc | crc |
//!  +--------+----------+--------+-----------+--------+---------+---------+-----+
//!  keys
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, read_full, read_whole, write_all};
use crate::format::{VERSION, array, put, u16_at, u32_at, u64_at};
use crate::segment::lookup::{GroupLast, Lookup};

const MAGIC: [u8; 8] = *b"PRCNINDX";
const HEAD: usize = 56;
const SLOT: usize = 44;
const ENTRY: usize = 20;
/// The minimum distance in bytes between two index entries of a partition.
const SPACING: u32 = if cfg!(test) { 512 } else { 64 * 1024 };

/// Maps some offsets of each partition to their positions in the segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SparseIndex(Vec<Vec<IndexEntry>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    pub(crate) offset: u64,
    /// Where the batch header of the frame begins.
    pub(crate) batch: u32,
    /// Where the frame begins.
    pub(crate) frame: u32,
}

impl SparseIndex {
    pub(crate) fn new(partitions: usize) -> Self {
        Self(vec![Vec::new(); partitions])
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.0
            .iter()
            .map(|sparse_index| {
                size_of_val(sparse_index) + sparse_index.capacity() * size_of::<IndexEntry>()
            })
            .sum()
    }

    /// Adds an entry if it is far enough from the partition's last one.
    #[inline]
    pub(crate) fn add(&mut self, partition: u32, entry: IndexEntry) {
        if partition as usize >= self.0.len() {
            // A resize has added the partition.
            self.0.resize_with(partition as usize + 1, Vec::new);
        }
        let sparse_index = &mut self.0[partition as usize];
        if sparse_index.last().is_none_or(|last| entry.frame >= last.frame.saturating_add(SPACING))
        {
            sparse_index.push(entry);
        }
    }

    /// Appends the additional entries of `newer`, a later state of the same index.
    pub(crate) fn catch_up(&mut self, newer: &Self) {
        self.0.resize_with(newer.0.len(), Vec::new);
        for (sparse_index, newer) in self.0.iter_mut().zip(&newer.0) {
            sparse_index.extend_from_slice(newer.get(sparse_index.len()..).unwrap_or_default());
        }
    }

    /// All entries, with their partitions.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (u32, &IndexEntry)> {
        (0..).zip(&self.0).flat_map(|(partition, list)| list.iter().map(move |it| (partition, it)))
    }

    /// The last entry at or before an offset.
    pub(crate) fn before(&self, partition: u32, offset: u64) -> Option<IndexEntry> {
        let sparse_index = self.0.get(partition as usize)?;
        let at = sparse_index.partition_point(|entry| entry.offset <= offset);
        // Nothing at or before it: the partition's first frame, if it has one.
        sparse_index.get(at.saturating_sub(1)).copied()
    }
}

/// A Bloom filter over the groups of one segment.
#[derive(Clone, Debug)]
struct Filter(Vec<u8>);

impl Filter {
    fn of(groups: &[GroupLast]) -> Self {
        // Ten bits per group and four probes give about 1% false positives.
        let mut filter = Self(vec![0; (groups.len() * 10).div_ceil(8).max(1)]);
        for group in groups {
            for bit in Self::bits(group.hash, filter.0.len()) {
                filter.0[bit / 8] |= 1 << (bit % 8);
            }
        }
        filter
    }

    fn may_have(&self, hash: u64) -> bool {
        Self::bits(hash, self.0.len()).all(|bit| self.0[bit / 8] & (1 << (bit % 8)) != 0)
    }

    fn bits(hash: u64, bytes: usize) -> impl Iterator<Item = usize> {
        let step = hash.rotate_left(32) | 1;
        let bits = bytes as u64 * 8;
        (0..4_u64).map(move |i| (hash.wrapping_add(step.wrapping_mul(i)) % bits) as usize)
    }
}

/// The groups of a sealed segment, on disk behind a filter in memory.
#[derive(Debug)]
pub(crate) struct GroupsFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    filter: Filter,
    count: u64,
    slots_at: u64,
}

/// Writes the index of a segment. Synced before it gets its name: only its head is checked when a
/// log opens, so a half-written one must not be found.
pub(crate) fn write(
    disk: &dyn Disk,
    path: &Path,
    log: u128,
    segment: u64,
    end: u64,
    sparse_index: &SparseIndex,
    groups: &mut Vec<GroupLast>,
) -> io::Result<()> {
    groups.sort_unstable_by(|a, b| a.hash.cmp(&b.hash).then_with(|| a.key.cmp(&b.key)));
    groups.dedup_by(|a, b| a.hash == b.hash && a.partition == b.partition && a.key == b.key);
    let filter = Filter::of(groups);
    let entry_count: usize = sparse_index.0.iter().map(Vec::len).sum();
    let mut out = vec![0; HEAD];
    put(&mut out, 0, &MAGIC);
    put(&mut out, 8, &VERSION.to_le_bytes());
    put(&mut out, 12, &(end as u32).to_le_bytes());
    put(&mut out, 16, &log.to_le_bytes());
    put(&mut out, 32, &segment.to_le_bytes());
    put(&mut out, 40, &(filter.0.len() as u32).to_le_bytes());
    put(&mut out, 44, &(entry_count as u32).to_le_bytes());
    put(&mut out, 48, &(groups.len() as u32).to_le_bytes());
    let crc = crc32c::crc32c(&out[..52]);
    put(&mut out, 52, &crc.to_le_bytes());
    section(&mut out, &filter.0);
    let mut encoded = Vec::with_capacity(entry_count * ENTRY);
    for (partition, sparse_index) in sparse_index.0.iter().enumerate() {
        for entry in sparse_index {
            encoded.extend_from_slice(&(partition as u32).to_le_bytes());
            encoded.extend_from_slice(&entry.batch.to_le_bytes());
            encoded.extend_from_slice(&entry.frame.to_le_bytes());
            encoded.extend_from_slice(&entry.offset.to_le_bytes());
        }
    }
    section(&mut out, &encoded);
    let mut keys = Vec::new();
    for group in &*groups {
        let at = out.len();
        out.extend_from_slice(&group.hash.to_le_bytes());
        out.extend_from_slice(&group.sequence.to_le_bytes());
        out.extend_from_slice(&group.offset.to_le_bytes());
        out.extend_from_slice(&group.partition.to_le_bytes());
        out.extend_from_slice(&(keys.len() as u32).to_le_bytes());
        out.extend_from_slice(&(group.key.len() as u32).to_le_bytes());
        out.extend_from_slice(&crc32c::crc32c(&group.key).to_le_bytes());
        let crc = crc32c::crc32c(&out[at..]);
        out.extend_from_slice(&crc.to_le_bytes());
        keys.extend_from_slice(&group.key);
    }
    out.extend_from_slice(&keys);
    let unfinished = path.with_extension("idx.new");
    let written = disk.open(&unfinished, true).and_then(|file| {
        file.set_size(0)?;
        write_all(&*file, &out, 0)?;
        file.sync()
    });
    if let Err(e) = written {
        // Free the space. The original error matters more than a failure here.
        let _ = disk.unlink(&unfinished);
        return Err(e);
    }
    disk.rename(&unfinished, path)
}

/// The groups of a sealed segment in memory, while the disk has no room for its index.
#[derive(Debug)]
pub(crate) struct GroupsList(Vec<GroupLast>);

impl GroupsList {
    /// `groups` must be sorted by hash, as [`write()`] leaves them.
    pub(crate) const fn new(groups: Vec<GroupLast>) -> Self {
        Self(groups)
    }
}

impl Lookup for GroupsList {
    fn count(&self) -> u64 {
        self.0.len() as u64
    }

    fn for_each_hash(&self, visit: &mut dyn FnMut(u64)) -> io::Result<()> {
        self.0.iter().for_each(|group| visit(group.hash));
        Ok(())
    }

    fn find(&self, hash: u64, partition: u32, key: &[u8]) -> io::Result<Option<(u64, u64)>> {
        let from = self.0.partition_point(|group| group.hash < hash);
        let same = self.0[from..].iter().take_while(|group| group.hash == hash);
        let mut same = same.filter(|group| group.partition == partition && *group.key == *key);
        Ok(same.next().map(|group| (group.sequence, group.offset)))
    }
}

fn section(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(bytes);
    out.extend_from_slice(&crc32c::crc32c(bytes).to_le_bytes());
}

/// Reads the index of a segment; `None` if it is missing, damaged, or of something else.
pub(crate) fn read(
    disk: &Arc<dyn Disk>,
    path: &Path,
    log: u128,
    segment: u64,
    end: u64,
    partitions: usize,
) -> io::Result<Option<(SparseIndex, GroupsFile)>> {
    read_index(disk, path, log, segment, Some(end), partitions)
}

/// The groups of a segment that was removed.
pub(crate) fn read_orphan(
    disk: &Arc<dyn Disk>,
    path: &Path,
    log: u128,
    segment: u64,
    partitions: usize,
) -> io::Result<Option<GroupsFile>> {
    let read = read_index(disk, path, log, segment, None, partitions)?;
    Ok(read.map(|(_, groups)| groups))
}

fn read_index(
    disk: &Arc<dyn Disk>,
    path: &Path,
    log: u128,
    segment: u64,
    end: Option<u64>,
    partitions: usize,
) -> io::Result<Option<(SparseIndex, GroupsFile)>> {
    let file = match disk.open(path, false) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e),
    };
    let mut head = [0; HEAD];
    if read_full(&*file, &mut head, 0)? < HEAD {
        return Ok(None);
    }
    let sound = head[..8] == MAGIC
        && u16_at(&head, 8) == VERSION
        && crc32c::crc32c(&head[..52]) == u32_at(&head, 52)
        && end.is_none_or(|end| u64::from(u32_at(&head, 12)) == end)
        && u128::from_le_bytes(array(&head, 16)) == log
        && u64_at(&head, 32) == segment;
    if !sound {
        return Ok(None);
    }
    let (filter_len, entry_count) = (u32_at(&head, 40) as usize, u32_at(&head, 44) as usize);
    let spots_at = HEAD + filter_len + 4;
    let slots_at = (spots_at + entry_count * ENTRY + 4) as u64;
    if filter_len == 0 || file.size()? < slots_at {
        return Ok(None);
    }
    let Some(filter) = read_section(&*file, HEAD, filter_len)? else { return Ok(None) };
    let Some(encoded) = read_section(&*file, spots_at, entry_count * ENTRY)? else {
        return Ok(None);
    };
    let mut sparse_index = SparseIndex::new(partitions);
    for entry in encoded.as_chunks::<ENTRY>().0 {
        let Some(list) = sparse_index.0.get_mut(u32_at(entry, 0) as usize) else { return Ok(None) };
        list.push(IndexEntry {
            batch: u32_at(entry, 4),
            frame: u32_at(entry, 8),
            offset: u64_at(entry, 12),
        });
    }
    let count = u64::from(u32_at(&head, 48));
    if count > 0 {
        // The file ends with the key of the last group.
        let (keys_at, mut last) = (slots_at + count * SLOT as u64, [0; SLOT]);
        read_full(&*file, &mut last, keys_at - SLOT as u64)?;
        if file.size()? < keys_at + u64::from(u32_at(&last, 28)) + u64::from(u32_at(&last, 32)) {
            return Ok(None);
        }
    }
    let filter = Filter(filter);
    Ok(Some((
        sparse_index,
        GroupsFile { disk: Arc::clone(disk), path: path.into(), filter, count, slots_at },
    )))
}

fn read_section(file: &dyn DiskFile, at: usize, len: usize) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = vec![0; len + 4];
    if read_full(file, &mut bytes, at as u64)? < bytes.len() {
        return Ok(None);
    }
    let crc = u32_at(&bytes, len);
    bytes.truncate(len);
    Ok((crc32c::crc32c(&bytes) == crc).then_some(bytes))
}

fn is_intact(slot: &[u8]) -> bool {
    crc32c::crc32c(&slot[..SLOT - 4]) == u32_at(slot, SLOT - 4)
}

impl GroupsFile {
    /// The position of the first group whose entry or key is damaged. Changes nothing.
    pub(crate) fn first_damage(&self) -> io::Result<Option<u64>> {
        let bytes = read_whole(&*self.disk.open_read(&self.path)?)?;
        let keys_at = self.slots_at + self.count * SLOT as u64;
        let damage = |at: u64| {
            let slot = bytes.get(at as usize..at as usize + SLOT).filter(|slot| is_intact(slot));
            let Some(slot) = slot else { return Some(at) };
            let key_at = keys_at as usize + u32_at(slot, 28) as usize;
            let key = bytes.get(key_at..key_at + u32_at(slot, 32) as usize);
            (key.map(crc32c::crc32c) != Some(u32_at(slot, 36))).then_some(key_at as u64)
        };
        Ok((self.slots_at..keys_at).step_by(SLOT).find_map(damage))
    }

    fn slot(&self, file: &dyn DiskFile, at: u64) -> io::Result<[u8; SLOT]> {
        let mut slot = [0; SLOT];
        if read_full(file, &mut slot, self.slots_at + at * SLOT as u64)? < SLOT {
            return Err(self.damaged());
        }
        if !is_intact(&slot) {
            return Err(self.damaged());
        }
        Ok(slot)
    }

    /// Deletes the damaged index, so that the next open rebuilds it.
    fn damaged(&self) -> io::Error {
        // If it cannot be removed it is found damaged again.
        let _ = self.disk.unlink(&self.path);
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "{} is damaged and was removed; reopen the log to rebuild it",
                self.path.display()
            ),
        )
    }
}

impl Lookup for GroupsFile {
    fn count(&self) -> u64 {
        self.count
    }

    fn for_each_hash(&self, visit: &mut dyn FnMut(u64)) -> io::Result<()> {
        const SLOTS: u64 = 4096;
        let (file, mut slots) = (self.disk.open(&self.path, false)?, Vec::new());
        for first in (0..self.count).step_by(SLOTS as usize) {
            slots.resize(SLOTS.min(self.count - first) as usize * SLOT, 0);
            let n = read_full(&*file, &mut slots, self.slots_at + first * SLOT as u64)?;
            if n < slots.len() || !slots.as_chunks::<SLOT>().0.iter().all(|slot| is_intact(slot)) {
                let text = format!(
                    "{} is damaged; close the log and delete the file",
                    self.path.display()
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            slots.as_chunks::<SLOT>().0.iter().for_each(|slot| visit(u64_at(slot, 0)));
        }
        Ok(())
    }

    fn find(&self, hash: u64, partition: u32, key: &[u8]) -> io::Result<Option<(u64, u64)>> {
        if !self.filter.may_have(hash) {
            return Ok(None);
        }
        let file = match self.disk.open(&self.path, false) {
            Ok(file) => file,
            // An earlier look-up found it damaged.
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(self.damaged()),
            Err(e) => return Err(e),
        };
        let (mut low, mut high) = (0, self.count);
        let (mut low_hash, mut high_hash) = (0, u64::MAX);
        // Interpolation search: the keyed hashes are uniform, so it takes about five reads.
        while low < high {
            let share = u128::from(hash - low_hash) * u128::from(high - low);
            let guess = low + (share / (u128::from(high_hash - low_hash) + 1)) as u64;
            let found = u64_at(&self.slot(&*file, guess)?, 0);
            if found < hash {
                (low, low_hash) = (guess + 1, found);
            } else {
                (high, high_hash) = (guess, found);
            }
        }
        let keys_at = self.slots_at + self.count * SLOT as u64;
        let mut found = vec![0; key.len()];
        for at in low..self.count {
            let slot = self.slot(&*file, at)?;
            if u64_at(&slot, 0) != hash {
                break;
            }
            if u32_at(&slot, 24) != partition || u32_at(&slot, 32) as usize != key.len() {
                continue;
            }
            let key_at = keys_at + u64::from(u32_at(&slot, 28));
            if read_full(&*file, &mut found, key_at)? < found.len() {
                return Err(self.damaged());
            }
            if crc32c::crc32c(&found) != u32_at(&slot, 36) {
                return Err(self.damaged());
            }
            if found == key {
                return Ok(Some((u64_at(&slot, 8), u64_at(&slot, 16))));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;
    use crate::segment::lookup::GroupHash;

    #[test]
    fn finds_every_group_and_nothing_else() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let hash = GroupHash::of(7);
        let mut groups: Vec<_> = (0..1000_u64)
            .map(|i| {
                let key = format!("case-{i}").into_bytes().into_boxed_slice();
                let (partition, sequence, offset) = ((i % 3) as u32, i, i * 2);
                GroupLast { hash: hash.hash(partition, &key), partition, key, sequence, offset }
            })
            .collect();
        let path = Path::new("/1.idx");
        write(&*disk, path, 7, 1, 5000, &SparseIndex::new(3), &mut groups).unwrap();
        let list = GroupsList::new(groups.clone());
        let (_, file) = read(&disk, path, 7, 1, 5000, 3).unwrap().unwrap();
        for group in &groups {
            for lookup in [&file as &dyn Lookup, &list] {
                let found = lookup.find(group.hash, group.partition, &group.key).unwrap();
                assert_eq!(found, Some((group.sequence, group.offset)));
            }
        }
        for i in 1000..2000 {
            let key = format!("case-{i}");
            for lookup in [&file as &dyn Lookup, &list] {
                let found = lookup.find(hash.hash(0, key.as_bytes()), 0, key.as_bytes());
                assert_eq!(found.unwrap(), None);
            }
        }
    }

    /// Recomputes the checksums of the head, both sections and the slots.
    fn repair(bytes: &mut [u8]) -> Option<()> {
        let head = bytes.get(..HEAD)?;
        let [filter, entries, groups] = [40, 44, 48].map(|at| u32_at(head, at) as usize);
        let slots = std::iter::repeat_n(SLOT - 4, groups);
        let mut rest = bytes;
        for length in [HEAD - 4, filter, entries * ENTRY].into_iter().chain(slots) {
            let part;
            (part, rest) = rest.split_at_mut_checked(length + 4)?;
            put(part, length, &crc32c::crc32c(&part[..length]).to_le_bytes());
        }
        Some(())
    }

    fn groups(count: u64) -> Vec<GroupLast> {
        let group = |n: u64| {
            let key = format!("case-{n}").into_bytes().into_boxed_slice();
            let hash = GroupHash::of(7).hash(0, &key);
            GroupLast { hash, partition: 0, key, sequence: n, offset: 2 * n }
        };
        (0..count).map(group).collect()
    }

    fn encoded(sparse_index: &SparseIndex, groups: u64) -> Vec<u8> {
        let (disk, path) = (MemoryDisk::new(), Path::new("/1.idx"));
        write(&disk, path, 7, 1, 5000, sparse_index, &mut self::groups(groups)).unwrap();
        disk.bytes(path)
    }

    fn decoded(bytes: &[u8]) -> Option<(SparseIndex, GroupsFile)> {
        let (disk, path) = (MemoryDisk::new(), Path::new("/1.idx"));
        disk.put(path, bytes);
        read(&(Arc::new(disk) as Arc<dyn Disk>), path, 7, 1, 5000, 3).unwrap()
    }

    #[test]
    fn fuzz_index() {
        let mut sparse_index = SparseIndex::new(3);
        for (partition, offset, batch) in [(0, 0, 4096), (2, 7, 4300), (0, 3, 4800)] {
            sparse_index.add(partition, IndexEntry { offset, batch, frame: batch + 80 });
        }
        let valid = [encoded(&sparse_index, 4), encoded(&SparseIndex::new(3), 0)];
        procession_fuzz::Fuzzer::new(valid).repair(|bytes| _ = repair(bytes)).run(|input| {
            let Some((sparse_index, file)) = decoded(input) else { return false };
            assert_eq!(decoded(&encoded(&sparse_index, 0)).unwrap().0, sparse_index);
            // The size of the summary depends on the count.
            assert!(file.count() <= (input.len() / SLOT) as u64);
            let is_intact = file.first_damage().unwrap().is_none();
            assert!(file.for_each_hash(&mut |_| {}).is_ok() || !is_intact);
            for group in groups(5) {
                assert!(file.find(group.hash, 0, &group.key).is_ok() || !is_intact);
            }
            true
        });
    }

    #[test]
    fn an_index_with_an_empty_filter_is_refused() {
        let mut bytes = encoded(&SparseIndex::new(3), 0);
        put(&mut bytes, 40, &0_u32.to_le_bytes());
        repair(&mut bytes).unwrap();
        assert!(decoded(&bytes).is_none());
    }

    #[test]
    fn a_damaged_or_foreign_index_is_no_index() {
        let memory = MemoryDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(memory.clone());
        let path = Path::new("/1.idx");
        write(&*disk, path, 7, 1, 5000, &SparseIndex::new(3), &mut Vec::new()).unwrap();
        assert!(read(&disk, path, 8, 1, 5000, 3).unwrap().is_none());
        assert!(read(&disk, path, 7, 2, 5000, 3).unwrap().is_none());
        let good = memory.bytes(path);
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            memory.put(path, &bad);
            // Two bytes are reserved and outside every meaning, but not outside the checksum.
            assert!(read(&disk, path, 7, 1, 5000, 3).unwrap().is_none(), "byte {at}");
        }
    }
}
