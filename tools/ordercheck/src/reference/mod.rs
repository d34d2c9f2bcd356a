//! Compares the checker with a brute-force reference on random histories.
//!
//! These are unit tests, because only there does the checker pack and forget after a few records.

mod long;
mod rules;
mod short;
#[path = "../../tests/support/mod.rs"]
mod support;

use std::ops::Range;

use fastrand::Rng;

use self::rules::{Found, Reference};
use crate::packed::KEEP_ALL;
use crate::{Checker, Options, Report};

#[test]
fn both_readings_agree_on_random_histories() {
    compare(0..30_000, |rng| support::lines(&short::Generator(rng.fork()).history().join("\n")));
}

#[test]
fn no_verdict_is_changed_by_what_is_packed_or_forgotten() {
    let first = u64::from(fastrand::u32(..));
    compare(first..first + 1000, long::history);
}

#[test]
fn a_send_told_after_its_record_was_packed_keeps_its_line() {
    let others: String = (1..20).map(|o| format!("stored o={o} g=b seq={o}\n")).collect();
    let lines = support::lines(&format!(
        "stored o=0 g=a seq=1
         {others}
         send g=a seq=1 res=ok
         stored o=20 g=a seq=0
         send g=a seq=0 res=ok"
    ));
    let report = check(&lines, || Checker::new(Options::default()), false);
    assert_eq!(report, check(&lines, || Checker::new(Options::default()), true));
    assert_eq!(report.anomalies[0].lines, [1, 21, 22, 23]);
}

/// Checks one history per seed, and that each rule was broken often enough to be tested.
fn compare(seeds: Range<u64>, history: impl Fn(&mut Rng) -> Vec<String>) {
    let mut totals = [0; 16];
    for seed in seeds.clone() {
        let rng = &mut Rng::with_seed(seed);
        let lines = history(rng);
        let options = Options {
            max_replay: [None, Some(0), Some(1), Some(2)][rng.usize(..4)],
            dedup: rng.bool(),
            allow_backlog: rng.bool(),
            cascade: rng.bool(),
            partition_scope: rng.u8(..4) == 0,
        };
        let strict = rng.bool();
        let checker = || Checker::new(options).strict_zombies(strict);
        let case = || format!("seed {seed}, {options:?}, strict: {strict}\n{}", lines.join("\n"));
        let report = check(&lines, checker, false);
        let reference = Reference::new(&lines, options, strict);
        let (found, expected) = (found(&report), reference.judge());
        let (surplus, missing) = (&found - &expected, &expected - &found);
        assert!(found == expected, "surplus {surplus:?}, missing {missing:?}: {}", case());
        assert_eq!(report.counts, reference.counts(), "{}", case());
        // The reference has no messages and only the last line of an anomaly.
        assert_eq!(report, check(&lines, checker, true), "{}", case());
        expected.iter().for_each(|anomaly| totals[anomaly.0] += 1);
    }
    println!("seeds {seeds:?}, anomalies by rule: {totals:?}");
    for (code, total) in totals.iter().enumerate().skip(1) {
        assert!(*total > 20, "A{code} was found only {total} times");
    }
}

/// The checker's report, in an order that does not depend on hash maps.
fn check(lines: &[String], checker: impl Fn() -> Checker, keep_all: bool) -> Report {
    KEEP_ALL.set(keep_all);
    let mut checker = checker();
    lines.iter().for_each(|line| checker.line(line).unwrap());
    let mut report = checker.finish();
    KEEP_ALL.set(false);
    report.anomalies.sort_by_cached_key(|anomaly| (anomaly.lines.clone(), anomaly.to_string()));
    report
}

/// A report in the terms of the reference.
fn found(report: &Report) -> Found {
    let anomalies = report.anomalies.iter().map(|anomaly| {
        let offset = anomaly.offset.filter(|_| anomaly.code != 6).unwrap_or(-1);
        let last = match (anomaly.code, anomaly.partition) {
            (4 | 9 | 10 | 14, Some(_)) => 0,
            _ => *anomaly.lines.last().unwrap() as usize,
        };
        (anomaly.code, anomaly.partition.unwrap_or(-1), offset, last)
    });
    anomalies.collect()
}
