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
        (hash(key) % i64::from(partitions.get())) as u32
    }
}

/// Never negative.
pub(super) fn hash(key: &[u8]) -> i64 {
    let digest = Sha256::digest(key);
    i64::from_be_bytes(std::array::from_fn(|index| digest[index])) & i64::MAX
}

#[cfg(test)]
procession_conformance::router_suite!(Sha256Router);
