//! With `hand_over_after`, a partition moves while its slow turns keep running.

#![expect(clippy::future_not_send, reason = "the virtual runtime has one thread")]

use std::cell::RefCell;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::{join, join3, select};
use futures::{FutureExt, StreamExt};
use procession::consumer::Order;
use procession::offsets::NotMoved;
use procession::{
    Appending, Consumer, ConsumerBuilder, Failure, FileLog, GroupCondition, Handle, Log, Offset,
    Output, Partition, SeekTo, Turn, Warning,
};
use procession_core::{OneOrMany, Outcome, Receipts, Runtime};
use procession_memory::MemoryLog;

use crate::support::hooked::{Hooked, Unanswered};
use crate::support::{Virtual, fill, yield_once};

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// One partition. A payload is the length of its turn in seconds, and "fail" after it fails the first member's turn.
struct Site {
    world: Virtual,
    log: MemoryLog,
    controls: MemoryLog,
    is_old_cut_off: Arc<AtomicBool>,
    warnings: Arc<Mutex<Vec<Warning>>>,
    turns: RefCell<Vec<Ran>>,
}

/// A turn, with its times in whole seconds. One that was cancelled has ended too.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ran {
    member: &'static str,
    offset: u64,
    from: u64,
    to: u64,
}

struct Noted<'a>(&'a Site, Ran);

impl Drop for Noted<'_> {
    fn drop(&mut self) {
        let to = self.0.world.elapsed().as_secs();
        self.0.turns.borrow_mut().push(Ran { to, ..self.1 });
    }
}

impl Site {
    fn new(records: &[(&str, &str)]) -> Self {
        let (is_old_cut_off, warnings, turns) = Default::default();
        let (world, log, controls) = (Virtual::new(), MemoryLog::new(1), MemoryLog::new(1));
        let site = Self { world, log, controls, is_old_cut_off, warnings, turns };
        block_on(site.send(records));
        site
    }

    async fn send(&self, records: &[(&str, &str)]) {
        let records = records.iter().map(|(key, payload)| ((*key).into(), (*payload).into()));
        fill(self.log.clone(), records).await;
    }

    fn plain(&self, name: &'static str) -> ConsumerBuilder {
        self.with_defaults(name).drain_within(secs(480))
    }

    fn with_defaults(&self, name: &'static str) -> ConsumerBuilder {
        let warnings = Arc::clone(&self.warnings);
        self.log
            .subscribe("test")
            .member_name(name)
            .runtime(self.world.clone())
            .workers(1)
            .on_warning(move |warning| warnings.lock().unwrap().push(warning.clone()))
    }

    fn old(&self) -> ConsumerBuilder {
        let is_cut_off = Arc::clone(&self.is_old_cut_off);
        let controls = Hooked::new(self.controls.clone()).on_append(move |log, batch| {
            match is_cut_off.load(Ordering::SeqCst) {
                true => Appending::waiting(Arc::new(Unanswered), 0, 1),
                false => log.append(batch),
            }
        });
        self.plain("old").controls(controls).hand_over_after(secs(2))
    }

    /// It does not need the setting.
    fn new_member(&self) -> ConsumerBuilder {
        self.plain("new").controls(self.controls.clone())
    }

    async fn handle(&self, member: &'static str, turn: &Turn) -> Result<(), Failure> {
        let from = self.world.elapsed().as_secs();
        let _noted = Noted(self, Ran { member, offset: turn.offset().get(), from, to: from });
        let payload = std::str::from_utf8(turn.payload()).unwrap();
        let (seconds, rest) = payload.split_once(' ').unwrap_or((payload, ""));
        self.world.sleep(secs(seconds.parse().unwrap())).await;
        if rest == "fail" && member == "old" { Err(Failure::permanent("invalid")) } else { Ok(()) }
    }

    async fn work(&self, member: &'static str, consumer: Consumer) {
        consumer.run_local(async |turn: Turn| self.handle(member, &turn).await).await.unwrap();
    }

    /// The old member runs alone, and is shut down at 10 s. The new one starts then. `script` starts at 20 s.
    fn deploy(&self, old: ConsumerBuilder, script: impl AsyncFnOnce(&Handle, &Handle)) {
        let old = old.build().unwrap();
        self.deploy_with(&old.handle(), self.work("old", old), script);
    }

    fn deploy_with(
        &self,
        old: &Handle,
        old_run: impl Future<Output = ()>,
        script: impl AsyncFnOnce(&Handle, &Handle),
    ) {
        let consumer = self.new_member().build().unwrap();
        let new = consumer.handle();
        let new_run = async {
            self.world.sleep(secs(10)).await;
            old.request_shutdown();
            self.send(&[("quick", "0")]).await;
            self.work("new", consumer).await;
        };
        let script = async {
            self.world.sleep(secs(20)).await;
            script(old, &new).await;
            self.world.sleep(secs(1000)).await;
            assert!(new.status().await.handed_over.is_empty());
            new.request_shutdown();
        };
        self.world.block_on(join3(old_run, new_run, script));
    }

    /// Each turn as `member offset from-to`, by its start.
    fn turns(&self) -> Vec<String> {
        let mut turns = self.turns.borrow().clone();
        turns.sort_by_key(|it| (it.from, it.offset));
        turns
            .iter()
            .map(|it| format!("{} {} {}-{}", it.member, it.offset, it.from, it.to))
            .collect()
    }

    fn slow_drains(&self) -> Vec<String> {
        let warnings = self.warnings.lock().unwrap();
        let slow = warnings.iter().filter(|it| matches!(it, Warning::DrainSlow { .. }));
        slow.map(ToString::to_string).collect()
    }
}

const SLOW: [(&str, &str); 2] = [("slow", "180"), ("slow", "0")];
const HANDED_OVER: [&str; 3] = ["old 0 0-180", "new 2 12-12", "new 1 180-180"];

#[test]
fn a_slow_turn_delays_only_its_key_and_runs_once() {
    let site = Site::new(&SLOW);
    site.deploy(site.old(), async |old, new| {
        for handle in [old, new] {
            let explained = handle.explain_group("slow").await.unwrap().remove(0);
            assert_eq!(explained.state, GroupCondition::HandedOver);
            assert_eq!(explained.runs_on.as_deref(), Some("old"));
            assert_eq!(explained.state_age.map(|it| it.as_secs_f64().round()), Some(20.0));
            assert_eq!(handle.status().await.handed_over[0].key, explained.key);
        }
        let problems: Vec<_> = old.health().problems.iter().map(ToString::to_string).collect();
        assert_eq!(problems.len(), 1, "it only shuts down: {problems:?}");
        assert_eq!(new.status().await.controls, Some(vec![]));
    });
    assert_eq!(site.turns(), HANDED_OVER);
    assert_eq!(site.slow_drains(), [""; 0]);
}

#[test]
fn without_the_setting_the_partition_waits_and_the_member_names_the_key() {
    let site = Site::new(&SLOW);
    site.deploy(site.plain("old"), async |_, _| {});
    assert_eq!(site.turns(), ["old 0 0-180", "new 1 180-180", "new 2 180-180"]);
    let [warning] = &site.slow_drains()[..] else { panic!("{:?}", site.slow_drains()) };
    assert!(warning.contains(r#"key "slow" at offset 0"#), "{warning}");
    assert!(warning.ends_with("set `controls`"), "{warning}");
}

#[test]
fn a_delivery_that_was_handed_over_completes_without_an_error() {
    let site = Site::new(&SLOW);
    let deliveries = site.old().stream().unwrap();
    let old = deliveries.handle();
    let run = deliveries.for_each_concurrent(None, async |delivery| {
        let delivery = delivery.unwrap();
        let result = site.handle("old", &delivery).await;
        delivery.finish(result).unwrap();
    });
    site.deploy_with(&old, run, async |_, _| {});
    assert_eq!(site.turns(), HANDED_OVER);
}

#[test]
fn a_turn_that_fails_after_the_handover_runs_again_at_the_owner() {
    let site = Site::new(&[("slow", "100 fail"), ("slow", "0")]);
    site.deploy(site.old(), async |_, _| {});
    assert_eq!(site.turns(), ["old 0 0-100", "new 2 12-12", "new 0 100-200", "new 1 200-200"]);
}

#[test]
fn a_turn_is_cancelled_at_the_end_of_the_drain() {
    let site = Site::new(&[("slow", "100"), ("slow", "0")]);
    site.deploy(site.old().drain_within(secs(30)).turn_timeout(secs(600)), async |_, _| {});
    assert_eq!(site.turns(), ["old 0 0-40", "new 2 12-12", "new 0 40-140", "new 1 140-140"]);
}

#[test]
fn without_a_timeout_a_cancelled_turn_keeps_its_key_for_its_five_minutes() {
    let site = Site::new(&[("slow", "100"), ("slow", "0")]);
    site.deploy(site.old().drain_within(secs(30)), async |_, _| {});
    assert_eq!(site.turns(), ["old 0 0-40", "new 2 12-12", "new 0 300-400", "new 1 400-400"]);
}

#[test]
fn by_default_a_shutdown_waits_for_a_turn_whose_key_it_cannot_keep() {
    let members: [fn(&Site) -> ConsumerBuilder; 3] = [
        |site| site.with_defaults("old"),
        |site| site.with_defaults("old").controls(site.controls.clone()).order(Order::PerPartition),
        |site| {
            let unanswered = |_: &_, _| Appending::waiting(Arc::new(Unanswered), 0, 1);
            site.with_defaults("old")
                .controls(Hooked::new(site.controls.clone()).on_append(unanswered))
        },
    ];
    for old in members {
        let site = Site::new(&SLOW);
        site.deploy(old(&site), async |_, _| {});
        assert_eq!(site.turns(), ["old 0 0-180", "new 1 180-180", "new 2 180-180"]);
    }
}

#[test]
fn by_default_a_shutdown_ends_with_the_five_minutes_of_a_hung_turn() {
    let site = Site::new(&[("slow", "1000")]);
    site.deploy(site.with_defaults("old"), async |_, _| {});
    assert_eq!(site.turns()[..3], ["old 0 0-300", "new 0 300-600", "new 1 300-300"]);
}

#[test]
fn by_default_a_shutdown_cancels_a_turn_whose_key_it_keeps() {
    let site = Site::new(&[("slow", "100"), ("slow", "0")]);
    site.deploy(site.with_defaults("old").controls(site.controls.clone()), async |_, new| {
        site.world.sleep(secs(40)).await;
        let explained = new.explain_group("slow").await.unwrap().remove(0);
        assert_eq!((explained.state, explained.runs_on), (GroupCondition::Cancelled, None));
        assert_eq!(explained.due_in.map(|left| left.as_secs_f64().round()), Some(240.0));
        assert_eq!(new.status().await.handed_over[0].state, GroupCondition::Cancelled);
    });
    assert_eq!(site.turns(), ["old 0 0-40", "new 2 12-12", "new 0 300-400", "new 1 400-400"]);
}

#[test]
fn the_key_of_a_member_that_is_killed_waits_for_the_lease() {
    let site = Site::new(&SLOW);
    let old = site.old().build().unwrap();
    let handle = old.handle();
    let killed = async {
        select(pin!(site.work("old", old)), pin!(site.world.sleep(secs(30)))).await;
    };
    site.deploy_with(&handle, killed, async |_, _| {});
    // Its last renewal was at 27 s.
    assert_eq!(site.turns(), ["old 0 0-30", "new 2 12-12", "new 0 72-252", "new 1 252-252"]);
}

#[test]
fn a_member_that_cannot_renew_cancels_its_turn_before_the_owner_repeats_it() {
    let site = Site::new(&SLOW);
    site.deploy(site.old(), async |_, _| site.is_old_cut_off.store(true, Ordering::SeqCst));
    // Its last renewal was at 17 s.
    assert_eq!(site.turns(), ["old 0 0-57", "new 2 12-12", "new 0 62-242", "new 1 242-242"]);
}

/// The receipt of an append that runs in another task.
struct Later(Mutex<oneshot::Receiver<OneOrMany<Outcome>>>);

impl Receipts for Later {
    fn poll(&self, _: u32, _: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        self.0.lock().unwrap().poll_unpin(cx).map(Result::unwrap)
    }
}

#[test]
fn a_key_continues_when_a_delayed_renewal_is_stored_after_its_turn_was_cancelled() {
    let site = Site::new(&SLOW);
    let world = site.world.clone();
    let controls = Hooked::new(site.controls.clone()).on_append(move |log, batch| {
        let (log, clock, (stored, receipt)) = (log.clone(), world.clone(), oneshot::channel());
        world.spawn(Box::pin(async move {
            if (secs(20)..secs(60)).contains(&clock.elapsed()) {
                clock.sleep(secs(60) - clock.elapsed()).await;
            }
            let _ = stored.send(log.append(batch).await);
        }));
        Appending::waiting(Arc::new(Later(Mutex::new(receipt))), 0, 1)
    });
    // With a timeout, a cancelled turn does not keep its key.
    let old = site.plain("old").controls(controls).turn_timeout(secs(600));
    site.deploy(old, async |_, _| {});
    assert_eq!(site.turns(), ["old 0 0-57", "new 2 12-12", "new 0 60-240", "new 1 240-240"]);
}

/// The old member is shut down at 10 s, and runs until `old_ends_at`. From then on, a new process takes over the
/// partition every 20 s, until one has run both records. Returns when the first has begun again.
fn repeat_among_deploys(old: impl FnOnce(&Site) -> ConsumerBuilder, old_ends_at: Duration) -> u64 {
    let site = Site::new(&[("slow", "100"), ("slow", "0")]);
    let old = old(&site).build().unwrap();
    let handle = old.handle();
    let old_run = async {
        select(pin!(site.work("old", old)), pin!(site.world.sleep(old_ends_at))).await;
    };
    let owners = async {
        site.world.sleep(secs(10)).await;
        handle.request_shutdown();
        while site.turns().len() < 3 {
            assert!(site.world.elapsed() < secs(1000), "the key still waits");
            let owner = site.new_member().build().unwrap();
            let handle = owner.handle();
            let deploy = async {
                site.world.sleep(secs(20)).await;
                handle.request_shutdown();
            };
            let run = owner.run_local(async |turn: Turn| {
                let at = site.world.elapsed().as_secs();
                let ran = Ran { member: "new", offset: turn.offset().get(), from: at, to: at };
                site.turns.borrow_mut().push(ran);
                Ok::<_, Failure>(())
            });
            join(run, deploy).await.0.unwrap();
        }
    };
    site.world.block_on(join(old_run, owners));
    let turns = site.turns.borrow();
    assert_eq!(Vec::from_iter(turns.iter().map(|turn| turn.offset)), [0, 0, 1]);
    turns[1].from
}

#[test]
fn owners_that_replace_each_other_share_the_wait_for_a_killed_member() {
    // Its last renewal was at 32 s.
    let from = repeat_among_deploys(Site::old, secs(35));
    assert!((77..=83).contains(&from), "{from}");
}

#[test]
fn owners_that_replace_each_other_share_the_five_minutes_of_a_cancelled_turn() {
    let from = repeat_among_deploys(|site| site.old().drain_within(secs(30)), secs(60));
    assert!((300..=345).contains(&from), "{from}");
}

#[test]
fn a_seek_and_a_skip_of_the_running_key_are_refused() {
    let site = Site::new(&SLOW);
    site.deploy(site.old(), async |_, new| {
        let seek = new.seek(SeekTo::Latest).execute().await.unwrap();
        let skip = new.skip(Partition::new(0), Offset::ZERO).execute().await.unwrap();
        for report in [seek, skip] {
            let text = format!("{report:?}");
            assert!(text.contains(&format!("{:?}", NotMoved::Refused)), "{text}");
            assert!(text.contains("running at offset 0 on member"), "{text}");
        }
    });
    assert_eq!(site.turns(), HANDED_OVER);
}

#[test]
fn a_key_is_listed_until_its_result_is_committed() {
    let site = Site::new(&SLOW);
    let old = site.old().build().unwrap();
    let (handle, consumer) = (old.handle(), site.new_member().build().unwrap());
    let new = consumer.handle();
    new.pause();
    let script = async {
        site.world.sleep(secs(10)).await;
        handle.request_shutdown();
        join(site.work("new", consumer), async {
            site.world.sleep(secs(200)).await;
            assert_eq!(new.status().await.handed_over[0].runs_on, None);
            new.resume();
            site.world.sleep(secs(1)).await;
            assert_eq!(new.status().await.handed_over, []);
            new.request_shutdown();
        })
        .await;
    };
    site.world.block_on(join(site.work("old", old), script));
    assert_eq!(site.turns(), ["old 0 0-180", "new 1 210-210"]);
}

#[test]
fn a_member_without_controls_refuses_a_partition_whose_turns_still_run() {
    let site = Site::new(&SLOW);
    let old = site.old().build().unwrap();
    let handle = old.handle();
    let new = async {
        site.world.sleep(secs(10)).await;
        handle.request_shutdown();
        site.plain("new").run_local(async |turn: Turn| site.handle("new", &turn).await).await
    };
    let error = site.world.block_on(join(site.work("old", old), new)).1.unwrap_err();
    assert!(error.to_string().contains("set `controls`"), "{error}");
    assert_eq!(site.turns(), ["old 0 0-180"]);
}

#[test]
fn the_build_refuses_settings_that_cannot_hand_over() {
    let site = Site::new(&[]);
    for (builder, hint) in [
        (site.plain("old").hand_over_after(secs(2)), "set `controls`"),
        (site.old().order(Order::PerPartition), "the order per key"),
        (site.old().output(&Output::new(MemoryLog::new(1))), "outputs"),
        (site.old().drain_within(secs(2)), "below `drain_within`"),
    ] {
        let error = builder.build().unwrap_err();
        assert!(error.to_string().contains(hint), "{error}");
    }
}

#[test]
fn on_a_file_log_the_next_run_takes_over_the_result_of_a_member_that_has_left() {
    let folder = tempfile::tempdir().unwrap();
    let open =
        |name| FileLog::open(folder.path().join(name)).partitions(1).open_blocking().unwrap();
    let (log, controls) = (open("log"), open("controls"));
    block_on(fill(log.clone(), ["0", "1"].map(|it| ("slow".to_owned(), it.to_owned()))));
    let builder = || log.subscribe("test").controls(controls.clone());

    let old = builder().hand_over_after(Duration::from_millis(10)).build().unwrap();
    let (handle, (started, has_started)) = (old.handle(), oneshot::channel());
    let (end, may_end) = oneshot::channel();
    let channels = RefCell::new(Some((started, may_end)));
    let run = old.run_local(async |turn: Turn| {
        let (started, may_end) = channels.take().unwrap();
        started.send(turn.partition().partition).unwrap();
        may_end.await.map_err(Failure::permanent)
    });
    let script = async {
        let partition = has_started.await.unwrap();
        handle.request_shutdown();
        while !handle.partitions().is_empty() {
            yield_once().await;
        }
        end.send(()).unwrap();
        partition
    };
    let (result, partition) = block_on(join(run, script));
    result.unwrap();
    // Without a member, nothing reads the result.
    let error = block_on(log.offsets("test").skip(partition, Offset::ZERO).execute()).unwrap_err();
    assert!(error.to_string().contains("may still run this record"), "{error}");

    let ran = RefCell::new(Vec::new());
    let run = builder().until_end().run_local(async |turn: Turn| {
        ran.borrow_mut().push(turn.offset().get());
        Ok::<_, Failure>(())
    });
    block_on(run).unwrap();
    assert_eq!(ran.take(), [1]);
}
