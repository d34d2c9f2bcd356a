//! Checks for a [`Router`]. Each takes a function that creates the router, as a new process would.
//!
//! They cannot see a change between processes or versions, so also test a few keys against fixed partitions.

use std::num::NonZeroU32;

use procession_core::Router;

use crate::random::Random;

/// Any key has a partition below the count: also an empty or a long one, and one that is not UTF-8.
///
/// # Panics
/// If the router breaks the contract.
pub fn every_key_has_a_partition_below_the_count<R: Router>(create: impl Fn() -> R) {
    let router = create();
    for (key, count) in cases() {
        let (partition, key) = (router.route(&key, count), key.escape_ascii());
        assert!(partition < count.get(), "key \"{key}\" gets partition {partition} of {count}");
    }
}

/// The partition depends only on the key and the count: not on earlier calls, the thread or the instance.
///
/// # Panics
/// If the router breaks the contract.
pub fn a_key_always_gets_the_same_partition<R: Router>(create: impl Fn() -> R) {
    let router = create();
    let first: Vec<_> = cases().iter().map(|(key, count)| router.route(key, *count)).collect();
    let compare = |router: &R, when: &str| {
        for ((key, count), first) in cases().iter().zip(&first).rev() {
            let (again, key) = (router.route(key, *count), key.escape_ascii());
            assert_eq!(again, *first, "key \"{key}\" gets another of {count} partitions {when}");
        }
    };
    compare(&router, "in a later call");
    compare(&create(), "from a new instance");
    std::thread::scope(|scope| drop(scope.spawn(|| compare(&router, "on another thread"))));
}

/// Every instance has the same id, and its name has at most 255 bytes.
///
/// # Panics
/// If the router breaks the contract.
pub fn the_id_is_stable_and_can_be_stored<R: Router>(create: impl Fn() -> R) {
    let router = create();
    let id = router.id();
    assert!(id.name.len() <= 255, "the name has {} bytes, and a log stores 255", id.name.len());
    for again in [router.id(), create().id()] {
        assert_eq!(again, id, "a log cannot be opened again if its router's id changes");
    }
}

fn cases() -> Vec<(Vec<u8>, NonZeroU32)> {
    let mut random = Random::new(1);
    let mut keys: Vec<_> =
        (0..200).map(|n| format!("tenant-{}/order-{n}", n % 17).into_bytes()).collect();
    for length in (0..40).chain([256, 4096]) {
        keys.extend([vec![0; length], vec![0xff; length]]);
        keys.push((0..length).map(|_| random.next() as u8).collect());
    }
    let counts = [1, 2, 3, 7, 8, 12, 256, 1000, 65_536].into_iter().filter_map(NonZeroU32::new);
    counts.flat_map(|count| keys.iter().map(move |key| (key.clone(), count))).collect()
}
