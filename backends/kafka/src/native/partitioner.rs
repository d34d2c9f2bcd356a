//! Tests the routers against librdkafka's partitioners.

use std::num::NonZeroU32;
use std::ptr;

use procession_core::Router;
use rdkafka::bindings;

use crate::router::{ConsistentCrc32, Fnv1a, Murmur2};

/// The partitioners that have a router.
#[derive(Clone, Copy, Debug)]
enum Partitioner {
    Murmur2,
    Consistent,
    Fnv1a,
}

fn librdkafka_routes(partitioner: Partitioner, key: &[u8], partitions: i32) -> i32 {
    let route = match partitioner {
        Partitioner::Murmur2 => bindings::rd_kafka_msg_partitioner_murmur2,
        Partitioner::Consistent => bindings::rd_kafka_msg_partitioner_consistent,
        Partitioner::Fnv1a => bindings::rd_kafka_msg_partitioner_fnv1a,
    };
    let none = ptr::null_mut();
    // SAFETY: the key is alive, and these partitioners use no other pointer.
    unsafe { route(none, key.as_ptr().cast(), key.len(), partitions, none.cast(), none.cast()) }
}

#[test]
fn every_router_sends_a_key_where_librdkafka_does() {
    let routers: [(&dyn Router, Partitioner); 3] = [
        (&Murmur2, Partitioner::Murmur2),
        (&ConsistentCrc32, Partitioner::Consistent),
        (&Fnv1a, Partitioner::Fnv1a),
    ];
    // All lengths up to 64, with arbitrary bytes.
    let mut random = 7_u32;
    for length in (0..64).cycle().take(4096) {
        let byte = || {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (random >> 24) as u8
        };
        let key: Vec<u8> = std::iter::repeat_with(byte).take(length).collect();
        for (router, partitioner) in routers {
            for count in [1, 3, 12, 1000, i32::MAX as u32] {
                let theirs = librdkafka_routes(partitioner, &key, count as i32);
                let ours = router.route(&key, NonZeroU32::new(count).unwrap());
                assert_eq!(ours, theirs as u32, "{} of {key:?} over {count}", router.id().name);
            }
        }
    }
}
