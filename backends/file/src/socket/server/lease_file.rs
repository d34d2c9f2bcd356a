//! The file in which a primary leaves its members and their partitions to the next one.
//!
//! It is one frame of the protocol, with the file's version as its id, and padding. It is replaced atomically and
//! never synced, because no member survives a power cut. It exists also without members, to keep its space.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use crate::disk::owner;
use crate::socket::protocol::{Holder, decode, encode};

/// Not the protocol's: a member that cannot talk to this primary still runs turns until its lease ends.
const VERSION: u64 = 2;
const LEASES: &str = ".leases";
const STAGED: &str = ".leases.new";
const PAGE: usize = 4096;

/// Empty if the file is missing, damaged or of another version.
pub(super) fn read(folder: &Path) -> Vec<Holder> {
    let bytes = fs::read(folder.join(LEASES)).unwrap_or_default();
    let frame = decode::<Vec<Holder>>(&bytes, usize::MAX).ok().flatten();
    frame.filter(|frame| frame.id == VERSION).map_or_else(Vec::new, |frame| frame.message)
}

/// The process and the subscription of a member whose process has not exited.
pub(crate) fn living_member(folder: &Path) -> Option<(u32, String)> {
    let holder = read(folder).into_iter().find(|holder| !holder.id.0.is_gone(folder))?;
    Some((holder.process, holder.subscription))
}

/// After a failure the file is unchanged.
pub(super) fn write(folder: &Path, holders: Vec<Holder>) -> io::Result<()> {
    let (path, staged) = (folder.join(LEASES), folder.join(STAGED));
    if holders.is_empty() && path.exists() && read(folder).is_empty() {
        return Ok(());
    }
    let mut bytes = Vec::new();
    encode(&mut bytes, VERSION, &holders);
    // Allocates whole blocks, so that a longer frame fits later.
    bytes.resize(bytes.len().next_multiple_of(PAGE), 0);
    let _ = fs::remove_file(&staged);
    let written = owner::create_new(&staged).and_then(|mut file| file.write_all(&bytes));
    written.and_then(|()| fs::rename(&staged, &path)).or_else(|cause| {
        let _ = fs::remove_file(&staged);
        // This needs no free space, and a kill cannot split a write of one page.
        let overwrite = || File::options().write(true).open(&path)?.write_all(&bytes);
        if bytes.len() == PAGE && overwrite().is_ok() {
            return Ok(());
        }
        Err(cause)
    })
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;
    use std::time::Duration;

    use procession_core::LogUuid;

    use super::*;
    use crate::socket::presence::ClientId;

    #[test]
    fn the_file_is_overwritten_if_no_new_one_can_be_created() {
        let folder = tempfile::tempdir().unwrap();
        let holder = |process| Holder {
            id: (ClientId(1), 1),
            process,
            lease: Duration::from_secs(1),
            subscription: "s".to_owned(),
            logs: vec![(LogUuid::from_u128(1), NonZeroU32::MIN)],
            partitions: Vec::new(),
        };
        write(folder.path(), vec![holder(1)]).unwrap();
        write(folder.path(), Vec::new()).unwrap();
        fs::create_dir(folder.path().join(STAGED)).unwrap();
        for holders in [vec![holder(2), holder(3)], vec![holder(4)], Vec::new()] {
            write(folder.path(), holders.clone()).unwrap();
            assert_eq!(read(folder.path()), holders);
        }
    }
}
