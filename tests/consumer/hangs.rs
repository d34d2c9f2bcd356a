//! A turn or a request that never ends is reported, without any setting.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use futures::StreamExt;
use procession::{ConsumerBuilder, Error, ErrorKind, Failure, Letters, Policy, Turn};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};

use crate::common::{builder, ms, run_during};
use crate::logs::{assert_logged, capture};
use crate::support::hooked::{Call, Hooked};
use crate::support::{Virtual, fill, round_robin};

const SLOW: [&str; 3] = ["WARN", "turn_slow", "key \"g3\""];

fn setup(groups: usize) -> (Virtual, MemoryLog) {
    let (world, log) = (Virtual::new(), MemoryLog::new(1));
    world.block_on(fill(log.clone(), round_robin(groups, groups)));
    capture();
    (world, log)
}

fn is_g3(turn: &Turn) -> bool {
    turn.group().unwrap().as_ref() == b"g3"
}

async fn hang_in_g3(turn: Turn) -> Result<(), Failure> {
    if is_g3(&turn) { pending().await } else { Ok(()) }
}

#[test]
fn a_hung_turn_is_reported_once_with_its_key_and_again_at_the_drain() {
    let settings: [fn(ConsumerBuilder) -> ConsumerBuilder; 3] = [
        |it| it,
        |it| it.turn_timeout(ms(7_200_000)),
        |it| it.executor(Slots::new(SlotsOptions::new())),
    ];
    for configure in settings {
        let (world, log) = setup(5);
        let builder = configure(builder(&world, &log, &MemoryStore::new()));
        run_during(&world, builder, hang_in_g3, async |_| {
            world.sleep(ms(29_000)).await;
            assert_logged(0, &["WARN"]);
            world.sleep(ms(2_000)).await;
            assert_logged(1, &SLOW);
            world.sleep(ms(3_600_000)).await;
        });
        assert_logged(1, &["turn_slow"]);
        assert_logged(1, &["WARN", "did not end in time", "\"g3\""]);
    }
}

#[test]
fn a_hung_redrive_is_reported() {
    let ((world, log), parked, store) = (setup(5), MemoryLog::new(1), MemoryStore::new());
    let builder = || builder(&world, &log, &store).on_exhausted(Policy::park(parked.clone()));
    let fail = async |_| Err::<(), _>(Failure::permanent("closed"));
    world.block_on(builder().until_end().run_local(fail)).unwrap();
    world.block_on(Letters::new(parked.clone()).redrive_all()).unwrap();
    run_during(&world, builder(), hang_in_g3, async |_| world.sleep(ms(60_000)).await);
    assert_logged(1, &SLOW);
}

#[test]
fn a_delivery_that_is_never_finished_is_reported() {
    let (world, log) = setup(5);
    let (mut stream, mut kept) =
        (builder(&world, &log, &MemoryStore::new()).stream().unwrap(), None);
    let read = stream.by_ref().take_until(world.sleep(ms(60_000))).for_each(|delivery| {
        match delivery.unwrap() {
            delivery if is_g3(&delivery) => kept = Some(delivery),
            delivery => delivery.ack().unwrap(),
        }
        async {}
    });
    world.block_on(read);
    assert_logged(1, &["turn_slow"]);
    assert_logged(1, &SLOW);
}

#[test]
fn many_hung_turns_are_counted_in_the_log_and_all_reach_the_hook() {
    let ((world, log), (sender, warnings)) = (setup(100), mpsc::channel());
    let builder = builder(&world, &log, &MemoryStore::new());
    let builder = builder.on_warning(move |it| sender.send(it.to_string()).unwrap());
    run_during(&world, builder, |_| pending(), async |_| world.sleep(ms(60_000)).await);
    assert_eq!(warnings.try_iter().filter(|it| it.contains("has run for 30s")).count(), 100);
    assert_logged(5, &["turn_slow"]);
    assert_logged(1, &["did not end in time", "and 95 more"]);
}

#[test]
fn a_store_that_does_not_answer_is_reported() {
    for (call, warning) in [(Call::Claim, "cannot"), (Call::Commit, "cannot commit")] {
        let (world, log) = setup(5);
        let store = Hooked::new(MemoryStore::new()).delay(call, &world, ms(100_000));
        let builder = ConsumerBuilder::new("test", log, store).runtime(world.clone());
        let builder = builder.drain_within(ms(600_000));
        run_during(
            &world,
            builder,
            async |_| Ok(()),
            async |_| {
                world.sleep(ms(60_000)).await;
                assert_logged(1, &["WARN", warning, "no answer for 30s"]);
            },
        );
    }
}

#[test]
fn each_cause_of_a_claim_that_keeps_failing_is_reported_once() {
    let ((world, log), (sender, warnings)) = (setup(5), mpsc::channel());
    let attempts = Arc::new(AtomicUsize::new(0));
    let store = Hooked::new(MemoryStore::new()).before(Call::Claim, async move || {
        let cause = match attempts.fetch_add(1, Ordering::Relaxed) {
            0 => "a timeout".to_owned(),
            1..20 => "too few brokers".to_owned(),
            attempt @ 20..40 => format!("attempt {attempt}"),
            _ => return Ok(()),
        };
        Err(Error::new(ErrorKind::Unavailable, "claim").with_hint(cause))
    });
    let builder = ConsumerBuilder::new("test", log, store).runtime(world.clone());
    let builder = builder.on_warning(move |it| sender.send(it.to_string()).unwrap());
    run_during(&world, builder, async |_| Ok(()), async |_| world.sleep(ms(60_000)).await);
    let warnings: Vec<_> = warnings.try_iter().collect();
    let causes = ["a timeout", "too few brokers", "attempt 20", "attempt 21"];
    assert_eq!(warnings.len(), causes.len(), "{warnings:?}");
    assert!(warnings.iter().zip(causes).all(|(it, cause)| it.contains(cause)), "{warnings:?}");
}
