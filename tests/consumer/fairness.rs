//! No partition waits for another that is far behind.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::executor::block_on;
use procession::producer::router;
use procession::*;
use procession_memory::{MemoryLog, MemoryStore};

use crate::common::{builder, ms, run_during};
use crate::support::hooked::Hooked;
use crate::support::{self, Virtual};

/// About what fits into Kafka's commit metadata.
const KAFKA_PROGRESS_BYTES: usize = 3_000;

/// A log that serves one partition a read, the lowest that has anything. The contract allows it, and
/// the file log does it while one partition is far behind: its pass over the stream ends before it
/// gets to where the others read.
fn lowest_first(log: MemoryLog) -> Hooked<MemoryLog> {
    Hooked::new(log).on_read(async |log, wants, max| {
        // Turns run during a read, so the window of the lowest partition is never used up.
        for _ in 0..16 {
            support::yield_once().await;
        }
        for want in wants {
            let chunks = log.read(&[want], max).await?;
            if !chunks.is_empty() {
                return Ok(chunks);
            }
        }
        Ok(Vec::new())
    })
}

#[test]
fn a_partition_that_is_far_behind_delays_no_other() {
    const BACKLOG: usize = 50_000;
    let log = MemoryLog::builder().partitions(2).router(first_byte()).build().unwrap();
    block_on(support::fill(
        log.clone(),
        (0..BACKLOG).map(|n| (format!("0{}", n % 5000), "x".into())),
    ));
    block_on(support::fill(log.clone(), [("1".to_owned(), "x".to_owned())]));
    let behind = AtomicUsize::new(0);
    let before = Arc::new(AtomicUsize::new(usize::MAX));
    let seen = Arc::clone(&before);
    let consumer = ConsumerBuilder::new("s", lowest_first(log), MemoryStore::new()).until_end();
    let summary = block_on(consumer.run(move |turn| {
        let count = behind.fetch_add(1, Ordering::SeqCst);
        if turn.partition().partition == Partition::new(1) {
            seen.store(count, Ordering::SeqCst);
        }
        async { Ok::<_, Error>(()) }
    }));
    assert_eq!(summary.unwrap().turns_done as usize, BACKLOG + 1);
    let before = before.load(Ordering::SeqCst);
    assert!(before < BACKLOG / 4, "the other partition waited for {before} records");
}

#[test]
fn a_rate_limited_backlog_of_quick_turns_does_not_keep_other_partitions_unread() {
    let world = Virtual::new();
    let log = MemoryLog::builder().partitions(2).router(first_byte()).build().unwrap();
    let backlog = (0..30_000).map(|n| (format!("0{}", n % 100), "x".into()));
    world.block_on(support::fill(log.clone(), backlog));
    let others = AtomicUsize::new(0);
    let handler = async |turn: Turn| {
        others.fetch_add(turn.partition().partition.get() as usize, Ordering::SeqCst);
        Ok(())
    };
    let builder = builder(&world, &log, &MemoryStore::new()).turns_per_second(100);
    run_during(&world, builder, handler, async |_| {
        world.sleep(ms(15_000)).await;
        // The first record may meet a read that began before the pause.
        for sent in 1..=2 {
            support::fill(log.clone(), [("1".to_owned(), "x".to_owned())]).await;
            world.sleep(ms(30_000)).await;
            assert_eq!(others.load(Ordering::SeqCst), sent);
        }
    });
}

#[test]
fn logs_with_backlogs_of_quick_turns_advance_together() {
    const BACKLOG: usize = 40_000;
    let (world, logs) = (Virtual::new(), [MemoryLog::new(1), MemoryLog::new(1)]);
    for log in &logs {
        let backlog = (0..BACKLOG).map(|n| (format!("{}", n % 5000), "x".into()));
        world.block_on(support::fill(log.clone(), backlog));
    }
    let (done, lead) = ([AtomicUsize::new(0), AtomicUsize::new(0)], AtomicUsize::new(0));
    let handler = async |turn: Turn| {
        done[turn.partition().log.get() as usize].fetch_add(1, Ordering::SeqCst);
        let [first, second] = done.each_ref().map(|it| it.load(Ordering::SeqCst));
        lead.fetch_max(first.abs_diff(second), Ordering::SeqCst);
        Ok::<_, Error>(())
    };
    // The budget is smaller than the backlogs, so reading continues after the first pause.
    let builder = builder(&world, &logs[0], &MemoryStore::new()).log(logs[1].clone());
    let builder = builder.budget(Budget::new(24_000, 64 << 20)).until_end();
    world.block_on(builder.run_local(handler)).unwrap();
    let lead = lead.load(Ordering::SeqCst);
    assert!(lead < BACKLOG / 2, "one log was {lead} records ahead");
}

#[test]
fn quick_turns_keep_the_read_ahead_short_on_a_log_that_cannot_be_read_again() {
    const BACKLOG: usize = 60_000;
    let (world, log) = (Virtual::new(), MemoryLog::new(8));
    world.block_on(support::fill(log.clone(), support::round_robin(10_000, BACKLOG)));
    let read = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&read);
    // As Kafka with the production call, whose progress has no size limit either.
    let log = Hooked::new(log)
        .on_info(|log| Arc::new(LogInfo { rereadable: false, ..LogInfo::clone(&log.info()) }));
    let builder = ConsumerBuilder::new("test", log, MemoryStore::new()).runtime(world.clone());
    // The check for split keys would read ahead too.
    let builder = builder.allow_split_groups().ordering_key("counted", move |it| {
        counted.fetch_add(1, Ordering::SeqCst);
        it.key().cloned()
    });
    let ahead = RefCell::new(Vec::new());
    let run = builder.budget(Budget::new(20_000, 64 << 20)).until_end().run_local(async |_| {
        let mut ahead = ahead.borrow_mut();
        let done = ahead.len();
        ahead.push(read.load(Ordering::SeqCst) - done);
        Ok::<_, Error>(())
    });
    world.block_on(run).unwrap();
    let least = ahead.take()[BACKLOG / 10..BACKLOG / 2].iter().copied().min().unwrap();
    assert!(least <= 8_192, "at least {least} records were ahead");
}

fn first_byte() -> impl Router {
    router("first byte", |group: &[u8], _| u32::from(group[0] - b'0'))
}

#[test]
fn a_new_key_beside_busy_keys_waits_for_about_one_round() {
    let unlimited = [(8, 200_usize), (1, 200), (8, 60), (3, 1_000)].map(|it| (it, usize::MAX));
    let limited = [(8, 200), (1, 200), (8, 60), (8, 1_000)].map(|it| (it, KAFKA_PROGRESS_BYTES));
    for ((partitions, busy), progress_bytes) in unlimited.into_iter().chain(limited) {
        let (world, log) = (Virtual::new(), MemoryLog::new(partitions));
        world.block_on(support::fill(log.clone(), support::round_robin(busy, 60_000)));
        let waits = RefCell::new(Vec::new());
        let handler = async |turn: Turn| {
            if turn.group().unwrap().as_ref().starts_with(b"new") {
                let sent: u64 = str::from_utf8(turn.payload()).unwrap().parse().unwrap();
                waits.borrow_mut().push(world.elapsed() - ms(sent));
            }
            world.sleep(ms(10)).await;
            Ok(())
        };
        let builder = builder(&world, &log, &MemoryStore::new()).concurrency(32);
        run_during(&world, builder.progress_bytes_max(progress_bytes), handler, async |_| {
            if progress_bytes < usize::MAX {
                // The read-ahead grows once a partition has finished some turns.
                world.sleep(ms(500)).await;
            }
            for n in 0..300 {
                world.sleep(ms(10)).await;
                let now = world.elapsed().as_millis().to_string();
                support::fill(log.clone(), [(format!("new{n}"), now)]).await;
            }
            world.sleep(ms(1_000)).await;
        });
        let (waits, round) = (waits.take(), ms(10 * busy.div_ceil(32) as u64));
        let case = format!("{partitions} partitions, {busy} busy keys, {progress_bytes} bytes");
        assert_eq!(waits.len(), 300, "{case}");
        let longest = waits.into_iter().max().unwrap();
        assert!(longest <= round + ms(10), "{longest:?} with {case}");
    }
}

#[test]
fn reading_past_a_shuffled_backlog_keeps_the_workers_busy_under_a_progress_limit() {
    for (partitions, keys, is_skewed) in
        [(1, 100, false), (1, 250, false), (1, 2_000, false), (4, 800, false), (1, 3_000, true)]
    {
        let (world, log) = (Virtual::new(), MemoryLog::new(partitions));
        let mut random = fastrand::Rng::with_seed(7);
        let records = (0..32_000).map(|n| {
            let keys = if is_skewed && random.bool() { 50 } else { keys };
            (random.u32(..keys).to_string(), n.to_string())
        });
        world.block_on(support::fill(log.clone(), records));
        let builder = builder(&world, &log, &MemoryStore::new()).concurrency(32).until_end();
        let run = builder.progress_bytes_max(KAFKA_PROGRESS_BYTES).run_local(async |_| {
            world.sleep(ms(10)).await;
            Ok::<_, Error>(())
        });
        world.block_on(run).unwrap();
        // The work takes 10 s.
        assert!(world.elapsed() <= ms(10_100), "{:?} with {keys} keys", world.elapsed());
    }
}

#[test]
fn a_long_group_among_many_short_ones_does_not_finish_alone() {
    let (world, log) = (Virtual::new(), MemoryLog::new(1));
    let long = (0..200).map(|n| ("long".to_owned(), n.to_string()));
    world.block_on(support::fill(log.clone(), long.chain(support::round_robin(2_000, 6_200))));
    let builder = builder(&world, &log, &MemoryStore::new()).concurrency(32).until_end();
    let run = builder.run_local(async |_| {
        world.sleep(ms(10)).await;
        Ok::<_, Error>(())
    });
    world.block_on(run).unwrap();
    // Both the long group and the whole work need 2 s. In strict rotation, it takes almost 4 s.
    assert!(world.elapsed() <= ms(2_100), "{:?}", world.elapsed());
}
