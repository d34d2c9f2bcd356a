//! Partitioners that are compatible with common Kafka clients.

use std::num::NonZeroU32;
use std::panic::{AssertUnwindSafe, catch_unwind};

use procession_core::{Router, RouterId};

/// The Java client's default partitioner (murmur2), which an empty topic gets. Matches
/// librdkafka's `partitioner=murmur2` and `murmur2_random`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Murmur2;

impl Router for Murmur2 {
    fn id(&self) -> RouterId {
        RouterId { name: "murmur2".to_owned(), seed: 0 }
    }

    fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32 {
        (murmur2(key) & 0x7fff_ffff) % partitions
    }
}

/// librdkafka's default partitioner (CRC-32; `consistent_random` or `consistent`), also used by the
/// Python, Go, .NET, Node and PHP clients that are built on it.
///
/// Unlike `consistent_random`, it sends all records with an *empty* key to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ConsistentCrc32;

impl Router for ConsistentCrc32 {
    fn id(&self) -> RouterId {
        RouterId { name: "crc32".to_owned(), seed: 0 }
    }

    fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32 {
        crc32fast::hash(key) % partitions
    }
}

/// The default partitioner of the Go client Sarama (FNV-1a). Matches librdkafka's
/// `partitioner=fnv1a` and `fnv1a_random`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Fnv1a;

impl Router for Fnv1a {
    fn id(&self) -> RouterId {
        RouterId { name: "fnv1a".to_owned(), seed: 0 }
    }

    fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32 {
        let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        let hash = key.iter().fold(0x811c_9dc5, step);
        // The absolute value, which differs from masking the sign bit.
        hash.cast_signed().unsigned_abs() % partitions
    }
}

/// Whether a key that is in partition q after `count` has doubled was in q mod `count`, as far as a sample shows.
pub(crate) fn splits_partitions(router: &dyn Router, count: u32) -> bool {
    let doubled = count.checked_mul(2).and_then(NonZeroU32::new);
    let Some((count, doubled)) = NonZeroU32::new(count).zip(doubled) else { return true };
    let splits = |n: u32| {
        let key = format!("{:016}", murmur2(&n.to_be_bytes()));
        router.route(key.as_bytes(), doubled) % count == router.route(key.as_bytes(), count)
    };
    // A router that accepts only its application's keys cannot be sampled.
    catch_unwind(AssertUnwindSafe(|| (0..64).all(splits))).unwrap_or(true)
}

fn murmur2(data: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ data.len() as u32;
    let (words, rest) = data.as_chunks::<4>();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> 24;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    for (at, byte) in rest.iter().enumerate() {
        hash ^= u32::from(*byte) << (8 * at);
    }
    if !rest.is_empty() {
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    mod java {
        procession_conformance::router_suite!(crate::Murmur2);
    }

    mod librdkafka {
        procession_conformance::router_suite!(crate::ConsistentCrc32);
    }

    mod sarama {
        procession_conformance::router_suite!(crate::Fnv1a);
    }

    /// From `Utils.toPositive(Utils.murmur2(key))` of Kafka's own Java client 4.3.1: keys, and their
    /// partitions of 7, 12 and 1000.
    const JAVA: &[(&[u8], [u32; 3])] = &[
        (b"", [2, 9, 681]),
        (b"a", [5, 4, 524]),
        (b"21", [3, 0, 340]),
        (b"foobar", [0, 6, 166]),
        (b"case-7", [4, 9, 653]),
        (b"case-10011", [2, 9, 17]),
        (b"a-little-bit-long-string", [1, 8, 112]),
        (b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", [3, 5, 677]),
        (b"\x00\xff\n", [2, 2, 98]),
        (b"\x80", [1, 8, 492]),
        (b"\xfe\xfd\xfc\xfb\xfa", [3, 7, 291]),
        ("größe".as_bytes(), [4, 8, 84]),
    ];

    fn partitions(count: u32) -> NonZeroU32 {
        NonZeroU32::new(count).unwrap()
    }

    #[test]
    fn murmur2_sends_a_key_where_the_java_client_does() {
        for (key, expected) in JAVA {
            let routes = [7, 12, 1000].map(|count| Murmur2.route(key, partitions(count)));
            assert_eq!(routes, *expected, "{key:?}");
        }
    }
}
