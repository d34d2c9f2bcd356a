//! Healthy records start while many other keys or tenants stay stuck, also after kills.
//!
//! These cases have up to 60,000 keys and few commands, so they have oracles of their own that take constant time per
//! turn: `waits` for progress, and `ledger` for order, repeats and loss. All run in virtual time.

mod capacity;
mod case;
mod draw;
mod driver;
mod known;
mod ledger;
mod limits;
mod member;
mod pacing;
mod payloads;
mod shrink;
mod waits;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use self::case::Case;
use self::driver::EXCUSED;
use crate::{assert_rare, for_each_seed, seeds, stored};

#[test]
fn no_healthy_record_waits_under_the_checklist() {
    check(0..40, draw::checklist, &["kill", "batch", "isolation", "breaker", "tenant breaker"]);
}

#[test]
fn healthy_records_start_while_others_are_stuck() {
    let features = ["kill", "batch", "isolation", "tenant isolation", "breaker", "tenant breaker"];
    check(16..34, draw::stuck, &features);
}

#[test]
fn healthy_records_start_while_tenants_wait_share_rates_or_are_given_up() {
    check(0..10, draw::operated, &["tenant wait", "shared rate", "given up"]);
}

#[test]
fn restarts_repeat_only_after_a_change_and_then_in_order() {
    check(0..8, draw::restarts, &["tenant isolation", "discarded cursors", "resize"]);
}

#[test]
fn cases_that_found_faults_pass() {
    for stored::Stored { found, case } in stored::read(include_str!("regressions.jsonl")) {
        assert_eq!(driver::run(&case).fault, None, "{found}: {case:?}");
    }
}

#[derive(Default)]
struct Totals {
    /// In how many runs each feature had an effect.
    fired: BTreeMap<String, u64>,
    failed: BTreeMap<&'static str, Vec<u64>>,
    /// The longest wait of a run that passed, and its seed.
    longest_wait: (Duration, u64),
    /// A change that keeps the behaviour keeps this.
    digest: u64,
}

/// Runs the seeds. In the default ones, and in any thousand, each of `features` must have an effect.
fn check(default: Range<u64>, draw: fn(u64) -> Case, features: &[&str]) {
    let draw = |seed| draw::with_sizes(draw(seed));
    let seeds = seeds(default.clone());
    let is_sample = seeds == default || seeds.end - seeds.start >= 1000;
    let totals = Mutex::new(Totals::default());
    for_each_seed(seeds.clone(), |seed| {
        if seeds.end - seeds.start == 1 {
            println!("{:?}", draw(seed));
        }
        let outcome = driver::run(&draw(seed));
        let mut totals = totals.lock().expect("not poisoned");
        totals.digest ^= outcome.digest;
        for feature in outcome.fired {
            *totals.fired.entry(feature).or_default() += 1;
        }
        match outcome.fault {
            Some(fault) => {
                println!("seed {seed}: {}: {}\n  {:?}", fault.rule, fault.detail, draw(seed));
                totals.failed.entry(fault.rule).or_default().push(seed);
                if seeds.end - seeds.start == 1 {
                    let (case, fault) = shrink::shrink(draw(seed), fault);
                    println!("seed {seed} shrinks to {case:?}\n  {fault:?}");
                    println!("for regressions.jsonl: {}", stored::line(fault.rule, &case));
                }
            }
            None => totals.longest_wait = totals.longest_wait.max((outcome.longest_wait, seed)),
        }
    });
    let Totals { fired, failed, longest_wait, digest } = totals.into_inner().expect("not poisoned");
    let count = failed.values().flatten().count();
    println!(
        "seeds={seeds:?} failed={count} digest={digest:x} longest wait and its seed={longest_wait:?} {fired:?}"
    );
    assert!(failed.is_empty(), "failing seeds: {failed:?}; shrink one with PROCESSION_SEED");
    assert_rare(EXCUSED, fired.get(EXCUSED).copied().unwrap_or(0), 35, &seeds);
    for feature in features.iter().filter(|_| is_sample) {
        assert!(fired.contains_key(*feature), "no run exercised: {feature}");
    }
}
