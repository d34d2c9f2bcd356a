//! Places a record in a log that was resized: routes it again, and links it to its group's last record.

use std::io;

use procession_core::{LETTER_HEADER, Partition, Record};

use crate::format::frame::RecordPosition;
use crate::segment::groups::Groups;
use crate::segment::lookup::GroupHash;
use crate::segment::routes::Routes;

/// The state that a placement reads and updates, under the append lock.
pub(super) struct Placement<'a> {
    pub(super) routes: &'a Routes,
    pub(super) groups: &'a mut Groups,
    pub(super) hash: GroupHash,
    /// The next offset of each partition.
    pub(super) next: &'a [u64],
    pub(super) log_number: u64,
}

impl Placement<'_> {
    /// Numbers a record that was addressed to `asked`, where its group has the hash `asked_hash`.
    ///
    /// # Errors
    /// If an index cannot be read. Nothing has changed then.
    pub(super) fn place(
        self,
        asked: Partition,
        asked_hash: u64,
        record: &Record,
    ) -> io::Result<RecordPosition> {
        let Self { routes, groups, hash, next, log_number } = self;
        let partition = routes.info().reroute(asked, record, routes.meta().width()).get();
        let Some(&offset) = next.get(partition as usize) else {
            let text = format!("the router chose partition {partition}, which does not exist");
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        };
        let Some(key) = record.key().map(AsRef::as_ref) else {
            return Ok(RecordPosition::first(partition, offset));
        };
        let hash_in = |p: u32| if p == asked.get() { asked_hash } else { hash.hash(p, key) };
        let own_hash = hash_in(partition);
        // Dead letters are placed by their source partition, not by the router.
        if record.headers().get(LETTER_HEADER).is_some() {
            return groups.next(own_hash, partition, key, offset, log_number);
        }
        let own = groups.find(own_hash, partition, key)?;
        let mut last = own;
        if !own.is_some_and(|own| routes.is_current(partition, own.offset)) {
            let mut candidates = routes.partitions_of(key);
            // A sender that bypasses the router may have stored the group where it asks for now.
            if !candidates.contains(&asked.get()) {
                candidates.push(asked.get());
            }
            let mut found = Vec::new();
            for p in candidates {
                found.extend(if p == partition { own } else { groups.find(hash_in(p), p, key)? });
            }
            let newest = routes.newest(found.iter().map(|last| (last.partition, last.offset)));
            last = newest.and_then(|(p, _)| found.into_iter().find(|last| last.partition == p));
        }
        let place = groups.after(last, partition, offset, log_number);
        groups.recovered(own_hash, key, place);
        if let Some(from) = place.moved_from {
            groups.set_moved(hash_in(from), from, key, true);
        }
        Ok(place)
    }
}
