//! The interface for finding a group's last record in a sealed segment.

use std::hash::Hasher;
use std::{fmt, io};

use siphasher::sip::SipHasher13;

/// The groups of one sealed segment.
pub(crate) trait Lookup: Send + Sync + fmt::Debug {
    /// The last sequence and offset of a group in one segment.
    fn find(&self, hash: u64, partition: u32, key: &[u8]) -> io::Result<Option<(u64, u64)>>;

    /// How many groups the segment has.
    fn count(&self) -> u64;

    /// Visits the hash of every group.
    fn for_each_hash(&self, visit: &mut dyn FnMut(u64)) -> io::Result<()>;
}

/// What a sealed segment keeps of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupLast {
    pub(crate) hash: u64,
    pub(crate) partition: u32,
    pub(crate) key: Box<[u8]>,
    pub(crate) sequence: u64,
    pub(crate) offset: u64,
}

/// The hash of groups: keyed by the log's random UUID, so keys cannot be chosen to collide, and
/// the same in every process, so it can be stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupHash(u64, u64);

impl GroupHash {
    pub(crate) const fn of(log: u128) -> Self {
        Self(log as u64, (log >> 64) as u64)
    }

    pub(crate) fn hash(self, partition: u32, key: &[u8]) -> u64 {
        let mut hasher = SipHasher13::new_with_keys(self.0 ^ u64::from(partition), self.1);
        hasher.write(key);
        hasher.finish()
    }
}
