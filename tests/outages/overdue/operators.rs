//! What an operator sees of an overdue turn, and what commands do to it and to its call.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join;
use procession::{Bulk, Consumer, Failure, GroupCondition, SeekTo, Turn, Warning};
use procession_memory::MemoryLog;

use crate::support::{Virtual, fill};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// A consumer with the defaults, of one record each for the keys `a` and `b`.
fn consumer(world: &Virtual, warnings: &Arc<Mutex<Vec<Warning>>>) -> Consumer {
    let (log, warnings) = (MemoryLog::new(1), Arc::clone(warnings));
    world.block_on(fill(log.clone(), ["a", "b"].map(|key| (key.to_owned(), String::new()))));
    let builder = log.subscribe("test").runtime(world.clone());
    builder.on_warning(move |it| warnings.lock().unwrap().push(it.clone())).build().unwrap()
}

#[test]
fn the_status_shows_an_overdue_turn_and_its_result_counts() {
    let (world, warnings) = (Virtual::new(), Arc::default());
    let consumer = consumer(&world, &warnings);
    let handle = consumer.handle();
    let run = consumer.run_local(async |turn: Turn| {
        world.sleep(seconds(if turn.offset().get() == 0 { 60 } else { 0 })).await;
        Ok::<_, Failure>(())
    });
    let (summary, ()) = world.block_on(join(run, async {
        world.sleep(seconds(40)).await;
        let status = handle.status().await;
        assert_eq!((status.groups.running, status.groups.overdue, status.usage.turns), (1, 1, 0));
        let slowest = &status.slowest[0];
        assert_eq!(
            (slowest.state, slowest.state_age),
            (GroupCondition::Overdue, Some(seconds(40)))
        );
        world.sleep(seconds(30)).await;
        assert_eq!(handle.status().await.groups.overdue, 0);
        handle.request_shutdown();
    }));
    let summary = summary.unwrap();
    assert_eq!((summary.turns_done, summary.turns_failed), (2, 0));
    assert!(matches!(warnings.lock().unwrap()[..], [Warning::TurnSlow { .. }]));
}

#[test]
fn a_seek_cancels_no_slow_turn() {
    // The first seek runs out of time, and the second finds the turn overdue.
    for seek_at in [1, 40] {
        let world = Virtual::new();
        let consumer = consumer(&world, &Arc::default());
        let handle = consumer.handle();
        let run = consumer.run_local(async |_| {
            world.sleep(seconds(90)).await;
            Ok::<_, Failure>(())
        });
        let (summary, ()) = world.block_on(join(run, async {
            world.sleep(seconds(seek_at)).await;
            let result = handle.seek(SeekTo::Latest).execute().await;
            assert!(world.elapsed() < seconds(45), "{result:?}");
            world.sleep(seconds(200)).await;
            handle.request_shutdown();
        }));
        let summary = summary.unwrap();
        assert_eq!((summary.turns_done, summary.turns_cancelled), (2, 0));
    }
}

#[test]
fn the_other_turns_of_a_cancelled_call_wait_for_its_five_minutes() {
    let (world, calls) = (Virtual::new(), Arc::new(Mutex::new(Vec::new())));
    let consumer = consumer(&world, &Arc::default());
    let (handle, clock, seen) = (consumer.handle(), world.clone(), Arc::clone(&calls));
    let run = Bulk::new(8).run(consumer, move |turns: Vec<Turn>| {
        let offsets = Vec::from_iter(turns.iter().map(|it| it.offset().get()));
        seen.lock().unwrap().push((clock.elapsed().as_secs(), offsets));
        let clock = clock.clone();
        async move {
            clock.sleep(seconds(if turns.len() > 1 { 100 } else { 0 })).await;
            Ok::<_, Failure>(())
        }
    });
    let (summary, ()) = world.block_on(join(run, async {
        world.sleep(seconds(10)).await;
        assert_eq!(handle.extension().cancel_turns(&"a".into()).len(), 1);
        world.sleep(seconds(400)).await;
        handle.request_shutdown();
    }));
    assert_eq!(summary.unwrap().turns_done, 2);
    assert_eq!(*calls.lock().unwrap(), [(0, vec![0, 1]), (10, vec![0]), (300, vec![1])]);
}
