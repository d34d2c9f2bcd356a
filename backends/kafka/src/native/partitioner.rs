//! Tests the routers against librdkafka's partitioners.

use std::ptr;

use rdkafka::bindings;

/// The partitioners that have a router.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Partitioner {
    Murmur2,
    Consistent,
    Fnv1a,
}

pub(crate) fn librdkafka_routes(partitioner: Partitioner, key: &[u8], partitions: i32) -> i32 {
    let route = match partitioner {
        Partitioner::Murmur2 => bindings::rd_kafka_msg_partitioner_murmur2,
        Partitioner::Consistent => bindings::rd_kafka_msg_partitioner_consistent,
        Partitioner::Fnv1a => bindings::rd_kafka_msg_partitioner_fnv1a,
    };
    let none = ptr::null_mut();
    // SAFETY: the key is alive, and these partitioners use no other pointer.
    unsafe { route(none, key.as_ptr().cast(), key.len(), partitions, none.cast(), none.cast()) }
}
