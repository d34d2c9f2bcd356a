//! Consumers of a file log keep each group in order while the log is resized under backlog.
#![cfg(feature = "file")]

use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures::executor::block_on;
use futures::future::{join, join_all, try_join_all};
use procession::Log;
use procession::consumer::Start;
use procession::file::OpenOptions;
use procession::{
    Budget, ConsumerBuilder, Failure, FileLog, Letters, Policy, Record, SeekTo, SipRouter, Turn,
};
use procession_testkit::{eventually, sleep};
use tempfile::TempDir;

use crate::support::Ledger;

const GROUPS: usize = 200;
/// Records per group and routing epoch.
const EACH: usize = 5;
const COUNTS: [u32; 4] = [4, 6, 16, 3];
const TOTAL: usize = GROUPS * EACH * COUNTS.len();

struct Site {
    folder: TempDir,
    log: FileLog,
    /// The least length of a payload.
    digits: usize,
}

impl Site {
    fn new(configure: impl Fn(OpenOptions) -> OpenOptions) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let log = configure(Self::options(&folder, "log")).open_blocking().unwrap();
        Self { folder, log, digits: 1 }
    }

    fn options(folder: &TempDir, name: &str) -> OpenOptions {
        let options = FileLog::open(folder.path().join(name)).router(Arc::new(SipRouter::new(7)));
        options.partitions(4).segment_bytes(64 << 10).record_bytes_max(4 << 10)
    }

    fn reopen(self) -> Self {
        block_on(self.log.close()).unwrap();
        Self { log: Self::options(&self.folder, "log").open_blocking().unwrap(), ..self }
    }

    async fn send(&self, groups: Range<usize>, numbers: Range<usize>) {
        let producer = self.log.producer();
        let record = |g, n| Record::new(format!("g{g}"), format!("{n:00$}", self.digits));
        let records = numbers.flat_map(|n| groups.clone().map(move |g| record(g, n)));
        try_join_all(records.map(|record| producer.send(record)).collect::<Vec<_>>())
            .await
            .unwrap();
    }

    /// Goes through all counts. Each resize runs while sends are in flight.
    async fn backlog(&self) {
        for (epoch, count) in COUNTS.into_iter().enumerate() {
            let first = epoch * EACH;
            let (resized, ()) =
                join(self.log.resize(count), self.send(0..GROUPS, first..first + 2)).await;
            resized.unwrap();
            self.send(0..GROUPS, first + 2..first + EACH).await;
        }
    }

    /// A group whose partition changes with every resize.
    fn mover(&self) -> usize {
        let router = Arc::clone(&self.log.info().router);
        let routes = |group| {
            COUNTS.map(|count| {
                router.route(format!("g{group}").as_bytes(), count.try_into().unwrap())
            })
        };
        (0..GROUPS).find(|group| routes(*group).windows(2).all(|pair| pair[0] != pair[1])).unwrap()
    }
}

/// Older records are slower, so that a missing barrier lets their successors overtake them.
async fn handle(ledger: &Ledger, turn: Turn) -> Result<(), Failure> {
    let running = ledger.begin(&turn);
    let epoch = turn.records()[0].routing.get();
    sleep(Duration::from_millis(4_u32.saturating_sub(epoch).into())).await;
    running.done(&turn);
    Ok(())
}

async fn handle_unless(ledger: &Ledger, broken: Option<usize>, turn: Turn) -> Result<(), Failure> {
    match broken
        .is_some_and(|group| turn.group().unwrap().as_ref() == format!("g{group}").as_bytes())
    {
        true => Err(Failure::permanent("broken")),
        false => handle(ledger, turn).await,
    }
}

#[track_caller]
fn consume_to_end(builder: ConsumerBuilder, ledger: &Ledger) {
    block_on(builder.until_end().run_local(|turn| handle(ledger, turn))).unwrap();
}

/// Runs members until `script` ends.
fn run_during<F: Future<Output = Result<(), Failure>>>(
    members: impl IntoIterator<Item = ConsumerBuilder>,
    handler: impl Fn(Turn) -> F,
    script: impl AsyncFnOnce(&procession::Handle),
) {
    let consumers: Vec<_> = members.into_iter().map(|member| member.build().unwrap()).collect();
    let handles: Vec<_> = consumers.iter().map(|consumer| consumer.handle()).collect();
    let runs =
        consumers.into_iter().map(|consumer| async { consumer.run_local(&handler).await.unwrap() });
    block_on(join(join_all(runs), async {
        script(&handles[0]).await;
        handles.iter().for_each(|handle| handle.request_shutdown());
    }));
}

#[test]
fn running_members_follow_resizes_under_backlog() {
    let (site, ledger) = (Site::new(|it| it), Ledger::default());
    let members = [(); 2].map(|()| site.log.subscribe("running"));
    run_during(
        members,
        |turn| handle(&ledger, turn),
        async |_| {
            site.backlog().await;
            eventually("the records", async || ledger.done() == TOTAL).await;
        },
    );
    assert_eq!(ledger.repeats(), 0);
    assert_eq!(block_on(site.log.subscriptions()).unwrap()[0].lag(), 0);
}

#[test]
fn stopped_new_and_replaying_subscriptions_keep_order_after_a_restart() {
    let site = Site::new(|it| it);
    // It starts at the end, but must not skip what the added partitions get while it is stopped.
    let stopped = |site: &Site| site.log.subscribe("stopped").start(Start::Latest);
    consume_to_end(stopped(&site), &Ledger::default());
    block_on(site.backlog());
    let site = site.reopen();
    let check = |builder| {
        let ledger = Ledger::default();
        consume_to_end(builder, &ledger);
        assert_eq!((ledger.done(), ledger.repeats()), (TOTAL, 0));
    };
    check(stopped(&site));
    check(site.log.subscribe("new").budget(Budget::new(100, 1 << 20)));
    block_on(site.log.offsets("new").seek(SeekTo::Earliest).execute()).unwrap();
    check(site.log.subscribe("new"));
}

#[test]
fn a_consumer_of_a_read_only_log_keeps_order() {
    let (site, ledger) = (Site::new(|it| it), Ledger::default());
    let reader = Site::options(&site.folder, "log").read_only().open_blocking().unwrap();
    let progress = Site::options(&site.folder, "progress").open_blocking().unwrap();
    let member = ConsumerBuilder::new("reader", reader, progress.store());
    run_during(
        [member],
        |turn| handle(&ledger, turn),
        async |_| {
            site.backlog().await;
            eventually("the records", async || ledger.done() == TOTAL).await;
        },
    );
    assert_eq!(ledger.repeats(), 0);
}

#[test]
fn a_stuck_group_with_a_long_backlog_is_isolated_and_delays_only_itself() {
    let (site, ledger) = (Site::new(|it| it), Ledger::default());
    let (stuck, rounds) = (site.mover(), EACH * COUNTS.len());
    block_on(async {
        site.backlog().await;
        // Many times the budget, in front of more records of the other groups.
        site.send(stuck..stuck + 1, rounds..rounds + 3_000).await;
        site.send(0..stuck, rounds..rounds + 1).await;
        site.send(stuck + 1..GROUPS, rounds..rounds + 1).await;
    });
    let member = |site: &Site| {
        site.log.subscribe("s").budget(Budget::new(500, 1 << 20)).on_exhausted(Policy::Block)
    };
    let others = (GROUPS - 1) * (rounds + 1);
    run_during(
        [member(&site)],
        |turn| handle_unless(&ledger, Some(stuck), turn),
        async |consumer| {
            eventually("the records", async || ledger.done() == others).await;
            let groups = consumer.explain_group(format!("g{stuck}")).await.unwrap();
            assert!(groups.iter().any(|group| group.isolated), "{groups:?}");
        },
    );
    let site = site.reopen();
    consume_to_end(member(&site), &ledger);
    assert_eq!((ledger.done(), ledger.repeats()), (others + rounds + 3_000, 0));
}

#[test]
fn a_parked_group_stays_parked_across_resizes_and_is_redriven_in_order() {
    let (site, ledger) = (Site::new(|it| it), Ledger::default());
    let parked = Site::options(&site.folder, "parked").open_blocking().unwrap();
    let (group, is_broken) = (site.mover(), AtomicBool::new(true));
    // Only the first record fails, so its successors would run if they were not held.
    let handler = |turn: Turn| {
        let fails = is_broken.load(SeqCst) && turn.sequence().unwrap().get() == 0;
        handle_unless(&ledger, fails.then_some(group), turn)
    };
    let member = || site.log.subscribe("s").on_exhausted(Policy::park(parked.clone()));
    let others = TOTAL - TOTAL / GROUPS;
    run_during([member()], handler, async |_| {
        site.backlog().await;
        eventually("the records", async || ledger.done() == others).await;
    });
    block_on(parked.resize(2)).unwrap();
    is_broken.store(false, SeqCst);
    run_during([member()], handler, async |_| {
        Letters::new(parked.clone()).redrive(format!("g{group}")).await.unwrap();
        eventually("the records", async || ledger.done() == TOTAL).await;
    });
    assert_eq!(ledger.repeats(), 0);
}

#[test]
fn retention_waits_for_a_stopped_subscription_and_then_frees_the_retired_partitions() {
    // The records after the last resize must fill a segment, because retention keeps the active one.
    let site = Site { digits: 128, ..Site::new(|it| it.retain_bytes(0)) };
    let (running, stopped) = (Ledger::default(), Ledger::default());
    consume_to_end(site.log.subscribe("stopped"), &stopped);
    run_during(
        [site.log.subscribe("running")],
        |turn| handle(&running, turn),
        async |_| {
            site.backlog().await;
            eventually("the records", async || running.done() == TOTAL).await;
        },
    );
    assert_eq!(block_on(site.log.trim()).unwrap().pinned_by[0].subscription, "stopped".into());
    consume_to_end(site.log.subscribe("stopped"), &stopped);
    assert_eq!((stopped.done(), stopped.repeats()), (TOTAL, 0));
    let earliest = block_on(site.log.trim()).unwrap().earliest;
    assert_eq!(earliest[3..], block_on(site.log.resizes()).unwrap()[2].ends[3..]);
    // The predecessors of what is left are gone, so there is nothing to wait for.
    let late =
        block_on(site.log.subscribe("late").until_end().run(|_| async { Ok::<_, Failure>(()) }))
            .unwrap();
    assert!(late.turns_done > 0 && late.groups_blocked == 0, "{late:?}");
}

/// Parks or cascades ten groups and lets retention remove their records. `steps` then resize, reopen or trim.
fn check_held_groups_are_not_overtaken(steps: &[&str], cascades: bool, has_stuck_record: bool) {
    let mut site = Site::new(|it| it.retain_bytes(0));
    let letters = Site::options(&site.folder, "letters").open_blocking().unwrap();
    let (ran, is_broken) = (std::cell::RefCell::new(Vec::new()), AtomicBool::new(true));
    let handler = async |turn: Turn| {
        let key = String::from_utf8_lossy(turn.group().unwrap().as_ref()).into_owned();
        let payload = String::from_utf8_lossy(turn.records()[0].payload()).into_owned();
        if payload == "0" && is_broken.load(SeqCst) {
            return Err(Failure::permanent("broken"));
        }
        ran.borrow_mut().extend(key.starts_with('g').then_some((key, payload)));
        Ok(())
    };
    let member = |site: &Site| {
        let policy =
            if cascades { Policy::cascade(letters.clone()) } else { Policy::park(letters.clone()) };
        site.log.subscribe("s").on_exhausted(policy)
    };
    let consume = |site: &Site| block_on(member(site).until_end().run_local(&handler)).unwrap();
    let fill = |site: &Site| {
        let producer = site.log.producer();
        let send = |n| producer.send(Record::new(format!("f{n}"), "x".repeat(3_000)));
        block_on(try_join_all((0..60).map(send))).unwrap();
    };
    if has_stuck_record {
        // Another subscription keeps the first segment, so the removed ones leave a gap.
        block_on(site.log.producer().send(Record::new("stuck", ""))).unwrap();
        fill(&site);
    }
    block_on(site.send(0..10, 0..1));
    consume(&site);
    for step in steps {
        match *step {
            "reopen" => {
                block_on(site.log.close()).unwrap();
                site.log =
                    Site::options(&site.folder, "log").retain_bytes(0).open_blocking().unwrap();
            }
            "trim" => {
                fill(&site);
                consume(&site);
                let other = site.log.subscribe("other").on_exhausted(Policy::Block).until_end();
                block_on(other.run_local(
                    async |turn: Turn| match turn.group().unwrap().as_ref() {
                        b"stuck" => Err(Failure::permanent("stuck")),
                        _ => Ok(()),
                    },
                ))
                .unwrap();
                block_on(site.log.trim()).unwrap();
                let past = block_on(site.log.history("g0").oldest_first(Budget::MAX)).unwrap();
                assert!(past.records.is_empty(), "{steps:?}: {past:?}");
            }
            count => block_on(site.log.resize(count.parse().unwrap())).unwrap(),
        }
    }
    // Groups 10 to 19 are healthy, and equally unknown to the log.
    block_on(site.send(0..20, 1..3));
    consume(&site);
    let payloads = |group: usize| -> String {
        let ran = ran.borrow();
        ran.iter().filter(|(key, _)| *key == format!("g{group}")).map(|it| it.1.as_str()).collect()
    };
    for group in 0..20 {
        assert_eq!(payloads(group), if group < 10 { "" } else { "12" }, "{steps:?}: g{group}");
    }
    is_broken.store(false, SeqCst);
    run_during([member(&site)], handler, async |_| {
        for group in 0..10 {
            Letters::new(letters.clone()).redrive(format!("g{group}")).await.unwrap();
        }
        eventually("the records", async || ran.borrow().len() >= 50).await;
    });
    (0..10).for_each(|group| assert_eq!(payloads(group), "012", "{steps:?}: g{group}"));
}

#[test]
fn a_held_group_is_not_overtaken_when_the_log_has_forgotten_its_key() {
    check_held_groups_are_not_overtaken(&["trim", "reopen", "7"], false, false);
    check_held_groups_are_not_overtaken(&["7", "trim", "reopen"], true, false);
    check_held_groups_are_not_overtaken(&["9", "trim", "3", "reopen"], false, false);
}

#[test]
fn a_held_group_is_not_overtaken_when_its_record_was_removed_between_kept_segments() {
    check_held_groups_are_not_overtaken(&["trim", "7"], false, true);
    check_held_groups_are_not_overtaken(&["7", "trim", "reopen"], true, true);
}

#[cfg(unix)]
#[test]
fn handles_of_a_shared_log_that_have_not_seen_its_resize_keep_order_and_find_letters() {
    let (site, ledger) = (Site::new(|it| it), Ledger::default());
    let open = |name| Site::options(&site.folder, name).partitions(1).shared().open_blocking();
    let [copies, stale_copies] = ["copies"; 2].map(|name| open(name).unwrap());
    let [parked, stale_parked, operator] = ["parked"; 3].map(|name| open(name).unwrap());
    block_on(try_join_all([copies.resize(4), parked.resize(4)])).unwrap();
    let run = |copies: &FileLog, parked: &FileLog| {
        let output = procession::Output::new(copies.clone());
        let builder = site.log.subscribe("s").on_exhausted(Policy::park(parked.clone()));
        let handler = async |turn: Turn| match turn.payload() == b"1" && !turn.is_redriven() {
            true => Err(Failure::permanent("broken")),
            false => turn.emit(&output, turn.record().original()),
        };
        block_on(builder.output(&output).until_end().run_local(handler)).unwrap();
    };
    block_on(site.send(0..20, 0..2));
    run(&copies, &parked);
    block_on(site.send(0..20, 2..3));
    run(&stale_copies, &stale_parked);
    assert_eq!(block_on(Letters::new(operator).redrive_all()).unwrap(), 40);
    run(&stale_copies, &stale_parked);
    consume_to_end(copies.subscribe("next"), &ledger);
    assert_eq!((ledger.done(), ledger.repeats()), (60, 0));
}
