//! Partitioners that are compatible with common Kafka clients.

use std::num::NonZeroU32;

use procession_core::{KnownHash, Router, RouterId};

/// The Java client's default partitioner (murmur2), which an empty topic gets. Matches
/// librdkafka's `partitioner=murmur2` and `murmur2_random`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Murmur2;

impl Router for Murmur2 {
    fn id(&self) -> RouterId {
        RouterId { name: "murmur2".to_owned(), seed: 0 }
    }

    fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32 {
        KnownHash::Murmur2.route(key, partitions)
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
        KnownHash::Crc32.route(key, partitions)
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
        KnownHash::Fnv1a.route(key, partitions)
    }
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
