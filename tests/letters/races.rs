//! Commands that race with new records, with redrives and with restarts.

use std::pin::pin;
use std::sync::Mutex;

use futures::FutureExt;
use futures::future::{join, join_all, select};
use procession::membership::Event;
use procession::{
    Consumer, Failure, Handle, Letters, Log, LogId, Partition, PartitionId, Policy, Retry, Turn,
};
use procession_memory::MemoryLog;
use procession_testkit::ManualMembership;

use crate::faulty_logs::slow_log;
use crate::shop::{Shop, beside, ms};
use crate::support::hooked::Hooked;
use crate::support::{Virtual, fill};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Command {
    Discard,
    DiscardEntry,
    DiscardAll,
    Release,
    ReleaseEntry,
}

impl Command {
    const ALL: [Self; 5] =
        [Self::Discard, Self::DiscardEntry, Self::DiscardAll, Self::Release, Self::ReleaseEntry];

    async fn call(self, letters: &Letters) -> u64 {
        let entry = async || letters.list().await.unwrap().remove(0);
        let count = match self {
            Self::Discard => letters.discard("a").await,
            Self::DiscardEntry => letters.discard(&entry().await).await,
            Self::DiscardAll => letters.discard_all().await,
            Self::Release => letters.bypass("a").await,
            Self::ReleaseEntry => letters.bypass(&entry().await).await,
        };
        count.unwrap()
    }

    /// The payloads that it leaves in the log.
    const fn keeps(self) -> &'static [&'static str] {
        match self {
            Self::Release | Self::ReleaseEntry => &["0", "1", "2"],
            _ => &[],
        }
    }
}

/// Group "a" has its records 0, 1 and 2 parked. They would succeed now.
fn parked() -> (Shop, MemoryLog, Letters) {
    let (shop, log) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(log.clone())).unwrap();
    shop.fix_handler();
    (shop, log.clone(), Letters::new(log))
}

/// The consumer reads commands late, but writes at once.
fn slow(shop: &Shop, log: &MemoryLog) -> Hooked<MemoryLog> {
    slow_log(&shop.world, log.clone())
}

async fn send(shop: &Shop, numbers: std::ops::Range<u32>) {
    fill(shop.log.clone(), numbers.map(|n| ("a".to_owned(), n.to_string()))).await;
}

fn left(shop: &Shop, letters: &Letters) -> Vec<String> {
    let all = shop.world.block_on(letters.show_all()).unwrap();
    all.iter().map(|(_, it)| String::from_utf8_lossy(it.stored.payload()).into_owned()).collect()
}

#[test]
fn records_sent_after_a_discard_or_release_run_in_order() {
    for command in Command::ALL {
        let (shop, log, letters) = parked();
        beside(&shop, shop.builder(Policy::park(slow(&shop, &log))), async |shop, handle| {
            shop.world.sleep(ms(5_000)).await;
            assert_eq!(command.call(&letters).await, 3);
            for number in 3..9 {
                send(&shop, number..number + 1).await;
                shop.world.sleep(ms(90)).await;
            }
            shop.world.sleep(ms(5_000)).await;
            handle.shutdown().await;
        });
        shop.send(9..10);
        shop.run(Policy::park(log)).unwrap();
        assert_eq!(shop.done_of("a"), ["3", "4", "5", "6", "7", "8", "9"], "{command:?}");
        assert_eq!(left(&shop, &letters), command.keeps(), "{command:?}");
    }
}

#[test]
fn records_sent_after_a_discard_or_release_run_whenever_the_consumer_crashes() {
    for command in [Command::Discard, Command::Release] {
        for crash_after in (1..800).step_by(6) {
            let (mut shop, log, letters) = parked();
            let (own, builder) = (shop.clone(), shop.builder(Policy::park(slow(&shop, &log))));
            let run = builder.run(move |turn| own.clone().handle(turn));
            let operator = async {
                shop.world.sleep(ms(5_000)).await;
                command.call(&letters).await;
                send(&shop, 3..6).await;
                shop.world.sleep(ms(crash_after)).await;
            };
            shop.world.block_on(async { drop(select(pin!(run), pin!(operator)).await) });
            shop.world = Virtual::new();
            shop.running.lock().unwrap().clear();
            let before = shop.done_of("a").len();
            shop.send(6..7);
            shop.run(Policy::park(log)).unwrap();

            // The second run may repeat the end of the first.
            let (all, done) = (["3", "4", "5", "6"], shop.done_of("a"));
            let (first, second) = done.split_at(before);
            let case = format!("{command:?}, crash after {crash_after} ms: {done:?}");
            assert!(done.len() >= all.len(), "{case}");
            assert_eq!(first, &all[..first.len()], "{case}");
            assert_eq!(second, &all[all.len() - second.len()..], "{case}");
            assert_eq!(left(&shop, &letters), command.keeps(), "{case}");
        }
    }
}

#[test]
fn records_sent_while_a_command_reads_the_log_run() {
    for command in [Command::Discard, Command::DiscardAll, Command::Release] {
        let (shop, log, letters) = parked();
        let operator = Letters::new(slow(&shop, &log));
        beside(&shop, shop.builder(Policy::park(log)), async |shop, handle| {
            let traffic = async {
                shop.world.sleep(ms(250)).await;
                send(&shop, 3..5).await;
            };
            assert_eq!(futures::join!(command.call(&operator), traffic).0, 3);
            shop.world.sleep(ms(1_000)).await;
            handle.shutdown().await;
        });
        assert_eq!(shop.done_of("a"), ["3", "4"], "{command:?}");
        assert_eq!(left(&shop, &letters), command.keeps(), "{command:?}");
    }
}

#[test]
fn a_record_that_fails_after_a_discard_or_release_parks_its_group_again() {
    for command in Command::ALL {
        let (shop, log, letters) = parked();
        shop.break_at(&["a:3"]);
        beside(&shop, shop.builder(Policy::park(slow(&shop, &log))), async |shop, handle| {
            shop.world.sleep(ms(5_000)).await;
            command.call(&letters).await;
            send(&shop, 3..5).await;
            shop.world.sleep(ms(5_000)).await;
            handle.shutdown().await;
        });
        shop.fix_handler();
        shop.send(5..6);
        shop.run(Policy::park(log)).unwrap();
        assert_eq!(shop.done_of("a"), [""; 0], "{command:?}");
        assert_eq!(left(&shop, &letters), [command.keeps(), &["3", "4", "5"]].concat());
    }
}

#[test]
fn a_discard_of_an_entry_drops_only_the_letters_that_were_listed() {
    let (shop, log, letters) = parked();
    let entry = shop.world.block_on(letters.list()).unwrap().remove(0);
    shop.send(3..5);
    shop.run(Policy::park(log.clone())).unwrap();
    assert_eq!(shop.world.block_on(letters.discard(&entry)).unwrap(), 3);
    let rest = shop.world.block_on(letters.list()).unwrap();
    assert_eq!(rest.iter().map(|it| (it.letters, it.ordered)).collect::<Vec<_>>(), [(2, true)]);
    assert_eq!(left(&shop, &letters), ["3", "4"]);
    shop.run(Policy::park(log.clone())).unwrap();
    assert_eq!(shop.done_of("a"), ["3", "4"]);

    // Repeated, it leaves a later failure alone.
    shop.break_at(&["a:5"]);
    shop.send(5..6);
    shop.run(Policy::park(log.clone())).unwrap();
    drop(shop.world.block_on(letters.discard(&entry)));
    shop.run(Policy::park(log)).unwrap();
    assert_eq!(left(&shop, &letters), ["5"]);
}

#[test]
fn a_dead_letter_written_after_a_command_is_neither_discarded_nor_redriven() {
    for discards in [true, false] {
        let (shop, log) = (Shop::new(&["a:0"]), MemoryLog::new(1));
        shop.run(Policy::dead_letter(log.clone())).unwrap();
        shop.break_at(&["a:3"]);
        let letters = Letters::new(log.clone());
        let builder = shop.builder(Policy::dead_letter(slow(&shop, &log)));
        beside(&shop, builder, async |shop, handle| {
            shop.world.sleep(ms(5_000)).await;
            let count =
                if discards { letters.discard("a").await } else { letters.redrive("a").await };
            assert_eq!(count.unwrap(), 1);
            send(&shop, 3..4).await;
            shop.world.sleep(ms(5_000)).await;
            handle.shutdown().await;
        });
        shop.run(Policy::dead_letter(log)).unwrap();
        assert_eq!(left(&shop, &letters), ["3"]);
        assert_eq!(shop.world.block_on(letters.list()).unwrap()[0].head.attempts, 1);
    }
}

#[test]
fn a_later_redrive_does_not_undo_a_discard() {
    let (shop, log) =
        (Shop { log: MemoryLog::new(1), ..Shop::new(&["a:0", "b:0"]) }, MemoryLog::new(1));
    shop.send(0..2);
    shop.run(Policy::park(log.clone())).unwrap();
    shop.fix_handler();
    let letters = Letters::new(log.clone());
    assert_eq!(shop.world.block_on(letters.discard("a")).unwrap(), 2);
    assert_eq!(shop.world.block_on(letters.redrive_all()).unwrap(), 2);
    shop.run(Policy::park(log)).unwrap();
    assert_eq!((shop.done_of("a").len(), shop.done_of("b").len()), (0, 2));
}

#[test]
fn commands_during_a_redrive_apply_to_the_letters_that_have_not_started() {
    for (command, first_fails, done) in [
        ("discard", false, "0 3"),
        ("discard", true, "3"),
        ("skip", false, "0 2 3"),
        ("supersede", false, "0 new 2 3"),
        ("release", true, "3"),
    ] {
        let (shop, log, letters) = parked();
        shop.break_at(if first_fails { &["a:0"] } else { &[] });
        beside(&shop, shop.builder(Policy::park(log.clone())), async |shop, handle| {
            shop.world.sleep(ms(500)).await;
            let second = letters.show("a").await.unwrap()[1].0;
            letters.redrive("a").await.unwrap();
            shop.world.sleep(ms(2)).await;
            match command {
                "discard" => drop(letters.discard("a").await.unwrap()),
                "release" => drop(letters.bypass("a").await.unwrap()),
                "skip" => letters.skip(second).await.unwrap(),
                _ => letters.supersede(second, Some("new".into())).await.unwrap(),
            }
            send(&shop, 3..4).await;
            shop.world.sleep(ms(500)).await;
            handle.shutdown().await;
        });
        assert_eq!(shop.done_of("a").join(" "), done, "{command}");
        shop.run(Policy::park(log)).unwrap();
        assert_eq!(shop.done_of("a").join(" "), done, "{command}");
        assert_eq!(left(&shop, &letters).len(), if command == "release" { 3 } else { 0 });
    }
}

#[test]
fn a_redriven_record_that_waits_for_a_retry_can_be_discarded_skipped_or_superseded() {
    for (command, expected) in [("discard", ""), ("skip", "1 2"), ("supersede", "new 1 2")] {
        let (shop, log, letters) = parked();
        let builder = shop.builder(Policy::park(log)).retry(Retry::unlimited());
        let (consumer, done) = (builder.build().unwrap(), Mutex::new(Vec::new()));
        let handle = consumer.handle();
        let run = consumer.run_local(async |turn: Turn| {
            if turn.payload() == b"0" {
                return Err(Failure::transient("busy").retry_after(ms(3_600_000)));
            }
            done.lock().unwrap().push(String::from_utf8_lossy(turn.payload()).into_owned());
            Ok(())
        });
        let operator = async {
            let head = letters.show("a").await.unwrap()[0].0;
            letters.redrive("a").await.unwrap();
            shop.world.sleep(ms(500)).await;
            match command {
                "discard" => drop(letters.discard("a").await.unwrap()),
                "skip" => letters.skip(head).await.unwrap(),
                _ => letters.supersede(head, Some("new".into())).await.unwrap(),
            }
            shop.world.sleep(ms(500)).await;
            assert_eq!(
                handle.status().await.partitions.iter().map(|it| it.dead_letters).sum::<u64>(),
                0
            );
            handle.shutdown().await;
        };
        shop.world.block_on(async { futures::join!(run, operator).0.unwrap() });
        assert_eq!(done.lock().unwrap().join(" "), expected);
    }
}

#[test]
fn a_redrive_requested_during_a_failing_attempt_runs_the_letter_again() {
    let (shop, log, letters) = parked();
    shop.break_at(&["a:0"]);
    beside(&shop, shop.builder(Policy::park(log)), async |shop, handle| {
        shop.world.sleep(ms(500)).await;
        letters.redrive("a").await.unwrap();
        shop.world.sleep(ms(2)).await;
        letters.redrive("a").await.unwrap();
        shop.world.sleep(ms(5)).await;
        shop.fix_handler();
        shop.world.sleep(ms(500)).await;
        handle.shutdown().await;
    });
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn a_redrive_that_crashes_the_process_at_every_start_is_ended() {
    let (mut shop, log, letters) = parked();
    shop.world.block_on(letters.redrive("a")).unwrap();
    let mut crashes = 0;
    while crashes < 20 {
        let (crash, crashed) = futures::channel::mpsc::unbounded();
        let run = shop.builder(Policy::park(log.clone())).until_end().run_local(async |_: Turn| {
            shop.world.sleep(ms(100)).await;
            crash.unbounded_send(()).unwrap();
            std::future::pending::<Result<(), Failure>>().await
        });
        let ended = shop.world.block_on(async {
            let crashed = futures::StreamExt::into_future(crashed);
            matches!(select(pin!(run), crashed).await, futures::future::Either::Left((Ok(_), _)))
        });
        shop.world = Virtual::new();
        if ended {
            break;
        }
        crashes += 1;
    }
    assert_eq!((crashes, shop.warnings_with("the process ended 3 times")), (3, 1));
    shop.run(Policy::park(log.clone())).unwrap();
    assert_eq!(left(&shop, &letters), ["0", "1", "2"]);
    shop.world.block_on(letters.redrive("a")).unwrap();
    shop.run(Policy::park(log)).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn members_that_are_cut_off_in_turn_do_not_end_a_redrive() {
    for count in [2, 3] {
        let (shop, log, letters) = parked();
        shop.world.block_on(letters.redrive("a")).unwrap();
        let partitions =
            Vec::from_iter((0..2).map(|it| PartitionId::new(LogId::new(0), Partition::new(it))));
        let members = Vec::from_iter((0..count).map(|_| ManualMembership::default()));
        let consumers = Vec::from_iter(members.iter().map(|member| {
            let builder = shop.builder(Policy::park(log.clone())).retry(Retry::exponential());
            builder.membership(member.clone()).build().unwrap()
        }));
        let handles = Vec::from_iter(consumers.iter().map(Consumer::handle));
        let handler = async |turn| {
            shop.world.sleep(ms(5_000)).await;
            shop.clone().handle(turn).await
        };
        let runs = join_all(consumers.into_iter().map(|consumer| consumer.run_local(handler)));
        let network = async {
            shop.world.sleep(ms(100)).await;
            for member in members.iter().cycle().take(20) {
                member.inlet(0).event(Event::Assigned(partitions.clone()));
                shop.world.sleep(ms(2_000)).await;
                member.inlet(0).event(Event::Lost(partitions.clone()));
                shop.world.sleep(ms(100)).await;
            }
            members[0].inlet(0).event(Event::Assigned(partitions.clone()));
            shop.world.sleep(ms(20_000)).await;
            handles.iter().for_each(Handle::request_shutdown);
        };
        let (results, ()) = shop.world.block_on(join(runs, network));
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert_eq!(shop.done_of("a"), ["0", "1", "2"], "{count} members");
    }
}

#[test]
fn a_turn_that_hangs_delays_the_redrive_of_no_other_group() {
    let bad = ["a:0", "b:0", "c:0"];
    let (shop, log) = (Shop { log: MemoryLog::new(1), ..Shop::new(&bad) }, MemoryLog::new(1));
    shop.send(0..1);
    shop.run(Policy::dead_letter(log.clone())).unwrap();
    shop.fix_handler();
    let letters = Letters::new(log.clone());
    let consumer = shop.builder(Policy::dead_letter(log)).build().unwrap();
    let handle = consumer.handle();
    let run = consumer.run_local(async |turn: Turn| {
        if turn.payload() == b"1" {
            shop.world.sleep(ms(10_000)).await;
        }
        shop.clone().handle(turn).await
    });
    let operator = async {
        send(&shop, 1..2).await;
        shop.world.sleep(ms(500)).await;
        for groups in [&["a", "b"][..], &["c"]] {
            for group in groups {
                letters.redrive(*group).await.unwrap();
            }
            shop.world.sleep(ms(500)).await;
        }
        assert_eq!(*shop.done.lock().unwrap(), ["b:0", "c:0"]);
        shop.world.sleep(ms(10_000)).await;
        handle.shutdown().await;
    };
    shop.world.block_on(async { futures::join!(run, operator).0.unwrap() });
    assert_eq!(shop.done_of("a"), ["1", "0"]);
}

#[test]
fn no_letter_starts_after_a_command_that_the_consumer_is_still_reading() {
    // Reading a command takes the consumer 200 ms, and a record takes 50 ms.
    for after in (0..800).step_by(35) {
        let (shop, log, letters) = parked();
        let (consumer, started) =
            (shop.builder(Policy::park(slow(&shop, &log))).build().unwrap(), Mutex::new(0));
        let handle = consumer.handle();
        let handler = async |_: Turn| {
            *started.lock().unwrap() += 1;
            shop.world.sleep(ms(50)).await;
            Ok::<_, Failure>(())
        };
        let operator = async {
            shop.world.sleep(ms(5_000)).await;
            letters.redrive("a").await.unwrap();
            shop.world.sleep(ms(after)).await;
            letters.discard_all().await.unwrap();
            let before = *started.lock().unwrap();
            shop.world.sleep(ms(5_000)).await;
            assert_eq!(*started.lock().unwrap(), before, "discarded after {after} ms");
            handle.request_shutdown();
        };
        shop.world.block_on(join(consumer.run_local(handler), operator)).0.unwrap();
        assert_eq!(left(&shop, &letters), [""; 0]);
    }
}

/// A log that announces new records a second late, like a remote one.
fn distant(shop: &Shop, log: &MemoryLog) -> Hooked<MemoryLog> {
    let world = shop.world.clone();
    slow(shop, log).on_changed(async move |log, seen| {
        loop {
            world.sleep(ms(1_000)).await;
            if let Some(version) = log.changed(seen).now_or_never() {
                return version;
            }
        }
    })
}

#[test]
fn a_discard_during_a_pause_applies_however_soon_the_consumer_resumes() {
    let (shop, log, letters) = parked();
    let builder = shop.builder(Policy::park(distant(&shop, &log)));
    beside(&shop, builder, async |shop, handle| {
        shop.world.sleep(ms(5_000)).await;
        handle.pause();
        letters.redrive("a").await.unwrap();
        shop.world.sleep(ms(5_050)).await;
        assert_eq!(letters.discard("a").await.unwrap(), 3);
        send(&shop, 3..4).await;
        handle.resume();
        shop.world.sleep(ms(5_000)).await;
        handle.shutdown().await;
    });
    assert_eq!(shop.done_of("a"), ["3"]);
}
