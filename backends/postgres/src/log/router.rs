//! Maps keys to partitions as `procession_log_hash` does in SQL.

use std::num::NonZeroU32;

use procession_core::{Router, RouterId};
use sha2::{Digest, Sha256};

/// SHA-256 is the one stable hash that PostgreSQL has without an extension.
pub(crate) struct Sha256Router;

impl Router for Sha256Router {
    fn id(&self) -> RouterId {
        RouterId { name: "sha-256".to_owned(), seed: 0 }
    }

    fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32 {
        let digest = Sha256::digest(key);
        let hash = u64::from_be_bytes(std::array::from_fn(|index| digest[index])) & (u64::MAX >> 1);
        (hash % u64::from(partitions.get())) as u32
    }
}
