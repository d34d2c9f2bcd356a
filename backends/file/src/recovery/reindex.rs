//! Loads the index of a sealed segment, or rebuilds it from the frames.

use std::collections::HashMap;
use std::sync::Arc;

use procession_core::{Error, ErrorKind};

use super::inspect::{Inspector, OPERATION};
use super::report::RecoveryReport;
use super::scan::{ScannedBatch, for_each, scan};
use crate::disk::read_whole;
use crate::errors::{is_full, system};
use crate::format::Salt;
use crate::format::batch::BatchHeader;
use crate::format::segment::SegmentHeader;
use crate::segment::file::{Cached, Segment};
use crate::segment::index::{self, IndexEntry, SparseIndex};
use crate::segment::lookup::{GroupHash, GroupLast, Lookup};

/// The last sequence and offset of each key of a partition.
type LastByKey = HashMap<Box<[u8]>, (u64, u64)>;

/// A sealed segment, with its index read or rebuilt.
pub(super) fn load_sealed(
    files: &Inspector<'_>,
    id: u64,
    header: SegmentHeader,
    size: u64,
    end: u64,
    report: &mut RecoveryReport,
) -> Result<(Arc<Segment>, Arc<dyn Lookup>), Error> {
    let (path, index_path) = (files.folder.segment(id), files.folder.index(id));
    let disk = &files.folder.disk;
    let fail = |e| system(OPERATION, &index_path, e);
    let read =
        index::read(disk, &index_path, files.log, id, end, files.partitions).map_err(fail)?;
    if let Some((_, lookup)) = read {
        let cached = Cached { indexed: true, ..Cached::default() };
        let segment = Segment::new(header, path, end, size, cached);
        return Ok((Arc::new(segment), Arc::new(lookup)));
    }
    let file = files.open(id)?;
    let bytes = read_whole(&*file).map_err(|e| system(OPERATION, &path, e))?;
    let damaged = |at: usize| {
        files
            .error(ErrorKind::Corrupt)
            .at_path(&path)
            .with_hint(format!("the file is damaged at byte {at}; restore it from a backup"))
    };
    let bytes = &bytes[..bytes.len().min(end as usize)];
    let scanned = scan(bytes, &header, files.partitions, header.start(), header.log_number);
    if scanned.end < bytes.len() && !files.skip_corruption {
        return Err(damaged(scanned.end));
    }
    let mut batches = scanned.batches;
    let mut at = scanned.end;
    while let Some((found, next)) = BatchHeader::search(bytes, header.salt(), at) {
        let mut more = scan(bytes, &header, files.partitions, found, next.log_number);
        batches.append(&mut more.batches);
        at = more.end.max(found + 1);
    }
    let (sparse_index, groups) = index_contents(files, bytes, header.salt(), &batches);
    let (cached, lookup) = write_index(files, id, end, sparse_index, groups)?;
    report.indexes_rebuilt += u64::from(cached.indexed);
    Ok((Arc::new(Segment::new(header, path, end, size, cached)), lookup))
}

/// Writes the index of a segment and verifies it. If the disk is full, the index stays in memory
/// until the next open, so that the log still opens.
pub(super) fn write_index(
    files: &Inspector<'_>,
    id: u64,
    end: u64,
    sparse_index: SparseIndex,
    mut groups: Vec<GroupLast>,
) -> Result<(Cached, Arc<dyn Lookup>), Error> {
    let (path, disk) = (files.folder.index(id), &files.folder.disk);
    let fail = |e| system(OPERATION, &path, e);
    match index::write(&**disk, &path, files.log, id, end, &sparse_index, &mut groups) {
        Ok(()) => {}
        Err(e) if is_full(&e) => {
            let cached = Cached { sparse_index: Some(sparse_index), ..Cached::default() };
            return Ok((cached, Arc::new(index::GroupsList::new(groups))));
        }
        Err(e) => return Err(fail(e)),
    }
    let read = index::read(disk, &path, files.log, id, end, files.partitions).map_err(fail)?;
    let Some((_, lookup)) = read else {
        return Err(files.error(ErrorKind::Corrupt).at_path(path).with_hint(
            "the index failed verification right after it was written; check the disk and memory \
             for faults",
        ));
    };
    Ok((Cached { indexed: true, ..Cached::default() }, Arc::new(lookup)))
}

/// Computes the index contents of these batches.
pub(super) fn index_contents(
    files: &Inspector<'_>,
    bytes: &[u8],
    salt: Salt,
    batches: &[ScannedBatch],
) -> (SparseIndex, Vec<GroupLast>) {
    let hash = GroupHash::of(files.log);
    let mut sparse_index = SparseIndex::new(files.partitions);
    let mut last: Vec<LastByKey> = Vec::new();
    last.resize_with(files.partitions, HashMap::new);
    for_each(bytes, salt, batches, |batch, at, frame, bytes| {
        let place = frame.place;
        let (batch, at32) = (batch.at as u32, at as u32);
        sparse_index.add(place.partition, IndexEntry { offset: place.offset, batch, frame: at32 });
        if frame.has_key() {
            let (key, now) = (&bytes[frame.key()], (place.sequence, place.offset));
            let last = &mut last[place.partition as usize];
            match last.get_mut(key) {
                Some(known) => *known = now,
                None => drop(last.insert(key.into(), now)),
            }
        }
    });
    let groups = last.into_iter().zip(0_u32..).flat_map(|(last, partition)| {
        last.into_iter().map(move |(key, (sequence, offset))| {
            let hash = hash.hash(partition, &key);
            GroupLast { hash, partition, key, sequence, offset }
        })
    });
    (sparse_index, groups.collect())
}
