//! Handlers that fail, panic, or know better than we do what their errors mean.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{Either, select};
use procession::{Class, Error, ErrorKind, Failure, Offset, Retry, Turn};
use procession_memory::{MemoryLog, MemoryStore};

use crate::common::{builder, ms, progress_of};
use crate::logs::{assert_logged, capture};
use crate::support::{Effects, Virtual, fill, round_robin};

#[test]
fn a_transient_failure_is_tried_again_in_place_and_delays_only_its_group() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let effects = Effects::default();
    let done_at = Arc::new(Mutex::new(Vec::new()));
    world.block_on(async {
        fill(log.clone(), round_robin(10, 100)).await;
        let (seen, clock, done) = (effects.clone(), world.clone(), Arc::clone(&done_at));
        builder(&world, &log, &store)
            .retry(Retry::exponential().without_jitter())
            .until_end()
            .run(move |turn: Turn| {
                let (seen, clock, done) = (seen.clone(), clock.clone(), Arc::clone(&done));
                async move {
                    let group = turn.group().unwrap().to_string();
                    if group == "g3" && turn.record().offset.get() == 3 && turn.attempt() < 5 {
                        return Err("not yet");
                    }
                    seen.add(&turn);
                    done.lock().unwrap().push((group, clock.elapsed()));
                    Ok(())
                }
            })
            .await
            .unwrap();
    });
    effects.assert_ordered_and_complete(100);
    for (group, at) in done_at.lock().unwrap().iter() {
        // 100 + 200 + 400 + 800 ms of back-off, for one group alone.
        assert_eq!(*at, if group == "g3" { ms(1500) } else { ms(0) }, "{group}");
    }
}

#[test]
fn exhausted_attempts_stop_the_run_with_an_error_that_names_everything() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let attempts = Arc::new(AtomicUsize::new(0));
    let error = world.block_on(async {
        fill(log.clone(), round_robin(10, 30)).await;
        let attempts = Arc::clone(&attempts);
        builder(&world, &log, &store)
            .run(move |turn: Turn| {
                let bad = turn.record().offset == Offset::new(14);
                attempts.fetch_add(usize::from(bad), Ordering::SeqCst);
                async move { if bad { Err("the printer is on fire") } else { Ok(()) } }
            })
            .await
            .unwrap_err()
    });
    assert_eq!(attempts.load(Ordering::SeqCst), 8);
    assert_eq!(error.kind(), ErrorKind::Exhausted);
    assert_eq!(error.group().unwrap().as_ref(), b"g4");
    assert_eq!(error.offset(), Some(Offset::new(14)));
    let text = error.to_string();
    assert!(
        text.contains("nothing was skipped")
            && text.ends_with("transient failure after 8 attempts")
            && text.contains("\"test\"")
            && text.contains("g4"),
        "{text}"
    );
    let cause = std::error::Error::source(&error).expect("a cause").to_string();
    assert_eq!(cause, "the printer is on fire");
    // Finished work is committed, nothing is skipped.
    let progress = world.block_on(progress_of(&log, &store, 0));
    assert_eq!(progress.next, Offset::new(14));
    assert!(!progress.covers(Offset::new(24)), "its successor must wait");
    assert!(progress.covers(Offset::new(29)), "others are finished");
}

#[test]
fn with_several_logs_an_error_says_which_one_by_its_name() {
    // What a run over these logs ends with, if the records of one cannot be handled.
    let run = |names: &[&str], bad: u32| {
        capture();
        let (world, store) = (Virtual::new(), MemoryStore::new());
        let named = |name: &&str| MemoryLog::builder().name(*name).partitions(1).build().unwrap();
        let logs: Vec<_> = names.iter().map(named).collect();
        let warned = Arc::new(Mutex::new(Vec::new()));
        let told = Arc::clone(&warned);
        let error = world.block_on(async {
            for log in &logs {
                fill(log.clone(), round_robin(1, 1)).await;
            }
            let first = builder(&world, &logs[0], &store);
            logs[1..]
                .iter()
                .fold(first, |builder, log| builder.log(log.clone()))
                .retry(Retry::exponential().attempts(4))
                .on_warning(move |warning| told.lock().unwrap().push(warning.partition()))
                .run(move |turn: Turn| async move {
                    if turn.partition().log.get() == bad { Err("no") } else { Ok(()) }
                })
                .await
                .unwrap_err()
        });
        let warned = warned.lock().unwrap();
        assert!(!warned.is_empty() && warned.iter().all(|at| *at == error.partition()));
        let log = format!(" of log {:?}", names[bad as usize]);
        let start =
            format!("message=partition 0{}: offset 0", if names.len() > 1 { &*log } else { "" });
        assert_logged(warned.len(), &["WARN", &start]);
        error.to_string()
    };
    let error = run(&["orders", "refunds"], 1);
    assert!(error.contains("partition 0 of log \"refunds\": offset 0"), "{error}");
    let error = run(&["orders", "refunds"], 0);
    assert!(error.contains("partition 0 of log \"orders\": offset 0"), "{error}");
    let error = run(&["orders"], 0);
    assert!(error.contains("partition 0: offset 0"), "nobody asks which one: {error}");
}

#[test]
fn permanent_and_corrupt_failures_stop_at_once() {
    type Make = fn() -> Failure;
    let cases: [(Make, Option<Class>); 3] = [
        (|| Failure::permanent("never"), None),
        (|| Failure::corrupt("garbage"), None),
        (|| Failure::transient("whatever"), Some(Class::Transient)),
    ];
    for (make, class) in cases {
        let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
        let attempts = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&attempts);
        let error = world.block_on(async {
            fill(log.clone(), round_robin(1, 1)).await;
            builder(&world, &log, &store)
                .run(move |_| {
                    counted.fetch_add(1, Ordering::SeqCst);
                    async move { Err::<(), _>(make()) }
                })
                .await
                .unwrap_err()
        });
        let expected = if class == Some(Class::Transient) { 8 } else { 1 };
        assert_eq!(attempts.load(Ordering::SeqCst), expected);
        assert_eq!(error.kind(), ErrorKind::Exhausted);
    }
}

#[test]
fn classify_judges_the_users_own_errors_and_a_failure_may_ask_for_a_delay() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let error = world.block_on(async {
        fill(log.clone(), round_robin(1, 2)).await;
        builder(&world, &log, &store)
            .classify(|error| match error.downcast_ref::<std::num::ParseIntError>() {
                Some(_) => Class::Permanent,
                None => Class::Transient,
            })
            .run(move |turn: Turn| async move {
                if turn.record().offset == Offset::ZERO {
                    return match turn.attempt() {
                        1 => Err(Failure::transient("busy")
                            .retry_after(Duration::from_secs(90))
                            .into()),
                        _ => Ok(()),
                    };
                }
                "x".parse::<u8>().map(drop).map_err(procession::BoxError::from)
            })
            .await
            .unwrap_err()
    });
    assert!(error.to_string().contains("permanent failure after 1 attempt"), "{error}");
    assert_eq!(world.elapsed(), Duration::from_secs(90));
}

#[test]
fn a_panic_is_contained_and_tried_again() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let effects = Effects::default();
    let run = Box::pin(async {
        fill(log.clone(), round_robin(5, 50)).await;
        let seen = effects.clone();
        builder(&world, &log, &store)
            .until_end()
            .run(move |turn: Turn| {
                assert!(turn.record().offset.get() != 7 || turn.attempt() > 1, "in the call");
                let seen = seen.clone();
                async move {
                    assert!(turn.record().offset.get() != 8 || turn.attempt() > 2, "in the future");
                    seen.add(&turn);
                    Ok::<_, Error>(())
                }
            })
            .await
            .unwrap()
    });
    // A consumer with unfinished records has periodic timers, so a lost turn would keep the clock running.
    let limit = Box::pin(world.sleep(ms(600_000)));
    let Either::Left((summary, _)) = world.block_on(select(run, limit)) else {
        panic!("a turn that panicked did not run again");
    };
    effects.assert_ordered_and_complete(50);
    assert_eq!(summary.turns_panicked, 3);
}
