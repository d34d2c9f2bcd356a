//! The protocol with all its guards, searched in full.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::HashMap;

use procession_model::{Protocol, State};
use stateright::{Checker, Model};

/// Searches every state; prints how many there are.
fn holds(name: &str, protocol: Protocol) {
    let checker = protocol.checker().threads(2).spawn_bfs().join();
    println!(
        "{name}: {} states, {} steps deep, {} steps taken",
        checker.unique_state_count(),
        checker.max_depth(),
        checker.state_count()
    );
    checker.assert_properties();
}

#[test]
fn a_planned_handoff_of_two_groups_keeps_every_promise_in_every_order() {
    let protocol = Protocol::new(2, &[&[0, 1, 0]]);
    holds("planned", Protocol { plans: 2, failures: 1, ..protocol });
}

#[test]
fn a_forced_return_to_the_same_member_keeps_every_promise_in_every_order() {
    let protocol = Protocol::new(2, &[&[0, 0]]);
    holds("forced", Protocol { forces: 2, failures: 1, ..protocol });
}

#[test]
fn a_crash_and_a_lost_commit_beside_a_handoff_keep_every_promise_in_every_order() {
    let protocol = Protocol::new(2, &[&[0, 0]]);
    holds("crashed", Protocol { plans: 1, crashes: 1, losses: 1, ..protocol });
}

#[test]
fn three_members_that_change_plans_half_way_keep_every_promise_in_every_order() {
    let protocol = Protocol::new(3, &[&[0, 0]]);
    holds("three members", Protocol { plans: 2, forces: 1, ..protocol });
}

#[test]
fn two_partitions_under_one_commit_keep_every_promise_in_every_order() {
    let protocol = Protocol::new(2, &[&[0], &[0]]);
    holds("two partitions", Protocol { plans: 1, forces: 1, ..protocol });
}

/// Goal: "every way ends drained" means that every run drains in the end, which is so only if no way
/// goes in circles. Method: a depth-first walk through all states that looks for a way back.
#[test]
fn no_way_through_the_protocol_goes_in_circles_for_ever() {
    let protocol = Protocol::new(2, &[&[0, 0]]);
    let protocol = Protocol { plans: 1, forces: 1, crashes: 1, ..protocol };
    let mut done: HashMap<State, bool> = HashMap::new();
    let mut way = Vec::new();
    for first in protocol.init_states() {
        done.insert(first.clone(), false);
        let steps = next(&protocol, &first);
        way.push((first, steps));
    }
    while let Some((state, steps)) = way.last_mut() {
        let Some(after) = steps.pop() else {
            done.insert(state.clone(), true);
            way.pop();
            continue;
        };
        match done.get(&after) {
            Some(false) => panic!("{} steps lead back to {after:?}", way.len()),
            Some(true) => {}
            None => {
                done.insert(after.clone(), false);
                let steps = next(&protocol, &after);
                way.push((after, steps));
            }
        }
    }
    println!("{} states, no circle", done.len());
}

fn next(protocol: &Protocol, state: &State) -> Vec<State> {
    let mut steps = Vec::new();
    protocol.actions(state, &mut steps);
    steps.into_iter().filter_map(|step| protocol.next_state(state, step)).collect()
}
