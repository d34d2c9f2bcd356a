//! Health, the status snapshot, and the explanation of any group.

use std::time::{Duration, UNIX_EPOCH};

use procession::executor::{GroupState, Hold};
use procession::status::{GroupStatus, HealthProblem};
use procession::{
    Budget, CircuitBreaker, Failure, GroupCondition, Handle, Letters, Log, Offset, Policy, Retry,
    Turn,
};
use procession_memory::{MemoryLog, MemoryStore};

use crate::common::{builder, long_back_off, ms, run_during};
use crate::support::hooked::{Call, Hooked};
use crate::support::{Virtual, fill, poll_once, round_robin};

/// A log whose time is that of the virtual clock.
fn log_of(world: &Virtual, partitions: u32, keys: &[&str]) -> MemoryLog {
    let clock = world.clone();
    let log =
        MemoryLog::builder().partitions(partitions).clock(move || UNIX_EPOCH + clock.elapsed());
    let log = log.build().unwrap();
    world.block_on(fill(
        log.clone(),
        keys.iter().map(|key| ((*key).to_owned(), format!("of {key}"))),
    ));
    log
}

async fn explain(handle: &Handle, key: &str) -> GroupStatus {
    let [group] = &handle.explain_group(key).await.unwrap()[..] else {
        panic!("one log, one entry")
    };
    group.clone()
}

fn keys(groups: &[GroupStatus]) -> Vec<String> {
    groups.iter().map(|group| group.key.as_ref().unwrap().to_string()).collect()
}

/// The key says what happens: `hung`, `retried`, `blocked` and `parked`; others succeed.
async fn by_key(turn: Turn) -> Result<(), Failure> {
    match turn.group().unwrap().as_str().unwrap() {
        "hung" => std::future::pending().await,
        "retried" => Err(long_back_off()),
        "blocked" => Err(Failure::permanent("account closed")),
        "parked" => Err(Failure::corrupt("not JSON:\n<b>")),
        _ => Ok(()),
    }
}

fn failing(world: &Virtual, log: &MemoryLog) -> procession::ConsumerBuilder {
    builder(world, log, &MemoryStore::new())
        .drain_within(Duration::ZERO)
        .on_exhausted(Policy::Block)
        .on_exhausted_of(procession::Class::Corrupt, Policy::park(MemoryLog::new(1)))
}

const KEYS: [&str; 9] =
    ["ok", "blocked", "hung", "parked", "retried", "hung", "parked", "hung", "ok"];

#[test]
fn the_status_counts_groups_by_state_and_lists_the_worst() {
    let world = Virtual::new();
    let log = log_of(&world, 1, &KEYS);
    run_during(&world, failing(&world, &log), by_key, async |handle| {
        world.sleep(ms(5_000)).await;
        let status = handle.status().await;
        assert!(status.health.live && status.health.ready);
        let groups = status.groups;
        assert_eq!(
            [groups.active, groups.running, groups.waiting, groups.blocked, groups.parked],
            [3, 1, 1, 1, 1]
        );
        let [partition] = &status.partitions[..] else { panic!("{status:?}") };
        assert_eq!(
            (partition.committed.get(), partition.lag, partition.unfinished),
            (1, Some(8), 5)
        );
        assert_eq!((partition.oldest_age, partition.dead_letters), (Some(ms(5_000)), 2));
        assert_eq!(
            (keys(&status.slowest), keys(&status.most_backlogged)),
            (vec!["hung".into()], vec!["hung".into()])
        );
        assert_eq!(keys(&status.oldest), ["blocked", "hung", "retried"]);
        assert_eq!(
            status.oldest[0].last_error.as_deref(),
            Some("permanent failure: account closed")
        );
        assert_eq!(keys(&status.blocked), ["blocked"]);
        handle.pause_group("no records");
        assert_eq!(handle.status().await.paused_groups, ["no records"]);
        assert!(status.hottest[0].records_per_second > Some(0.0));
        assert_eq!((status.usage.turns, status.usage.turns_max, status.usage.records), (1, 256, 5));
    });
}

#[test]
fn a_group_is_explained_with_its_head_record_attempts_and_last_error() {
    let world = Virtual::new();
    let log = log_of(&world, 1, &KEYS);
    run_during(&world, failing(&world, &log), by_key, async |handle| {
        world.sleep(ms(5_000)).await;
        for (key, state, offset, error) in [
            ("blocked", GroupCondition::Blocked, 1, "account closed"),
            ("hung", GroupCondition::Running, 2, ""),
            ("parked", GroupCondition::Parked, 3, "not JSON"),
            ("retried", GroupCondition::BackingOff, 4, "rate limited"),
        ] {
            let group = explain(handle, key).await;
            let head = group.head.clone().unwrap();
            assert_eq!(
                (group.state, head.offset.get(), group.attempts),
                (state, offset, 1),
                "{group}"
            );
            assert_eq!((head.age, group.state_age), (Some(ms(5_000)), Some(ms(5_000))), "{group}");
            assert_eq!(head.record.unwrap().payload(), format!("of {key}").as_bytes());
            assert!(group.last_error.as_deref().unwrap_or_default().contains(error), "{group}");
            assert!(!group.to_string().contains('\n'));
        }
        let parked = handle.explain("parked").unwrap();
        assert_eq!(
            (parked.state, parked.head.get(), parked.records),
            (GroupState::Held(Hold::Parked), 3, 2)
        );
        for key in ["ok", "never sent"] {
            assert_eq!(
                (explain(handle, key).await.state, handle.explain(key)),
                (GroupCondition::Idle, None)
            );
        }
        let [letters]: [Letters; 1] = handle.letters().try_into().unwrap();
        letters.discard("parked").await.unwrap();
        world.sleep(ms(1_000)).await;
        assert_eq!(
            (explain(handle, "parked").await.state, handle.status().await.groups.parked),
            (GroupCondition::Idle, 0)
        );
    });
}

#[test]
fn a_group_that_is_not_fetched_names_the_group_in_front_of_it() {
    let world = Virtual::new();
    let log = log_of(&world, 1, &[vec!["hung"; 1_000], vec!["late"; 2]].concat());
    let builder = failing(&world, &log).budget(Budget::new(300, 1 << 20)).isolated_groups_max(0);
    run_during(&world, builder, by_key, async |handle| {
        world.sleep(ms(1_000)).await;
        let group = explain(handle, "late").await;
        assert_eq!((group.state, group.records), (GroupCondition::NotFetched, 2));
        assert_eq!(group.head.as_ref().unwrap().offset, Offset::new(1_000));
        assert!(group.to_string().contains("; behind \"hung\" in partition 0: running"), "{group}");
        assert_eq!(handle.status().await.partitions[0].unfinished, 1_002);
    });
}

#[test]
fn a_member_explains_a_group_that_another_owns() {
    let world = Virtual::new();
    let log = log_of(&world, 1, &KEYS);
    let member = || {
        log.subscribe("test")
            .runtime(world.clone())
            .drain_within(Duration::ZERO)
            .on_exhausted(Policy::Block)
    };
    run_during(&world, member(), by_key, async |_| {
        world.sleep(ms(1_000)).await;
        let standby = member().build().unwrap();
        let handle = standby.handle();
        let script = async {
            world.sleep(ms(1_000)).await;
            let (hung, ok) = (explain(&handle, "hung").await, explain(&handle, "ok").await);
            assert_eq!(
                (hung.state, ok.state),
                (GroupCondition::NotOwned, GroupCondition::NotOwned)
            );
            assert_eq!((hung.records, hung.head.unwrap().offset.get(), ok.head), (3, 2, None));
            assert!(handle.health().ready, "a member on standby is ready");
            handle.request_shutdown();
        };
        futures::join!(standby.run_local(by_key), script).0.unwrap();
    });
}

#[test]
fn the_status_has_the_rate_of_a_backfill_and_the_records_of_paused_keys() {
    let world = Virtual::new();
    let log = log_of(&world, 1, &[vec!["paused"; 3], vec!["a"; 1_000]].concat());
    let handler = |_| async {
        world.sleep(ms(50)).await;
        Ok::<_, Failure>(())
    };
    run_during(&world, log.subscribe("test").runtime(world.clone()), handler, async |handle| {
        handle.pause_group("paused");
        world.sleep(ms(20_010)).await;
        let status = handle.status().await;
        assert_eq!(status.records_per_second.map(f64::round), Some(20.0));
        assert_eq!((status.paused.len(), status.paused[0].records), (1, 3));
    });
}

#[test]
fn by_default_a_group_is_near_its_retry_limit_after_three_quarters_of_the_time() {
    let world = Virtual::new();
    let log = log_of(&world, 1, &["a"]);
    let handler = async |_| Err::<(), _>(Failure::transient("busy"));
    run_during(&world, log.subscribe("test").runtime(world.clone()), handler, async |handle| {
        for (seconds, expected) in [(400, 0), (80, 1)] {
            world.sleep(Duration::from_secs(seconds)).await;
            assert_eq!(handle.status().await.groups.near_retry_limit, expected);
        }
    });
}

#[test]
fn groups_near_their_retry_limit_are_counted_until_they_recover() {
    let world = Virtual::new();
    let log = log_of(&world, 1, &["a", "b"]);
    let handler = async |turn: Turn| match turn.attempt() {
        ..4 => Err(Failure::transient("busy").retry_after(ms(1_000))),
        _ => Ok(()),
    };
    let builder =
        builder(&world, &log, &MemoryStore::new()).retry(Retry::exponential().attempts(4));
    run_during(&world, builder, handler, async |handle| {
        world.sleep(ms(500)).await;
        for expected in [0, 0, 2, 0] {
            assert_eq!(handle.status().await.groups.near_retry_limit, expected);
            world.sleep(ms(1_000)).await;
        }
    });
}

#[test]
fn an_outage_or_a_pause_makes_a_consumer_unready_and_only_a_stop_makes_it_dead() {
    let (world, log) = (Virtual::new(), MemoryLog::new(2));
    let builder =
        builder(&world, &log, &MemoryStore::new()).circuit_breaker(CircuitBreaker::default());
    let consumer = builder.build().unwrap();
    let handle = consumer.handle();
    let health = || {
        let health = handle.health();
        assert_eq!(health.ready, health.problems.is_empty());
        (health.live, health.problems)
    };
    assert_eq!(health(), (true, vec![HealthProblem::Joining]));
    let run = consumer.run_local(async |_| match world.elapsed() < ms(5_000) {
        true => Err::<(), _>(Failure::unavailable("database down")),
        false => Err(Failure::permanent("no such table")),
    });
    let script = async {
        world.sleep(ms(1_000)).await;
        assert_eq!(health(), (true, vec![]));
        assert_eq!(handle.status().await.circuit_error, None);
        fill(log.clone(), round_robin(20, 20)).await;
        world.sleep(ms(1_000)).await;
        handle.pause();
        assert_eq!(health(), (true, vec![HealthProblem::CircuitOpen, HealthProblem::Paused]));
        assert_eq!(
            handle.status().await.circuit_error.unwrap(),
            "transient failure: database down"
        );
        handle.resume();
    };
    world.block_on(futures::future::join(run, script)).0.unwrap_err();
    let (live, problems) = health();
    assert!(!live && problems[0].to_string().contains("no such table"), "{problems:?}");
    assert!(world.block_on(handle.status()).counters.turns_failed > 0);
}

#[test]
fn a_consumer_whose_future_is_not_polled_is_not_live() {
    let world = Virtual::new();
    let log = log_of(&world, 1, &["a"]);
    let consumer = builder(&world, &log, &MemoryStore::new()).build().unwrap();
    let handle = consumer.handle();
    let mut run = std::pin::pin!(consumer.run_local(by_key));
    while handle.counts().records_done == 0 {
        assert!(poll_once(run.as_mut()).is_pending());
    }
    assert!(handle.health().live);
    world.block(ms(31_000));
    assert_eq!(
        (handle.health().live, handle.health().problems),
        (false, vec![HealthProblem::NotPolled])
    );
    assert!(poll_once(run.as_mut()).is_pending());
    assert!(handle.health().live);
}

#[test]
fn commits_that_fail_for_ten_seconds_make_a_consumer_unready_until_one_succeeds() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use procession::ErrorKind;

    let (world, is_down) = (Virtual::new(), Arc::new(AtomicBool::new(true)));
    let log = log_of(&world, 1, &["a"]);
    let down = Arc::clone(&is_down);
    let store =
        Hooked::new(MemoryStore::new())
            .fail_if(Call::Commit, ErrorKind::Unavailable, move || down.load(Ordering::SeqCst));
    let builder = builder(&world, &log, &MemoryStore::new()).store(store);
    run_during(&world, builder, by_key, async |handle| {
        for (wait, problems) in [(9_000, vec![]), (60_000, vec![HealthProblem::CommitsFailing])] {
            world.sleep(ms(wait)).await;
            assert_eq!((handle.health().live, handle.health().problems), (true, problems));
        }
        is_down.store(false, Ordering::SeqCst);
        world.sleep(ms(1_000)).await;
        assert!(handle.health().ready);
        assert_eq!(log.info().name, handle.status().await.partitions[0].log);
    });
}

#[test]
fn health_names_what_keeps_every_turn_from_starting() {
    let (world, store) = (Virtual::new(), MemoryStore::new());
    let log = log_of(&world, 1, &[&["retried"; 200][..], &["healthy"]].concat());
    let builder = builder(&world, &log, &store).budget(Budget::new(100, 1 << 20));
    run_during(&world, builder.isolated_groups_max(0), by_key, async |handle| {
        let cause = || {
            handle.health().problems.into_iter().find_map(|problem| match problem {
                HealthProblem::Stalled { cause, .. } => Some(cause),
                _ => None,
            })
        };
        world.sleep(ms(50_000)).await;
        assert_eq!(cause(), None);
        world.sleep(ms(20_000)).await;
        let cause = cause().unwrap();
        assert!(
            cause.contains("its budget is full; the group at offset 0 is backing off"),
            "{cause}"
        );
        assert!(handle.health().ready);
    });
}

#[test]
fn keys_that_wait_for_reasons_of_their_own_are_no_stall() {
    let world = Virtual::new();
    let log = log_of(&world, 1, &["hung", "retried", "blocked", "parked", "paused", "healthy"]);
    run_during(&world, failing(&world, &log), by_key, async |handle| {
        handle.pause_group("paused");
        world.sleep(ms(300_000)).await;
        assert_eq!(handle.health().problems, []);
    });
}

#[test]
fn keys_count_as_retrying_until_they_succeed_or_reach_the_policy() {
    let world = Virtual::new();
    let log = log_of(&world, 1, &["blocked", "parked", "ok", "old", "recovers"]);
    let builder = failing(&world, &log).retry(Retry::unlimited());
    let handler = async |turn: Turn| match turn.group().unwrap().as_str().unwrap() {
        "old" => Err(long_back_off()),
        "recovers" | "parked" if turn.attempt() == 1 => {
            Err(Failure::transient("busy").retry_after(ms(5_000)))
        }
        key if key.starts_with("new") => {
            Err(Failure::transient("answered 500").retry_after(ms(60_000)))
        }
        _ => by_key(turn).await,
    };
    run_during(&world, builder, handler, async |handle: &Handle| {
        world.sleep(ms(1_000)).await;
        assert_eq!(handle.status().await.groups.retrying, 3);
        world.sleep(ms(9_000)).await;
        let status = handle.status().await;
        assert_eq!((status.groups.blocked, status.groups.parked), (1, 1));
        assert_eq!((status.groups.retrying, keys(&status.retrying)), (1, vec!["old".to_owned()]));

        fill(log.clone(), (0..30).map(|n| (format!("new{n}"), String::new()))).await;
        world.sleep(ms(1_000)).await;
        let status = handle.status().await;
        assert_eq!((status.groups.retrying, status.retrying.len()), (31, 10));
        for group in &status.retrying {
            assert!(group.last_error.as_ref().unwrap().ends_with("answered 500"), "{group}");
        }
    });
}
