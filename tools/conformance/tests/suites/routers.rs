//! The router suite passes on the default router, and fails on routers that are wrong.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use procession_conformance::router::*;
use procession_core::{SipRouter, router};

procession_conformance::router_suite!(SipRouter::new(7));

#[test]
#[should_panic = "gets partition"]
fn a_router_that_ignores_the_count_fails() {
    every_key_has_a_partition_below_the_count(|| router("r", |key, _| key.len() as u32 % 8));
}

#[test]
#[should_panic = "index out of bounds"]
fn a_router_that_needs_a_first_byte_fails() {
    every_key_has_a_partition_below_the_count(|| {
        router("r", |key, count| u32::from(key[0]) % count)
    });
}

#[test]
#[should_panic = "in a later call"]
fn round_robin_fails() {
    let next = AtomicU32::new(0);
    a_key_always_gets_the_same_partition(|| {
        router("r", |_, count| next.fetch_add(1, SeqCst) % count)
    });
}

#[test]
#[should_panic = "from a new instance"]
fn a_hash_with_a_random_seed_fails() {
    a_key_always_gets_the_same_partition(|| {
        let state = RandomState::new();
        router("r", move |key, count| state.hash_one(key) as u32 % count)
    });
}

#[test]
#[should_panic = "scoped thread panicked"]
fn a_seed_per_thread_fails() {
    thread_local!(static STATE: RandomState = RandomState::new());
    a_key_always_gets_the_same_partition(|| {
        router("r", |key, count| STATE.with(|it| it.hash_one(key)) as u32 % count)
    });
}

#[test]
#[should_panic = "id changes"]
fn an_id_per_instance_fails() {
    the_id_is_stable_and_can_be_stored(|| SipRouter::new(RandomState::new().hash_one(0)));
}

#[test]
#[should_panic = "256 bytes"]
fn a_long_name_fails() {
    the_id_is_stable_and_can_be_stored(|| router(&"r".repeat(256), |_, _| 0));
}
