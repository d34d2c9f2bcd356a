//! Reads the progress files without a lock, while a writer may append to them or switch between them.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use procession_core::{Error, ErrorKind, Key};

use super::file::{Contents, NAMES, load};
use super::format::{self, FILE_HEADER, FileHeader};
use crate::disk::{read_full, read_whole};
use crate::errors::system;
use crate::format::Salt;
use crate::segment::checkpoint::Checkpoint;
use crate::segment::folder::Folder;
use crate::segment::trims::Trims;

const OPERATION: &str = "read the progress store";
/// A concurrent write can look like damage, so damage counts only if this many reads in a row find some.
const ATTEMPTS: u32 = 8;
const RETRY_AFTER: Duration = Duration::from_millis(2);

/// The contents of the store at one moment.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// The encoded progress of each key that has any.
    pub(crate) progress: BTreeMap<Key, Bytes>,
    pub(crate) trims: Trims,
    /// The first fault: the file, the byte if known, and the cause. The other fields have what is still readable.
    pub(crate) damage: Option<(PathBuf, Option<u64>, &'static str)>,
}

impl Snapshot {
    /// Blocks the thread.
    pub(crate) fn read(folder: &Folder, log: u128) -> Result<Self, Error> {
        for _ in 1..ATTEMPTS {
            let snapshot = Self::read_once(folder, log)?;
            if snapshot.damage.is_none() {
                return Ok(snapshot);
            }
            std::thread::sleep(RETRY_AFTER);
        }
        Self::read_once(folder, log)
    }

    fn read_once(folder: &Folder, log: u128) -> Result<Self, Error> {
        // Before the files, because it is a lower bound only for later reads.
        let durable = Checkpoint::of_progress(folder, log).read().unwrap_or_default();
        let missing = "neither \"progress.a\" nor \"progress.b\" holds the progress store";
        let (mut newest, mut cause) = (None, (folder.at(NAMES[0]), None, missing));
        for path in NAMES.map(|name| folder.at(name)) {
            match header(folder, &path, log).map_err(|e| system(OPERATION, &path, e))? {
                FileHeader::Good { generation, version } => {
                    newest = newest.max(Some((generation, version, path)));
                }
                FileHeader::Blank => {}
                FileHeader::Damaged => {
                    cause = (path, Some(0), "the header of the progress file is damaged");
                }
                FileHeader::Foreign(_) => {
                    let damage = Some((path, Some(0), "the progress file belongs to another log"));
                    return Ok(Self { damage, ..Self::default() });
                }
                FileHeader::Newer(_) => {
                    return Err(Error::new(ErrorKind::Version, OPERATION).at_path(path));
                }
            }
        }
        let Some((generation, version, path)) = newest else {
            return Ok(Self { damage: Some(cause), ..Self::default() });
        };
        let fail = |e| system(OPERATION, &path, e);
        let bytes =
            folder.disk.open_read(&path).and_then(|file| read_whole(&*file)).map_err(fail)?;
        // The writer blanks the header before it reuses a file.
        if header(folder, &path, log).map_err(fail)? != (FileHeader::Good { generation, version }) {
            let damage = Some((path, None, "the progress file was replaced during every read"));
            return Ok(Self { damage, ..Self::default() });
        }
        let (salt, mut contents) = (Salt::of(log, generation, 0), Contents::default());
        let size_min = if durable.file == generation { durable.bytes } else { FILE_HEADER as u64 };
        let damage = match load(&bytes, salt, version, &mut contents, false) {
            Err(at) => {
                let _ = load(&bytes, salt, version, &mut contents, true);
                Some((path, Some(at as u64), "a synced commit is damaged"))
            }
            Ok(()) if (bytes.len() as u64) < size_min => {
                Some((path, Some(bytes.len() as u64), "the progress file is truncated"))
            }
            Ok(()) => None,
        };
        let progress =
            contents.entries.into_iter().filter_map(|(key, entry)| Some((key, entry.progress?)));
        Ok(Self { progress: progress.collect(), trims: contents.trims, damage })
    }
}

fn header(folder: &Folder, path: &std::path::Path, log: u128) -> io::Result<FileHeader> {
    let mut bytes = [0; FILE_HEADER];
    let length = match folder.disk.open_read(path) {
        Ok(file) => read_full(&*file, &mut bytes, 0)?,
        Err(e) if e.kind() == io::ErrorKind::NotFound => 0,
        Err(e) => return Err(e),
    };
    Ok(format::decode_header(&bytes[..length], log))
}
