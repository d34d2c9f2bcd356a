//! Reads, appends to and compacts the two progress files.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use procession_core::{Error, ErrorKind, Key, Remedy};

use super::format::{self, FILE_HEADER, FileHeader, Frame, FrameKind};
use crate::disk::{DiskFile, read_full, read_whole, write_all, zero_fill};
use crate::errors::system;
use crate::format::Salt;
use crate::segment::checkpoint::{Checkpoint, Extent};
use crate::segment::folder::Folder;
use crate::segment::trims::Trims;

pub(crate) const NAMES: [&str; 2] = ["progress.a", "progress.b"];
/// The generation of the progress file in a backup.
pub(crate) const IMAGE_GENERATION: u64 = 1;
/// The default minimum size of each file.
pub(crate) const FILE_BYTES: usize = if cfg!(test) { 16 << 10 } else { 1 << 20 };

/// The stored state of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProgressEntry {
    pub(super) epoch: u64,
    /// `None` once forgotten: only the epoch stays, as a floor.
    pub(super) progress: Option<Bytes>,
    /// Wall time in ms of the last claim or commit; 0 if format version 1 wrote it.
    pub(super) moved: i64,
}

/// Ordered, so that identical runs write identical files.
pub(super) type Entries = BTreeMap<Key, ProgressEntry>;

/// The live contents of the store.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) entries: Entries,
    /// The segments that retention removed.
    pub(super) trims: Trims,
}

/// Reads the list of removed segments without repairing anything. [`Files::open`] reports damage.
pub(crate) fn removed_segments(folder: &Folder, log: u128) -> Trims {
    let Some((generation, version, bytes)) = newest(folder, log) else { return Trims::default() };
    let mut contents = Contents::default();
    // Damage is stepped over here.
    let _ = load(&bytes, Salt::of(log, generation, 0), version, &mut contents, true);
    contents.trims
}

/// Whether one of the files has a valid header and is not known to be truncated.
pub(crate) fn exists(folder: &Folder, log: u128) -> bool {
    let checkpoint = Checkpoint::of_progress(folder, log);
    newest(folder, log)
        .is_some_and(|(generation, _, bytes)| bytes.len() as u64 >= checkpoint.bytes_of(generation))
}

/// Whether the file in use ends with the mark of a clean shutdown.
pub(crate) fn was_closed(folder: &Folder, log: u128) -> bool {
    let Some((generation, version, bytes)) = newest(folder, log) else { return false };
    let (salt, mut at, mut closed) = (Salt::of(log, generation, 0), FILE_HEADER, false);
    while let Some(found) = format::decode(&bytes, salt, at, version) {
        (at, closed) = (at + found.length, found.kind == FrameKind::Mark);
    }
    closed
}

/// The generation of the file in use. Every open raises it durably, before anything is appended.
pub(crate) fn generation(folder: &Folder, log: u128) -> Option<u64> {
    let read = |name: &str| {
        let mut bytes = [0; FILE_HEADER];
        read_full(&*folder.disk.open_read(&folder.at(name)).ok()?, &mut bytes, 0).ok()?;
        match format::decode_header(&bytes, log) {
            FileHeader::Good { generation, .. } => Some(generation),
            _ => None,
        }
    };
    NAMES.into_iter().filter_map(read).max()
}

/// The generation, version and bytes of the file in use.
fn newest(folder: &Folder, log: u128) -> Option<(u64, u16, Vec<u8>)> {
    let read = |name: &str| {
        let file = folder.disk.open(&folder.at(name), false).ok()?;
        let bytes = read_whole(&*file).ok()?;
        match format::decode_header(&bytes, log) {
            FileHeader::Good { generation, version } => Some((generation, version, bytes)),
            _ => None,
        }
    };
    NAMES.into_iter().filter_map(read).max_by_key(|(generation, ..)| *generation)
}

#[derive(Debug)]
pub(crate) struct Files {
    log: u128,
    files: [Arc<dyn DiskFile>; 2],
    paths: [PathBuf; 2],
    active: usize,
    generation: u64,
    byte: usize,
    size: usize,
    /// The minimum size of each file.
    bytes_min: usize,
    checkpoint: Checkpoint,
}

const OPERATION: &str = "open the progress store";

impl Files {
    /// Reads the store, or creates it unless the log has already `begun`. Always compacts into a
    /// new generation, so that later frames never follow unsynced or stale ones.
    pub(super) fn open(
        folder: &Folder,
        log: u128,
        begun: bool,
        skip_corruption: bool,
        bytes_min: usize,
    ) -> Result<(Self, Contents), Error> {
        let paths = NAMES.map(|name| folder.at(name));
        let open = |at: usize| {
            let file = folder.disk.open(&paths[at], true);
            file.map_err(|e| system(OPERATION, &paths[at], e))
        };
        let files = [open(0)?, open(1)?];
        let mut bytes = Vec::new();
        for (file, path) in files.iter().zip(&paths) {
            bytes.push(read_whole(&**file).map_err(|e| system(OPERATION, path, e))?);
        }
        let mut found: Option<(u64, u16, usize)> = None;
        let mut damaged = None;
        for at in 0..2 {
            let error = |kind| Error::new(kind, OPERATION).at_path(&paths[at]);
            match format::decode_header(&bytes[at], log) {
                FileHeader::Good { generation, version } => {
                    if found.is_none_or(|(newest, ..)| generation > newest) {
                        found = Some((generation, version, at));
                    }
                }
                FileHeader::Blank => {}
                FileHeader::Damaged => damaged = Some(at),
                FileHeader::Newer(version) => {
                    return Err(error(ErrorKind::Version).with_hint(format!(
                        "the file has format version {version}, but this build reads only up to \
                         {}; upgrade the program",
                        format::VERSION
                    )));
                }
                FileHeader::Foreign(other) => {
                    return Err(error(ErrorKind::Mismatch).with_hint(format!(
                        "the file belongs to log {other:032x}, not to this log ({log:032x}); \
                         restore the correct file"
                    )));
                }
            }
        }
        let mut contents = Contents::default();
        let checkpoint = Checkpoint::of_progress(folder, log);
        match (found, damaged) {
            (Some((generation, version, at)), _) => {
                let (size, durable) = (bytes[at].len(), checkpoint.bytes_of(generation) as usize);
                let truncated = size < durable.max(FILE_HEADER);
                if truncated && !skip_corruption {
                    return Err(Error::new(ErrorKind::Corrupt, OPERATION)
                        .at_path(&paths[at])
                        .with_hint(
                            "the file is truncated; restore it from a backup, or continue with the remaining \
                             progress (records may be redelivered) using",
                        ).with_remedy(Remedy::SkipCorruption));
                }
                if truncated || (size < bytes_min && size != durable) {
                    tracing::warn!(
                        file = %paths[at].display(),
                        "the progress file is shorter than expected; if it was truncated, records \
                         may be redelivered"
                    );
                }
                let salt = Salt::of(log, generation, 0);
                let loaded = load(&bytes[at], salt, version, &mut contents, skip_corruption);
                loaded.map_err(|byte| {
                    Error::new(ErrorKind::Corrupt, OPERATION).at_path(&paths[at]).with_hint(format!(
                        "synced data is damaged at byte {byte}; restore the file from a backup, \
                         or drop the damaged commits (records may be redelivered) using"
                    )).with_remedy(Remedy::SkipCorruption)
                })?;
            }
            (None, Some(at)) if !skip_corruption => {
                return Err(Error::new(ErrorKind::Corrupt, OPERATION)
                    .at_path(&paths[at])
                    .with_hint(
                        "the header is damaged; restore the file from a backup, or discard all progress using",
                    ).with_remedy(Remedy::SkipCorruption));
            }
            // Once the log has records, one of the files always has a valid header.
            (None, None) if begun && !skip_corruption => {
                return Err(Error::new(ErrorKind::Corrupt, OPERATION)
                    .at_path(&folder.path)
                    .with_hint(
                        "the log has records, but the active progress file (\"progress.a\" or \
                         \"progress.b\") is missing or empty; restore both from a backup, or discard all progress using",
                    ).with_remedy(Remedy::SkipCorruption));
            }
            _ if begun => tracing::warn!(
                folder = %folder.path.display(),
                "the progress files are missing or damaged; every subscription restarts from its \
                 start position"
            ),
            _ => {}
        }
        let (generation, active) = found.map_or((0, 1), |(generation, _, at)| (generation, at));
        if found.is_some() {
            // A killed process may have left this header unsynced, and compaction blanks the only
            // other one.
            files[active].sync().map_err(|e| system(OPERATION, &paths[active], e))?;
        }
        let size = bytes[active].len();
        let mut this =
            Self { log, files, paths, active, generation, byte: size, size, bytes_min, checkpoint };
        this.compact(&contents, 0)
            .map_err(|e| system(OPERATION, &this.paths[1 - this.active], e))?;
        this.write_checkpoint();
        // Preallocate the inactive file for the next compaction.
        this.preallocate(1 - this.active, bytes_min)
            .and_then(|()| folder.disk.sync_dir(&folder.path))
            .map_err(|e| system(OPERATION, &this.paths[1 - this.active], e))?;
        Ok((this, contents))
    }

    pub(super) fn path(&self) -> &PathBuf {
        &self.paths[self.active]
    }

    /// Makes room for `bytes` of frames, compacting `contents` if necessary.
    ///
    /// # Errors
    /// If the live entries outgrow the files and the disk is full: nothing has changed then.
    pub(super) fn room(&mut self, contents: &Contents, bytes: usize) -> io::Result<()> {
        if self.byte + bytes <= self.size { Ok(()) } else { self.compact(contents, bytes) }
    }

    /// Appends frames and syncs them, all with one sync.
    pub(super) fn append<'a>(
        &mut self,
        frames: impl Iterator<Item = (&'a Key, &'a ProgressEntry)>,
        trims: Option<&Trims>,
    ) -> io::Result<()> {
        let mut out = Vec::new();
        for (key, entry) in frames {
            encode(&mut out, self.salt(), self.byte, self.byte, key, entry);
        }
        if let Some(trims) = trims {
            encode_trims(&mut out, self.salt(), self.byte, self.byte, trims);
        }
        self.write(&out)
    }

    /// Writes the closing mark, which tells the next open that everything is durable.
    pub(super) fn close(&mut self, contents: &Contents) -> io::Result<()> {
        self.room(contents, 64)?;
        let mut out = Vec::new();
        format::encode(&mut out, self.salt(), self.byte, self.byte, &FrameKind::Mark);
        self.write(&out)?;
        self.write_checkpoint();
        Ok(())
    }

    fn write_checkpoint(&self) {
        self.checkpoint.write_synced(Extent { file: self.generation, bytes: self.byte as u64 });
    }

    /// Encodes `contents` as a cleanly closed file, for a backup.
    pub(super) fn image(&self, contents: &Contents) -> Vec<u8> {
        let (generation, mut out) = (IMAGE_GENERATION, Vec::new());
        let salt = Salt::of(self.log, generation, 0);
        for (key, entry) in &contents.entries {
            encode(&mut out, salt, FILE_HEADER, FILE_HEADER, key, entry);
        }
        if !contents.trims.is_empty() {
            encode_trims(&mut out, salt, FILE_HEADER, FILE_HEADER, &contents.trims);
        }
        let end = FILE_HEADER + out.len();
        format::encode(&mut out, salt, end, end, &FrameKind::Mark);
        let mut file = format::encode_header(self.log, generation);
        file.resize(FILE_HEADER, 0);
        file.extend_from_slice(&out);
        file
    }

    /// Bytes of the frame of this entry.
    pub(super) fn length(key: &Key, entry: &ProgressEntry) -> usize {
        let mut out = Vec::new();
        encode(&mut out, Salt(0), 0, 0, key, entry);
        out.len()
    }

    /// Bytes of the frame of removed segments.
    pub(super) fn trims_length(trims: &Trims) -> usize {
        let mut out = Vec::new();
        encode_trims(&mut out, Salt(0), 0, 0, trims);
        out.len()
    }

    fn write(&mut self, out: &[u8]) -> io::Result<()> {
        write_all(&*self.files[self.active], out, self.byte as u64)?;
        self.files[self.active].sync()?;
        self.byte += out.len();
        Ok(())
    }

    fn salt(&self) -> Salt {
        Salt::of(self.log, self.generation, 0)
    }

    fn preallocate(&self, at: usize, size: usize) -> io::Result<()> {
        if self.files[at].size()? < size as u64 {
            zero_fill(&*self.files[at], 0..size as u64)?;
        }
        Ok(())
    }

    /// Writes the live entries to the other file, and switches to it.
    fn compact(&mut self, contents: &Contents, room: usize) -> io::Result<()> {
        let other = 1 - self.active;
        let generation = self.generation.checked_add(1).ok_or_else(|| {
            let cause = "the generation in the header cannot be raised; restore it from a backup";
            io::Error::new(io::ErrorKind::InvalidData, cause)
        })?;
        let salt = Salt::of(self.log, generation, 0);
        let mut out = Vec::new();
        for (key, entry) in &contents.entries {
            encode(&mut out, salt, FILE_HEADER, FILE_HEADER, key, entry);
        }
        if !contents.trims.is_empty() {
            encode_trims(&mut out, salt, FILE_HEADER, FILE_HEADER, &contents.trims);
        }
        let end = FILE_HEADER + out.len();
        // Twice what is needed, so that compactions stay rare however many keys there are.
        let size = self.bytes_min.max((2 * (end + room)).next_multiple_of(FILE_HEADER));
        let file = &*self.files[other];
        // Blank until its contents are durable.
        if file.size()? > 0 {
            write_all(file, &[0; 64], 0)?;
        }
        self.preallocate(other, size)?;
        // Zeros after them: an earlier attempt that was interrupted left frames of this generation.
        let whole = usize::try_from(file.size()?).map_err(io::Error::other)?;
        out.resize(whole - FILE_HEADER, 0);
        write_all(file, &out, FILE_HEADER as u64)?;
        file.sync()?;
        write_all(file, &format::encode_header(self.log, generation), 0)?;
        file.sync()?;
        let old = std::mem::replace(&mut self.active, other);
        (self.generation, self.byte) = (generation, end);
        self.size = usize::try_from(file.size()?).unwrap_or(usize::MAX);
        // A damaged header must not bring the old generation back.
        if self.files[old].size()? > 0 {
            write_all(&*self.files[old], &[0; 64], 0)?;
            self.files[old].sync()?;
        }
        Ok(())
    }
}

/// Appends the frame of an entry to `out`, the first byte of which will lie at `start`.
fn encode(
    out: &mut Vec<u8>,
    salt: Salt,
    start: usize,
    synced: usize,
    key: &Key,
    entry: &ProgressEntry,
) {
    let frame = Frame {
        subscription: &key.subscription,
        log: key.log,
        partition: key.partition,
        epoch: entry.epoch,
        progress: entry.progress.as_deref(),
        moved: entry.moved,
    };
    let at = start + out.len();
    format::encode(out, salt, at, synced, &FrameKind::Entry(frame));
}

fn encode_trims(out: &mut Vec<u8>, salt: Salt, start: usize, synced: usize, trims: &Trims) {
    let at = start + out.len();
    format::encode(out, salt, at, synced, &FrameKind::Trims(&trims.encode()));
}

/// Reads all frames; the position of proven bytes that are damaged is an error unless skipped.
pub(super) fn load(
    file: &[u8],
    salt: Salt,
    version: u16,
    contents: &mut Contents,
    skip: bool,
) -> Result<(), usize> {
    let mut at = FILE_HEADER;
    loop {
        while let Some(found) = format::decode(file, salt, at, version) {
            match found.kind {
                FrameKind::Mark => {}
                FrameKind::Trims(bytes) => match Trims::decode(bytes) {
                    Some(trims) => contents.trims = trims,
                    None if skip => {}
                    None => return Err(at),
                },
                FrameKind::Entry(frame) => {
                    let key = Key {
                        subscription: frame.subscription.into(),
                        log: frame.log,
                        partition: frame.partition,
                    };
                    let progress = frame.progress.map(Bytes::copy_from_slice);
                    let (epoch, moved) = (frame.epoch, frame.moved);
                    contents.entries.insert(key, ProgressEntry { epoch, progress, moved });
                }
            }
            at += found.length;
        }
        // This is the end, a torn tail, or corruption. It is corruption only if a later frame was
        // written after this position was synced: unsynced pages can reach the disk in any order.
        let mut next = at + 1;
        let proof = loop {
            let Some(found) = format::search(file, salt, next, version) else { return Ok(()) };
            if format::decode(file, salt, found, version).is_some_and(|found| found.synced > at) {
                break found;
            }
            next = found + 1;
        };
        if !skip {
            return Err(at);
        }
        at = proof;
    }
}
