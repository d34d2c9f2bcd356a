//! Random features, traffic and operator commands, judged by what the callers were told.
//!
//! A seed yields a `scenario`. The `driver` plays it through the public API and records a
//! `history`, which the `oracle` judges. See docs/verification/README.md.

#![cfg(unix)]

mod controls;
mod coverage;
mod driver;
mod handovers;
mod history;
mod logs;
mod member;
mod operator;
mod oracle;
mod outputs;
mod scenario;
mod shrink;
mod sink;
mod stored;
mod stuck;
#[path = "../support/mod.rs"]
mod support;
mod transactions;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use self::coverage::{PASSED_BY_SEEK, UNJUDGED};
use self::driver::{Outcome, run};
use self::scenario::Scenario;

#[test]
fn every_receipt_and_command_is_honoured() {
    let fixed = 100..200;
    let seeds = seeds(fixed.clone());
    // Another hundred seeds may miss a rare feature.
    let is_sample = seeds == fixed || seeds.end - seeds.start >= 1000;
    for (feature, runs) in check(seeds, |seed| Scenario::draw(seed, false).with_options()) {
        assert!(runs > 0 || !is_sample || feature == UNJUDGED, "no run exercised: {feature}");
    }
}

#[test]
fn every_receipt_and_command_is_honoured_with_live_seeks() {
    let (seeds, draw) =
        (seeds(0..40), |seed| Scenario::draw(seed, false).with_options().with_live_commands());
    let is_sample = seeds.end - seeds.start >= 40;
    let coverage = check(seeds, draw);
    assert!(coverage["live seek"] > 0 && coverage["live skip"] > 0 || !is_sample, "{coverage:?}");
}

#[test]
fn every_receipt_and_command_is_honoured_with_a_delay() {
    check(seeds(0..30), |seed| {
        let scenario = Scenario::draw(seed, false).with_options().with_delay();
        if seed % 2 == 0 { scenario.with_live_commands() } else { scenario }
    });
}

#[test]
fn every_receipt_and_command_is_honoured_in_bulks() {
    let seeds = seeds(0..40);
    let is_sample = seeds.end - seeds.start >= 40;
    let coverage = check(seeds, |seed| {
        let scenario = Scenario::draw(seed, false).with_options().with_bulks();
        if seed % 4 == 0 { scenario.with_live_commands() } else { scenario }
    });
    assert!(coverage["failed bulk"] > 0 || !is_sample, "{coverage:?}");
}

#[test]
fn every_receipt_and_command_is_honoured_in_windows() {
    let seeds = seeds(0..40);
    let is_sample = seeds.end - seeds.start >= 40;
    let coverage = check(seeds, |seed| {
        let scenario = Scenario::draw(seed, false).with_options().with_windows();
        match seed % 4 {
            0 => scenario.with_live_commands(),
            1 => scenario.with_delay(),
            _ => scenario,
        }
    });
    assert!(coverage["failed bulk"] > 0 || !is_sample, "{coverage:?}");
}

#[test]
fn stored_controls_and_tenant_commands_are_obeyed_through_kills_and_rebalances() {
    let seeds = seeds(0..40);
    let is_sample = seeds.end - seeds.start >= 40;
    let coverage =
        check(seeds, |seed| Scenario::draw(seed, false).with_options().with_stored_controls());
    let features = ["stored pause", "tenant discard", "tenant redrive"];
    assert!(features.iter().all(|it| coverage[it] > 0) || !is_sample, "{coverage:?}");
}

#[test]
fn outputs_are_complete_ordered_and_under_exactly_once_unique() {
    let seeds = seeds(0..60);
    let is_sample = seeds.end - seeds.start >= 60;
    let coverage = check(seeds, |seed| Scenario::draw(seed, false).with_options().with_outputs());
    let features = ["outputs", "exactly once", "reclaim", "redrive", "isolation"];
    assert!(features.iter().all(|it| coverage[it] > 0) || !is_sample, "{coverage:?}");
}

#[test]
fn scenarios_that_found_rare_faults_pass() {
    for stored::Stored { found, case } in stored::read(include_str!("regressions.jsonl")) {
        assert_eq!(run(&case).fault, None, "{found}: {case}");
    }
}

#[cfg(feature = "kafka")]
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn every_receipt_and_command_is_honoured_on_kafka() {
    check(seeds(0..4), |seed| varied(Scenario::draw(seed, true).with_options()));
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs scripts/postgres"]
fn every_receipt_and_command_is_honoured_on_postgres() {
    check_on_postgres(seeds(0..4), |seed| varied(Scenario::on_postgres(seed).with_options()));
}

#[cfg(any(feature = "kafka", feature = "postgres"))]
fn varied(scenario: Scenario) -> Scenario {
    match scenario.seed % 4 {
        1 => scenario.with_stored_controls(),
        2 if scenario.seed % 8 == 6 => scenario.with_windows(),
        2 => scenario.with_bulks(),
        3 => scenario.with_delay(),
        _ => scenario,
    }
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs scripts/postgres"]
fn outputs_are_complete_ordered_and_unique_on_postgres() {
    check_on_postgres(seeds(0..2), |seed| {
        Scenario::on_postgres(seed).with_options().with_outputs()
    });
}

/// Runs one test at a time, because a server with default settings accepts only 100 connections.
#[cfg(feature = "postgres")]
fn check_on_postgres(seeds: Range<u64>, draw: fn(u64) -> Scenario) {
    static SERVER: Mutex<()> = Mutex::new(());
    let _alone = SERVER.lock();
    check(seeds, draw);
}

#[test]
fn a_simulated_seed_replays_exactly() {
    let scenarios = (0..).map(|seed| Scenario::draw(seed, false).with_options());
    for scenario in scenarios.filter(Scenario::is_simulated).take(5) {
        let history = || format!("{:?}", run(&scenario).events);
        assert!(history() == history(), "seed {} has two histories", scenario.seed);
    }
}

/// `PROCESSION_SEED` is the first seed, and `PROCESSION_SEEDS` their number.
fn seeds(default: Range<u64>) -> Range<u64> {
    match (setting("PROCESSION_SEED"), setting("PROCESSION_SEEDS")) {
        (None, None) => default,
        (first, count) => first.unwrap_or(0)..first.unwrap_or(0) + count.unwrap_or(1),
    }
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

/// Runs the seeds, and returns in how many each feature had an effect.
fn check(seeds: Range<u64>, draw: fn(u64) -> Scenario) -> BTreeMap<&'static str, u64> {
    let totals = Mutex::new((BTreeMap::<&str, u64>::new(), BTreeMap::<&str, Vec<u64>>::new()));
    for_each_seed(seeds.clone(), |seed| {
        let scenario = draw(seed);
        let outcome = run(&scenario);
        let mut totals = totals.lock().expect("not poisoned");
        for (feature, fired) in coverage::fired(&scenario, &outcome) {
            *totals.0.entry(feature).or_default() += u64::from(fired);
        }
        let Some(fault) = &outcome.fault else { return };
        let failed = totals.1.entry(fault.rule).or_default();
        failed.push(seed);
        let is_first = failed.len() == 1;
        drop(totals);
        println!("seed {seed}: {}: {}", fault.rule, fault.detail);
        if is_first {
            // A run on real threads may never fail in the same way again.
            let with_history = seeds.end - seeds.start == 1 || !scenario.is_simulated();
            report(scenario, outcome, with_history);
        }
    });
    let (coverage, failed) = totals.into_inner().expect("not poisoned");
    println!("seeds={seeds:?} failed={} {coverage:?}", failed.values().flatten().count());
    assert!(failed.is_empty(), "failing seeds: {failed:?}; repeat one with PROCESSION_SEED");
    assert_rare(UNJUDGED, coverage[UNJUDGED], 3, &seeds);
    assert_rare(PASSED_BY_SEEK, coverage.get(PASSED_BY_SEEK).copied().unwrap_or(0), 0, &seeds);
    coverage
}

/// Runs that check less than the others must stay within `percent`. Small samples vary, so they get two more.
fn assert_rare(what: &str, runs: u64, percent: u64, seeds: &Range<u64>) {
    let all = seeds.end - seeds.start;
    assert!(runs <= all * percent / 100 + 2, "{what}: {runs} of {all} runs, over {percent} %");
}

fn for_each_seed(seeds: Range<u64>, run: impl Fn(u64) + Sync) {
    let queue = Mutex::new(seeds);
    let next = || queue.lock().expect("not poisoned").next();
    // Scenarios on real threads mostly wait.
    std::thread::scope(|scope| {
        for _ in 0..setting("PROCESSION_THREADS").unwrap_or(4) {
            scope.spawn(|| std::iter::from_fn(next).for_each(&run));
        }
    });
}

fn report(scenario: Scenario, outcome: Outcome, with_history: bool) {
    let seed = scenario.seed;
    let (scenario, Outcome { events, fault, observed, .. }) = shrink::shrink(scenario, outcome);
    println!("seed {seed} shrinks to {scenario}\n  {fault:?}");
    println!("for regressions.jsonl: {}", stored::line("", &scenario));
    for (index, event) in events.iter().enumerate().filter(|_| with_history) {
        println!("{index:5} {event:?}");
    }
    if with_history {
        print!("{observed}");
    }
}
