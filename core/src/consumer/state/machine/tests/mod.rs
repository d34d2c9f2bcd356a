mod waits;

use futures::FutureExt;

use super::*;
use crate::ErrorKind;
use crate::consumer::attempt::{Ended, Running, with_end};
use crate::consumer::config::{Options, Policy};
use crate::consumer::state::fixtures::{CLAIM, LiveSeat, PARTITION, chunk, key};
use crate::dead_letter::{LoadedIndex, PartitionIndex};
use crate::executor::{Chains, ChainsOptions};
use crate::failure::Failure;
use crate::observe::Asked;
use crate::types::{Offset, Progress};

/// A state that owns one partition with the records `a`, `b`, `a`.
fn state(policy: Policy, now: Instant) -> State {
    let mut options = Options::default();
    options.policies.all = policy;
    state_at(options, Progress::default(), None, now)
}

/// The same, from this progress. `end` is set if the last owner crashed.
fn state_at(options: Options, progress: Progress, end: Option<Offset>, now: Instant) -> State {
    let config = Arc::new(Config::new("test".into(), [("log".to_owned(), key().log)], options));
    let chains = Chains::new(ChainsOptions::new()).with_tenants(config.options.tenant_options());
    let executor = Executor::Default(Box::new(chains));
    let (mut state, effects) =
        (State::new(config, executor, 0, Arc::default()), &mut Effects::default());
    state.joined(Arc::new(LiveSeat), effects);
    state.assign(&[PARTITION], effects);
    let empty = |_| LoadedIndex {
        index: PartitionIndex::new(key()),
        partition: PARTITION.partition,
        uncovered: Vec::new(),
        conflict: None,
        loss: None,
        long_scan: false,
        summary: Vec::new(),
        backlog: 0,
        is_ahead: false,
        uncommitted_replay: None,
        foreign: Vec::new(),
    };
    state.dead_letters.set_loaded(CLAIM, state.config.dead_letter_logs.iter().map(empty).collect());
    let asked = Asked::default();
    let accepted = Accepted {
        claim: CLAIM,
        key: key(),
        progress,
        end,
        keys: None,
        asked,
        had_pointer: false,
        growth: None,
    };
    let claim = std::future::ready(Ok(accepted)).boxed().shared();
    state.assignment().start_claims(|_| claim.clone());
    assert!(claim.now_or_never().is_some());
    state.finish_claims(&[PARTITION], now, effects);
    if let Some(snapshot) = state.final_snapshot(PARTITION, now) {
        state.committed(&snapshot, 0, now, effects);
    }
    state.admit(CLAIM, chunk(0, ["a", "b", "a"]), now, effects);
    state
}

fn take(state: &mut State, now: Instant) -> Vec<Running> {
    let mut turns = Vec::new();
    state.take_turns(10, now, &mut turns, &mut Effects::default());
    turns.iter().map(Running::of).collect()
}

fn reject(state: &State, running: &Running, now: Instant) -> Ended {
    let (failure, random) =
        (with_end(Failure::permanent("invalid")), &mut fastrand::Rng::with_seed(1));
    running.failed(&state.config, failure, now, random, |_, _| None).0
}

#[test]
fn a_drain_starts_nothing_and_reports_progress_after_the_last_turn() {
    let (now, effects) = (Instant::now(), &mut Effects::default());
    let mut state = state(Policy::Stop, now);
    let running = take(&mut state, now);
    state.start_drain(&[PARTITION], now, effects);
    state.end_turn(running[0].done(), now, effects);
    assert!(effects.drained.is_empty() && take(&mut state, now).is_empty());
    state.end_turn(running[1].done(), now, effects);
    assert_eq!(effects.drained[0].1.progress, Some(Progress::at(Offset::new(2))));
    assert_eq!(state.release(&[PARTITION], now, effects), []);
}

#[test]
fn a_blocked_group_waits_until_it_is_released() {
    let (now, effects) = (Instant::now(), &mut Effects::default());
    let mut state = state(Policy::Block, now);
    let running = take(&mut state, now);
    state.end_turn(reject(&state, &running[0], now), now, effects);
    assert_eq!((state.summary().groups_blocked, effects.warnings.len()), (1, 1));
    assert!(take(&mut state, now).is_empty());
    assert!(state.unblock(&"a".into(), effects) && effects.wake_workers);
    assert_eq!(take(&mut state, now)[0].offset, Offset::ZERO);
}

#[test]
fn a_failure_after_the_partition_was_lost_does_not_stop_the_consumer() {
    let (now, effects) = (Instant::now(), &mut Effects::default());
    let mut state = state(Policy::Stop, now);
    let mut turns = Vec::new();
    state.take_turns(10, now, &mut turns, &mut Effects::default());
    assert_eq!(state.release(&[PARTITION], now, effects), [PARTITION]);
    let ended = reject(&state, &Running::of(&turns[0]), now);
    let result = state.end_delivery(&turns[0], ended, now, effects);
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Fenced);
    assert_eq!(state.lifecycle().stop_reason(), None);
}
