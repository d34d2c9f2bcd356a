//! The file in which a primary leaves its members and their partitions to the next one.
//!
//! It is one frame of the protocol, with the protocol's version as its id. It is replaced atomically and never synced,
//! because no member survives a power cut.

use std::fs;
use std::io;
use std::path::Path;

use crate::socket::protocol::{Holder, VERSION, decode, encode};

const LEASES: &str = ".leases";
const STAGED: &str = ".leases.new";

/// Empty if the file is missing, damaged or of another version.
pub(super) fn read(folder: &Path) -> Vec<Holder> {
    let bytes = fs::read(folder.join(LEASES)).unwrap_or_default();
    let frame = decode::<Vec<Holder>>(&bytes, usize::MAX).ok().flatten();
    frame
        .filter(|frame| frame.id == u64::from(VERSION))
        .map_or_else(Vec::new, |frame| frame.message)
}

/// After a failure there is no file, because an outdated one would name the wrong owners.
pub(super) fn write(folder: &Path, holders: Vec<Holder>) -> io::Result<()> {
    let (path, staged) = (folder.join(LEASES), folder.join(STAGED));
    let mut written = Ok(());
    if !holders.is_empty() {
        let mut bytes = Vec::new();
        encode(&mut bytes, VERSION.into(), &holders);
        written = fs::write(&staged, bytes).and_then(|()| fs::rename(&staged, &path));
    }
    if holders.is_empty() || written.is_err() {
        let _ = [path, staged].map(fs::remove_file);
    }
    written
}
