//! Small cases with a known cause, which the default seeds may not draw.

use std::ops::Range;
use std::time::Duration;

use super::case::Condition::{self, *};
use super::case::Setting::{self, *};
use super::case::Step::{self, *};
use super::case::{Case, KeySet, Layout, OnFailure, TenantFunction};
use super::driver::run;

#[test]
fn hung_keys_stop_no_others_after_kills() {
    for kills in 1..=4 {
        let mut steps = vec![send(1, 1)];
        for _ in 0..kills {
            steps.extend([Start, WaitMs(1_000), Kill]);
        }
        steps.extend([Start, WaitMs(1_000), send(0, 1), Settle]);
        let sets = vec![set(Healthy, 0..1, 10), set(Hung, 0..1, 20)];
        check(&case(100_000, &[Breaker, KafkaLimit], sets, steps));
    }
}

#[test]
fn tenants_that_are_down_at_the_head_of_the_log_stop_no_others() {
    let sets = vec![set(Healthy, 0..200, 200), set(Unavailable, 200..320, 1_200)];
    check(&case(4_000, &[Tenants, Breaker], sets, vec![send(1, 4), send(0, 1), Settle]));
}

#[test]
fn postponed_keys_stop_no_others_of_their_tenant_while_many_tenants_are_paused() {
    let sets =
        vec![set(Healthy, 0..1, 200), set(Postponed, 0..1, 500), set(TenantPaused, 1..51, 500)];
    let steps = vec![send(1, 1), send(2, 10), Start, WaitMs(5_000), send(0, 1), Settle];
    check(&case(4_000, &[Tenants], sets, steps));
}

/// In one partition, the first records of the paused keys fill the tenant's loan. Once the keys have cursors, the
/// tenant's equal part of the budget is a few records.
#[test]
fn the_backlog_of_a_tenant_passes_its_60000_paused_keys() {
    let sets = vec![set(Healthy, 0..1, 20_000), set(Paused, 0..1, 60_000)];
    let steps = vec![Start, Send(vec![(1, 2)], Layout::ByKey), send(0, 1), Settle];
    let case = case(100_000, &[Tenants], sets, steps);
    let longest_wait = check(&Case { partitions: 2, turn: Duration::ZERO, ..case });
    assert!(longest_wait <= Duration::from_millis(750), "{longest_wait:?}");
}

#[test]
fn many_tenants_with_a_few_blocked_keys_each_stop_no_others() {
    let sets = vec![set(Healthy, 0..2, 10), set(Rejected, 2..102, 1_200)];
    let steps = vec![send(1, 1), send(0, 1), Settle];
    check(&Case { policy: OnFailure::Block, ..case(1_000, &[Tenants], sets, steps) });
}

#[test]
fn tenants_that_hang_up_to_their_limit_leave_workers_for_others() {
    let sets = vec![set(Healthy, 0..2, 10), set(Hung, 2..15, 390)];
    let steps = vec![send(1, 1), Start, WaitMs(1_000), send(0, 1), Settle];
    check(&Case {
        tenant_concurrency: Some(20),
        ..case(100_000, &[Tenants, Breaker], sets, steps)
    });
}

#[test]
fn a_tenant_that_is_down_and_fills_the_budget_stops_no_others() {
    let sets = vec![set(Healthy, 0..2, 10), set(Failing, 2..3, 256)];
    let steps = vec![send(1, 1), send(0, 1), Settle];
    check(&case(256, &[Tenants, Breaker, ParkWhenFull], sets, steps));
}

#[test]
fn keys_end_on_their_last_record_after_a_resize_and_a_change_of_the_tenant_function() {
    for function in [TenantFunction::Removed, TenantFunction::Renamed, TenantFunction::Changed] {
        let sets = vec![set(Healthy, 0..2, 20), set(TenantPaused, 2..3, 10)];
        let before = [send(1, 40), send(0, 5), Settle, Resize(3), send(0, 5), Settle];
        check(&case(256, &[Tenants], sets, [&before[..], &[Deploy(function)]].concat()));
    }
}

#[test]
fn a_clean_restart_repeats_nothing_after_retention_behind_a_blocked_key() {
    let sets = vec![set(Healthy, 0..2, 100), set(Rejected, 0..1, 1), set(TenantPaused, 2..3, 10)];
    let before = [send(1, 1), send(0, 15), Settle, send(2, 40), send(0, 5), Settle];
    let steps = [&before[..], &[WaitMs(1_000), Trim, Stop, Trim]].concat();
    check(&Case {
        policy: OnFailure::Block,
        ..case(256, &[Tenants, FileLog, Retention], sets, steps)
    });
}

#[test]
fn stuck_keys_with_large_records_stop_no_others() {
    for condition in [Failing, Postponed, Rejected, Paused] {
        for settings in [&[UnlimitedRetries][..], &[UnlimitedRetries, Tenants]] {
            for (keys, records, kib) in [(500, 1, 200), (200, 3, 200), (4_000, 1, 20)] {
                let sets = vec![set(Healthy, 0..1, 500), set(condition, 0..1, keys)];
                let mixed = Send(vec![(1, records), (0, 3)], Layout::Shuffled);
                let steps = vec![mixed, Settle, Kill, send(0, 1), Settle];
                let case = case(100_000, settings, sets, steps);
                check(&Case { record_bytes: kib << 10, policy: OnFailure::Block, ..case });
            }
        }
    }
}

#[test]
fn a_hung_key_is_isolated_among_many_stuck_keys_with_large_records() {
    for settings in [&[][..], &[Tenants]] {
        let sets = vec![set(Healthy, 0..1, 10), set(Paused, 0..1, 10_000), set(Hung, 0..1, 1)];
        let steps = vec![send(1, 1), send(2, 1_000), send(0, 1), Settle];
        check(&Case { record_bytes: 200 << 10, ..case(100_000, settings, sets, steps) });
    }
}

#[test]
fn batches_do_not_lower_the_number_of_stuck_keys() {
    for settings in [&[][..], &[Tenants]] {
        let sets = vec![set(Healthy, 0..2, 40), set(Paused, 0..2, 800), set(Postponed, 0..2, 800)];
        let steps = vec![send(1, 5), send(2, 5), send(0, 1), Settle];
        check(&Case { batch: 4, ..case(4_000, settings, sets, steps) });
    }
}

#[test]
fn retries_that_time_out_leave_a_place_for_the_other_keys_of_their_tenants() {
    let sets = vec![set(Healthy, 0..2, 200), set(Hung, 0..2, 11)];
    let steps = vec![send(1, 545), WaitMs(1_000), send(0, 2), Settle];
    let case = case(4_000, &[Tenants, Breaker, TurnTimeout], sets, steps);
    let case = Case { partitions: 2, concurrency: 32, tenant_concurrency: Some(2), ..case };
    let outcome = run(&Case {
        seed: 162,
        policy: OnFailure::Block,
        turn: Duration::from_micros(200),
        ..case
    });
    assert_eq!(outcome.fault, None);
}

/// The rule of progress allows one probe for each stuck key, although a rejected batch is halved four times.
#[test]
fn rejected_batches_do_not_slow_the_search_of_an_open_breaker() {
    for settings in [&[Breaker][..], &[Breaker, Tenants]] {
        let sets =
            vec![set(Healthy, 0..1, 8), set(Unavailable, 0..1, 300), set(Rejected, 0..1, 300)];
        let mixed = Send(vec![(0, 1), (1, 16), (2, 16)], Layout::Shuffled);
        let steps = vec![send(1, 1), Start, WaitMs(1_000), mixed, Settle];
        let case = Case { batch: 16, concurrency: 32, ..case(100_000, settings, sets, steps) };
        let outcome = run(&case);
        assert_eq!(outcome.fault, None, "{settings:?}");
        assert!(outcome.fired.contains("excuse BreakerSearches"), "{settings:?}");
    }
}

/// Each of these cases must pass without an excuse. Returns the longest wait of a healthy record.
fn check(case: &Case) -> Duration {
    let outcome = run(case);
    assert_eq!(outcome.fault, None, "{case:?}");
    assert!(!outcome.fired.iter().any(|it| it.starts_with("excuse")), "{:?}", outcome.fired);
    outcome.longest_wait
}

fn case(budget: u64, settings: &[Setting], sets: Vec<KeySet>, steps: Vec<Step>) -> Case {
    Case {
        seed: 0,
        partitions: 1,
        budget,
        record_bytes: 8,
        batch: 1,
        concurrency: 256,
        tenant_concurrency: None,
        policy: OnFailure::Park,
        settings: settings.iter().copied().collect(),
        turn: Duration::from_millis(1),
        sets,
        steps,
    }
}

const fn set(condition: Condition, tenants: Range<usize>, keys: usize) -> KeySet {
    KeySet { condition, tenants, keys }
}

fn send(set: usize, records: u32) -> Step {
    Send(vec![(set, records)], Layout::Rounds)
}
