//! What the protocol rests on, taken away one at a time: the search must find what breaks, or it
//! would not find it in the protocol as it is.

use procession_model::{Guards, Protocol};
use stateright::{Checker, Model};

/// The shortest way to break this promise without the guard; there is none with it.
fn breaks(promise: &'static str, protocol: Protocol, without: fn(&mut Guards)) {
    protocol.clone().checker().spawn_bfs().join().assert_no_discovery(promise);
    let mut broken = protocol;
    without(&mut broken.guards);
    assert_ne!(broken.guards, Guards::ALL, "a guard is taken away");
    // Where there is no guard there may be ways without an end.
    let checker = broken.checker().target_state_count(3_000_000).spawn_bfs();
    let way = loop {
        if let Some(way) = checker.discovery(promise) {
            break way.into_actions();
        }
        assert!(!checker.is_done(), "{promise}: nothing broke in {}", checker.unique_state_count());
        std::thread::yield_now();
    };
    println!("{promise}: {} steps", way.len());
    for step in &way {
        println!("  {step:?}");
    }
}

fn planned() -> Protocol {
    Protocol { plans: 1, ..Protocol::new(2, &[&[0, 0]]) }
}

fn forced() -> Protocol {
    Protocol { forces: 1, ..Protocol::new(2, &[&[0, 0]]) }
}

#[test]
fn without_a_drain_that_waits_the_turns_of_two_members_overlap() {
    breaks("A1 no overlap", planned(), |guards| guards.drain_waits = false);
}

#[test]
fn without_chains_that_wait_a_return_overlaps_with_the_turns_of_before() {
    let back = Protocol { forces: 2, ..Protocol::new(2, &[&[0, 0]]) };
    breaks("A1 no overlap", back, |guards| guards.chains_wait = false);
}

#[test]
fn without_dropping_an_unwanted_claim_two_members_run_one_partition() {
    let twice = Protocol { plans: 2, ..planned() };
    breaks("a drain leaves no zombie", twice, |guards| {
        guards.unwanted_is_dropped = false;
        guards.drain_waits_for_claims = false;
    });
}

#[test]
fn without_waiting_until_a_member_was_told_two_members_run_one_partition() {
    breaks("a drain leaves no zombie", planned(), |guards| guards.asked_once_told = false);
}

#[test]
fn without_a_fence_at_the_sink_an_effect_of_the_past_is_applied() {
    breaks("A7 no zombie counts", forced(), |guards| guards.sink_fences = false);
}

#[test]
fn without_a_fence_at_the_store_a_commit_of_the_past_moves_progress_back() {
    breaks("A7 no zombie counts", forced(), |guards| guards.store_fences = false);
    breaks("A6 no commit regress", forced(), |guards| guards.store_fences = false);
}

#[test]
fn without_a_raised_epoch_two_claims_are_one_and_nothing_fences() {
    breaks("A7 no zombie counts", planned(), |guards| guards.claim_raises = false);
    breaks("A1 no overlap", forced(), |guards| guards.claim_raises = false);
}

#[test]
fn without_reading_progress_behind_the_raise_a_claim_commits_less_than_was_there() {
    breaks("A6 no commit regress", forced(), |guards| guards.claim_reads_last = false);
}

#[test]
fn without_one_commit_at_a_time_an_older_snapshot_lands_last() {
    let still = Protocol::new(1, &[&[0, 0]]);
    breaks("A6 no commit regress", still, |guards| guards.one_commit = false);
}

#[test]
fn without_keeping_a_failed_record_first_its_successor_overtakes_it() {
    let failing = Protocol { failures: 1, ..Protocol::new(1, &[&[0, 0]]) };
    breaks("A3 no overtaking", failing.clone(), |guards| guards.failed_stays_first = false);
    breaks("A2 effects in order", failing, |guards| guards.failed_stays_first = false);
}

#[test]
fn without_counting_only_what_has_ended_a_crash_loses_what_had_begun() {
    let crashing = Protocol { crashes: 1, ..Protocol::new(1, &[&[0, 0]]) };
    breaks("A5 no commit ahead", crashing.clone(), |guards| guards.only_ended_counts = false);
    breaks("A4 nothing lost", crashing, |guards| guards.only_ended_counts = false);
}

#[test]
fn without_a_commit_before_it_lets_go_a_drain_repeats_what_was_done() {
    breaks("A11 a drain repeats nothing", planned(), |guards| guards.drain_commits = false);
}
