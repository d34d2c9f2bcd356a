//! Makes a group wait for each reason, and checks what the consumer reports.

use std::collections::HashMap;
use std::future::pending;
use std::num::NonZeroU32;

use async_trait::async_trait;

use super::*;
use crate::consumer::config::CircuitBreaker;
use crate::consumer::report::GroupCondition;
use crate::consumer::state::fixtures::{scope, stored};
use crate::consumer::state::waits::Wait;
use crate::consumer::state::{Applies, PauseTarget, RedriveJob, WriteResult};
use crate::controls::handover::{Name, Place};
use crate::dead_letter::{CommandTarget, ControlRecord, Letter};
use crate::executor::{BarrierWait, GroupState, Hold};
use crate::types::{Epoch, LetterKind, Marks, Partition, Record, TenantRule, Timestamp};
use crate::{
    Appending, Barrier, Batch, Budget, Chunk, Durability, Error, Log, LogInfo, LogUuid, Position,
    RoutingEpoch, SipRouter, Version, Want,
};

/// The reasons that are derived when they are reported.
macro_rules! derived {
    () => {
        Wait::Postponed { .. } | Wait::Delayed { .. } | Wait::OutputsFull | Wait::CrashGuard
    };
}

/// Expands to the list of all stored reasons, and does not compile if one is missing.
macro_rules! every_wait {
    ($($wait:ident),*) => {{
        let _ = |wait| match wait { $(Wait::$wait => (),)* derived!() => () };
        [$(Wait::$wait),*]
    }};
}

#[test]
fn every_wait_is_explained_and_is_not_counted_as_running() {
    let blocked = GroupState::Held(Hold::Blocked);
    let all = every_wait![
        Barrier,
        Failed,
        Oversized,
        Redrive,
        HandedOver,
        Paused,
        GroupPaused,
        Circuit,
        Tenant,
        CrashMark,
        Suspect
    ];
    for wait in all {
        let now = Instant::now();
        let (mut state, group_state, condition, attempts) = match wait {
            Wait::Barrier => {
                (at_barrier(now), GroupState::AtBarrier(BARRIER), GroupCondition::AtBarrier, 0)
            }
            Wait::Failed => (failed(Policy::Block, now), blocked, GroupCondition::Blocked, 1),
            // The refused write counts as an attempt.
            Wait::Oversized => (oversized(now), blocked, GroupCondition::Blocked, 2),
            Wait::Redrive => {
                let (state, _) = redriving(failed(Policy::park(UnusedLog), now), now);
                (state, GroupState::Redriving, GroupCondition::Redriving, 0)
            }
            Wait::HandedOver => {
                (handed_over(now), GroupState::HandedOver, GroupCondition::HandedOver, 0)
            }
            Wait::Paused => {
                let state = paused(&PauseTarget::Partition(PARTITION), now);
                (state, GroupState::Paused, GroupCondition::Paused, 0)
            }
            Wait::GroupPaused => {
                let state = paused(&PauseTarget::Group("a".into()), now);
                (state, GroupState::Paused, GroupCondition::Paused, 0)
            }
            Wait::Circuit => {
                (circuit_open(now), GroupState::CircuitOpen, GroupCondition::CircuitOpen, 0)
            }
            Wait::Tenant => {
                (redrive_of_paused_tenant(now), GroupState::Redriving, GroupCondition::Redriving, 0)
            }
            Wait::CrashMark => {
                (after_crash(&[], now), GroupState::CrashGuard, GroupCondition::CrashGuard, 0)
            }
            Wait::Suspect => {
                (after_crash(&[0], now), GroupState::Suspect, GroupCondition::Suspect, 0)
            }
            derived!() => unreachable!("it is not in the list"),
        };
        for running in take(&mut state, now) {
            assert_ne!(running.group, Some("a".into()), "{wait:?}");
            state.end_turn(running.done(), now, &mut Effects::default());
        }
        let redrive = (wait == Wait::Tenant).then_some(Wait::Redrive);
        assert_eq!(
            Vec::from_iter(state.waits.of(&scope("a"))),
            Vec::from_iter(redrive.into_iter().chain([wait]))
        );
        let explain = state.explain(&"a".into(), &[], now).unwrap();
        assert_eq!((explain.state, explain.attempts), (group_state, attempts), "{wait:?}");
        let times = (now, Timestamp::default());
        assert_eq!(state.group_status(&scope("a"), times).state, condition, "{wait:?}");
        let status = state.status(Vec::new(), times);
        let running = (status.groups.running, status.slowest.len(), state.load().0.open);
        assert_eq!(running, (0, 0, 0), "{wait:?}");
        let ends = matches!(wait, Wait::Barrier | Wait::Failed | Wait::Oversized);
        assert_eq!(state.waits.is_idle(&*state.executor), ends, "{wait:?}");

        state.release(&[PARTITION], now, &mut Effects::default());
        let left = (state.waits.of(&scope("a")).count(), state.waits.kept(), state.open_turns());
        assert_eq!(left, (0, 0, 0), "{wait:?}");
    }
}

#[test]
fn a_postponed_consumer_is_reported_before_a_pause_and_stores_no_wait() {
    let now = Instant::now();
    let until = now + std::time::Duration::from_secs(5);
    let mut state = paused(&PauseTarget::Group("a".into()), now);
    let reported = |state: &State| state.explain(&"a".into(), &[], now).unwrap().state;
    assert_eq!(reported(&state), GroupState::Paused);
    state.admission.postpone(until);
    assert_eq!(reported(&state), GroupState::Postponed { until });
    assert_eq!(state.waits.of(&scope("a")).count(), 0);
}

const BARRIER: BarrierWait = BarrierWait {
    partition: Partition::new(1),
    offset: Offset::new(5),
    all_below: false,
    parked: false,
};

fn at_barrier(now: Instant) -> State {
    let mut state = state(Policy::Stop, now);
    let barrier = Barrier::after_record(Offset::ZERO, BARRIER.partition, BARRIER.offset);
    state.add_barriers(CLAIM, vec![(barrier, Applies::Record(Some("a".into()), None))]);
    state
}

fn handed_over(now: Instant) -> State {
    let mut state = state(Policy::Stop, now);
    let place = Place { log: key().log, partition: PARTITION.partition };
    let name = Name { place, epoch: Epoch::FIRST };
    let entries = [(name.to_string(), "1 1 45000 0 old runs,0,2000,=a".to_owned())].into();
    state.load_handovers(&entries, now, now, &mut Effects::default());
    state
}

/// The first record of `a` has failed permanently, and `b` is done.
fn failed(policy: Policy, now: Instant) -> State {
    fail_first(state(policy, now), now)
}

fn fail_first(mut state: State, now: Instant) -> State {
    let effects = &mut Effects::default();
    let running = take(&mut state, now);
    state.end_turn(reject(&state, &running[0], now), now, effects);
    state.end_turn(running[1].done(), now, effects);
    state
}

fn oversized(now: Instant) -> State {
    let mut state = failed(Policy::park(UnusedLog), now);
    take(&mut state, now);
    let write = state.dead_letters.take_writes().remove(0);
    let error = Some(Error::new(ErrorKind::TooLarge, "append"));
    let result = WriteResult { error, ..WriteResult::default() };
    state.finish_write(&write, result, now, &mut Effects::default());
    state
}

/// Both records of `a` are parked, and a third waits for their redrive.
fn redriving(mut state: State, now: Instant) -> (State, RedriveJob) {
    let effects = &mut Effects::default();
    while take(&mut state, now).is_empty()
        && let Some(write) = state.dead_letters.take_writes().pop()
    {
        let offsets = write.turn.records().iter().map(|it| it.offset.after()).collect();
        state.finish_write(&write, WriteResult { offsets, ..WriteResult::default() }, now, effects);
    }
    let command = stored(4, ControlRecord::Redrive(CommandTarget::All, None).write(&key()));
    let (partition, next) = (PARTITION.partition, Offset::new(5));
    state.apply_control_records(0, &Chunk { partition, records: vec![command], next }, effects);
    let job = state.begin_redrive().unwrap();
    assert_eq!(state.explain(&"a".into(), &[], now).unwrap().state, GroupState::Redriving);
    state.admit(CLAIM, chunk(3, ["a"]), now, effects);
    (state, job)
}

/// The same, with the first of them scheduled.
fn redrive_of_paused_tenant(now: Instant) -> State {
    let mut options = Options::default();
    options.policies.all = Policy::park(UnusedLog);
    options.tenant = Some(TenantRule::new("key".into(), Arc::new(|key| Some(key.clone()))));
    let (state, effects) =
        (state_at(options, Progress::default(), None, now), &mut Effects::default());
    let (mut state, mut job) = redriving(fail_first(state, now), now);
    state.scan_step(&mut job);
    state.set_tenant_paused(&"a".into(), true, now, effects);
    let source = stored(0, Record::new("a", ""));
    let letter = Letter::write(
        LetterKind::Parked,
        &key(),
        CLAIM.epoch,
        Timestamp::default(),
        &source,
        None,
        None,
    );
    let letters = vec![(Offset::new(1), Letter::read(&stored(1, letter)).unwrap())];
    state.schedule_redrive(&job, letters, HashMap::new(), now, effects);
    state
}

fn paused(target: &PauseTarget, now: Instant) -> State {
    let mut state = state(Policy::Stop, now);
    state.set_paused(target, true, now, &mut Effects::default());
    state
}

fn circuit_open(now: Instant) -> State {
    let options =
        Options { circuit_breaker: Some(CircuitBreaker::default()), ..Options::default() };
    let mut state = state_at(options, Progress::default(), None, now);
    let failure = crate::executor::CircuitFailure { is_down: true, ..Default::default() };
    state.admission.turn_failed(failure, None, now);
    state
}

/// The last two owners have crashed, the last while these records were marked.
fn after_crash(suspects: &[u64], now: Instant) -> State {
    let suspects = suspects.iter().map(|offset| (Offset::new(*offset), 1)).collect();
    let crashed_below = Some(Offset::new(3));
    let marks = Marks { open: true, crashed_below, suspects, ..Marks::default() };
    let progress = Progress::default().with_other_marks(&marks.to_bytes());
    state_at(Options { guarded: true, ..Options::default() }, progress, Some(Offset::new(3)), now)
}

/// The state does no I/O, so it needs only the identity of a dead-letter log.
struct UnusedLog;

#[async_trait]
impl Log for UnusedLog {
    fn info(&self) -> Arc<LogInfo> {
        Arc::new(LogInfo {
            uuid: LogUuid::from_u128(2),
            name: "parked".to_owned(),
            partitions: NonZeroU32::MIN,
            routing: RoutingEpoch::default(),
            router: Arc::new(SipRouter::new(0)),
            delivers: Durability::Buffered,
            sequences: false,
            rereadable: true,
            absorbs: false,
            record_bytes_max: 1 << 20,
        })
    }

    fn append(&self, _: Batch) -> Appending {
        unreachable!("only the driver appends")
    }

    async fn read(&self, _: &[Want], _: Budget) -> Result<Vec<Chunk>, Error> {
        pending().await
    }

    async fn ends(&self, _: Position) -> Result<Vec<Offset>, Error> {
        pending().await
    }

    async fn changed(&self, _: Version) -> Result<Version, Error> {
        pending().await
    }
}
