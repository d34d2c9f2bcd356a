//! Progress that exceeds the size limit of its store goes to an overflow log.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use futures::future::{join, join3, select};
use procession::backend::CleanupPolicy;
use procession::membership::LocalMembership;
use procession::offsets::SubscriptionOffsets;
use procession::{
    Appending, Budget, Commit, Committed, ConsumerBuilder, Error, ErrorKind, Failure, Handle,
    Letters, Log, Offset, OffsetStore, Partition, Policy, Position, Retry, SeekTo, Summary, Turn,
    Warning,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::CountAttempts;

use crate::common::{long_back_off, ms, progress_of, run_during};
use crate::support::hooked::{Call, Hooked, Unanswered};
use crate::support::{Effects, Virtual, fill, round_robin};

const BYTES_MAX: usize = 3_000;
/// The records of each failing group.
const EACH: usize = 10;
/// The groups behind them, which get one record at a time.
const HEALTHY: usize = 100;
const FIRST: Partition = Partition::new(0);

/// Groups whose names begin with `g` fail until the site has recovered.
struct Site {
    world: Virtual,
    log: MemoryLog,
    overflow: MemoryLog,
    store: MemoryStore,
    groups: usize,
    /// How many records each healthy group has.
    rounds: AtomicUsize,
    has_recovered: AtomicBool,
    effects: Effects,
    warnings: Arc<Mutex<Vec<Warning>>>,
}

fn unanswered() -> Appending {
    Appending::waiting(Arc::new(Unanswered), 0, 1)
}

impl Site {
    fn new(partitions: u32, groups: usize) -> Self {
        let (world, log, overflow) =
            (Virtual::new(), MemoryLog::new(partitions), MemoryLog::new(1));
        world.block_on(fill(log.clone(), round_robin(groups, groups * EACH)));
        let (store, rounds, has_recovered, effects, warnings) = Default::default();
        let site =
            Self { world, log, overflow, store, groups, rounds, has_recovered, effects, warnings };
        site.world.block_on(site.send_healthy());
        site
    }

    async fn send_healthy(&self) {
        let round = self.rounds.fetch_add(1, SeqCst);
        fill(self.log.clone(), (0..HEALTHY).map(|n| (format!("healthy{n}"), round.to_string())))
            .await;
    }

    /// A store that panics at oversized progress.
    fn limited_store(&self) -> Hooked<MemoryStore> {
        Hooked::new(self.store.clone()).on_commit(|store, batch| {
            assert!(batch.iter().all(|it| it.progress.to_bytes().len() <= BYTES_MAX));
            store.commit(batch)
        })
    }

    fn configure(&self, builder: ConsumerBuilder) -> ConsumerBuilder {
        let warnings = Arc::clone(&self.warnings);
        builder
            .runtime(self.world.clone())
            .workers(1)
            .budget(Budget::new(4 * self.groups as u64, 64 << 20))
            .retry(Retry::unlimited())
            .progress_bytes_max(BYTES_MAX)
            .on_warning(move |warning| warnings.lock().unwrap().push(warning.clone()))
    }

    fn without_overflow(&self) -> ConsumerBuilder {
        self.configure(
            ConsumerBuilder::new("test", self.log.clone(), self.limited_store()).count_attempts(),
        )
    }

    fn builder(&self) -> ConsumerBuilder {
        self.without_overflow().progress_overflow(self.overflow.clone())
    }

    /// The group `parked` fails permanently.
    #[expect(clippy::unused_async, reason = "it is a handler")]
    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        match turn.group().unwrap().as_ref() {
            _ if self.has_recovered.load(SeqCst) => {}
            [b'g', ..] => return Err(long_back_off()),
            b"parked" => return Err(Failure::permanent("closed")),
            _ => {}
        }
        self.effects.add(&turn);
        Ok(())
    }

    fn run(&self, builder: ConsumerBuilder, script: impl AsyncFnOnce(&Handle)) -> Summary {
        run_during(&self.world, builder, |turn| self.handle(turn), script)
    }

    /// Waits for two seconds, in which each healthy record must have run once.
    async fn expect_healthy(&self) {
        self.world.sleep(ms(2_000)).await;
        assert_eq!(self.effects.len(), HEALTHY * self.rounds.load(SeqCst));
    }

    fn isolate(&self, builder: ConsumerBuilder) -> Summary {
        self.run(builder, async |_| self.expect_healthy().await)
    }

    /// Lets every record run, and returns the number of repeats. `others` were sent by the test itself.
    fn finish(&self, builder: ConsumerBuilder, others: usize) -> usize {
        self.has_recovered.store(true, SeqCst);
        self.world.block_on(builder.until_end().run_local(|turn| self.handle(turn))).unwrap();
        let records = self.groups * EACH + HEALTHY * self.rounds.load(SeqCst) + others;
        self.effects.assert_ordered_and_complete(records)
    }

    fn warned(&self, matches: impl Fn(&Warning) -> bool) -> Vec<String> {
        let warnings = self.warnings.lock().unwrap();
        warnings.iter().filter(|it| matches(it)).map(Warning::to_string).collect()
    }

    fn discards(&self) -> Vec<String> {
        self.warned(|it| matches!(it, Warning::IsolationDiscarded { .. }))
    }

    async fn overflow_end(&self) -> Offset {
        self.overflow.ends(Position::End).await.unwrap()[0]
    }
}

#[test]
fn thousands_of_failing_groups_delay_no_other_and_a_restart_repeats_nothing() {
    let settings: [fn(ConsumerBuilder) -> ConsumerBuilder; 3] = [
        |builder| builder,
        |builder| builder.on_exhausted(Policy::Block),
        |builder| builder.ordering_key("same", |record| record.key().cloned()),
    ];
    for set in settings {
        let site = Site::new(1, 3_000);
        assert_eq!(site.isolate(set(site.builder())).isolations, 3_000);
        site.world.block_on(site.send_healthy());
        site.isolate(set(site.builder()));
        assert_eq!(site.finish(set(site.builder()), 0), 0);
        let progress = site.world.block_on(progress_of(&site.log, &site.store, 0));
        assert_eq!((progress.next.get(), progress.isolated()), (30_200, None));
        let is_about_size = |it: &Warning| {
            matches!(it, Warning::IsolationFull { .. } | Warning::ProgressGrows { .. })
        };
        assert_eq!([site.discards(), site.warned(is_about_size)].concat(), [""; 0]);
    }
}

/// Runs a member, adds a second after `before`, and stops both after `after`.
fn hand_over(
    site: &Site,
    builder: impl Fn() -> ConsumerBuilder,
    before: impl Future<Output = ()>,
    after: impl AsyncFnOnce(&Handle),
) {
    let members = LocalMembership::new();
    let [first, second] = [(); 2].map(|()| builder().membership(members.clone()).build().unwrap());
    let handles = [first.handle(), second.handle()];
    let script = async {
        before.await;
        let stop = async {
            after(&handles[1]).await;
            handles.iter().for_each(Handle::request_shutdown);
        };
        join(second.run_local(|turn| site.handle(turn)), stop).await.0.unwrap();
    };
    site.world.block_on(join(first.run_local(|turn| site.handle(turn)), script)).0.unwrap();
}

#[test]
fn a_handoff_repeats_nothing() {
    let site = Site::new(2, 2_000);
    let before = async {
        site.expect_healthy().await;
        // Only the handoff commits these.
        site.send_healthy().await;
        site.world.sleep(ms(1)).await;
        site.send_healthy().await;
        site.world.sleep(ms(1)).await;
    };
    let after = async |second: &Handle| {
        site.send_healthy().await;
        site.expect_healthy().await;
        assert_eq!((second.partitions().len(), second.counts().records_done > 0), (1, true));
    };
    hand_over(&site, || site.builder(), before, after);
    assert_eq!((site.finish(site.builder(), 0), site.discards()), (0, vec![]));
}

#[test]
fn subscriptions_share_an_overflow_log() {
    let first = Site::new(1, 500);
    let (world, overflow) = (first.world.clone(), first.overflow.clone());
    let second = Site { world, overflow, ..Site::new(1, 700) };
    let [one, two] = [&first, &second].map(|site| site.builder().build().unwrap());
    let handles = [one.handle(), two.handle()];
    let script = async {
        join(first.expect_healthy(), second.expect_healthy()).await;
        handles.iter().for_each(Handle::request_shutdown);
    };
    let (one, two) = (one.run_local(|it| first.handle(it)), two.run_local(|it| second.handle(it)));
    let (one, two, ()) = first.world.block_on(join3(one, two, script));
    assert_eq!((one.unwrap().isolations, two.unwrap().isolations), (500, 700));
    assert_eq!([&first, &second].map(|site| site.finish(site.builder(), 0)), [0, 0]);
}

#[test]
fn a_crash_at_any_step_of_a_commit_repeats_only_the_work_since_the_previous_one() {
    for crash_at in 0.. {
        let site = Site::new(1, 500);
        site.isolate(site.builder());
        // Each request has two steps: it takes effect, and it is answered.
        let steps = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&steps);
        let passes = move || counter.fetch_add(1, SeqCst) != crash_at;
        let commit_passes = passes.clone();
        let overflow = Hooked::new(site.overflow.clone()).on_append(move |log, batch| {
            passes().then(|| log.append(batch)).filter(|_| passes()).unwrap_or_else(unanswered)
        });
        let store = Hooked::new(site.limited_store()).on_commit(move |store, batch| {
            Box::pin(async move {
                let results =
                    if commit_passes() { store.commit(batch).await } else { pending().await };
                if commit_passes() { results } else { pending().await }
            })
        });
        let builder = ConsumerBuilder::new("test", site.log.clone(), store);
        let run =
            site.configure(builder).progress_overflow(overflow).run_local(|it| site.handle(it));
        let script = async {
            while site.rounds.load(SeqCst) < 3 && steps.load(SeqCst) <= crash_at {
                site.send_healthy().await;
                site.expect_healthy().await;
            }
        };
        site.world.block_on(select(Box::pin(run), pin!(script)));
        let repeats = site.finish(site.builder(), 0);
        assert_eq!(site.discards(), [""; 0], "step {crash_at}");
        if steps.load(SeqCst) <= crash_at {
            // Two commits, each with its chunks and its index.
            assert!(repeats == 0 && crash_at >= 12, "{repeats} repeats after {crash_at} steps");
            break;
        }
        assert!(repeats <= HEALTHY, "{repeats} repeats at step {crash_at}");
    }
}

/// Ways in which the next owner cannot use the overflow.
const LOSSES: [fn(&Site) -> ConsumerBuilder; 6] = [
    Site::without_overflow,
    |site| site.without_overflow().progress_overflow(MemoryLog::new(1)),
    |site| {
        let recreated = MemoryLog::new(1);
        site.world.block_on(fill(recreated.clone(), round_robin(1, 1_000)));
        site.without_overflow().progress_overflow(recreated)
    },
    |site| {
        // Only the index is left.
        let index = Offset::new(site.world.block_on(site.overflow_end()).get() - 1);
        site.overflow.trim(FIRST, index).unwrap();
        site.builder()
    },
    |site| {
        let damaged = Hooked::new(site.overflow.clone()).on_read(async |log, wants, max| {
            let mut chunks = log.read(&wants, max).await?;
            for stored in chunks.iter_mut().flat_map(|chunk| &mut chunk.records) {
                let mut payload = stored.payload().to_vec();
                payload.iter_mut().skip(1_000).take(1).for_each(|byte| *byte ^= 1);
                stored.record = stored.record.clone().with_payload(Some(payload.into()));
            }
            Ok(chunks)
        });
        site.without_overflow().progress_overflow(damaged)
    },
    |site| {
        let log = Hooked::new(site.overflow.clone());
        site.without_overflow().progress_overflow(log.fail_if(
            Call::Read,
            ErrorKind::Corrupt,
            || true,
        ))
    },
];

#[test]
fn a_lost_overflow_is_reported_and_its_records_repeat_in_order() {
    for lose in LOSSES {
        let site = Site::new(1, 500);
        site.isolate(site.builder());
        assert_eq!(site.finish(lose(&site), 0), HEALTHY);
        let discards = site.discards();
        assert!(discards.len() == 1 && discards[0].contains("overflow log"), "{discards:?}");
    }
}

/// A site where each of two claims has parked one record of a group, above the committed offset.
fn parked_twice(park: &MemoryLog) -> Site {
    let site = Site::new(1, 500);
    for number in 0..2 {
        site.world.block_on(fill(site.log.clone(), [("parked".to_owned(), number.to_string())]));
        let summary = site.isolate(site.builder().on_exhausted(Policy::park(park.clone())));
        assert_eq!(summary.records_parked, 1);
    }
    site
}

#[test]
fn parked_groups_keep_their_records_and_their_order_when_the_overflow_is_lost() {
    for lose in LOSSES {
        let park = MemoryLog::new(1);
        let site = parked_twice(&park);
        assert!(site.world.block_on(progress_of(&site.log, &site.store, 0)).has_parked_groups());
        assert_eq!(site.finish(lose(&site).on_exhausted(Policy::park(park.clone())), 2), HEALTHY);
        assert_eq!(site.world.block_on(Letters::new(park).show_all()).unwrap().len(), 0);
    }
}

#[test]
fn parked_groups_keep_their_records_when_cursors_in_the_store_are_discarded() {
    let (site, park) = (Site::new(1, 100), MemoryLog::new(1));
    let builder = || site.without_overflow().on_exhausted(Policy::park(park.clone()));
    for number in 0..2 {
        site.world.block_on(fill(site.log.clone(), [("parked".to_owned(), number.to_string())]));
        assert_eq!(site.isolate(builder()).records_parked, 1);
    }
    assert_eq!(site.finish(builder().isolated_groups_max(0), 2), HEALTHY);
}

#[test]
fn an_overflow_is_not_used_after_a_member_without_it_has_retired_letters() {
    let park = MemoryLog::new(1);
    let site = parked_twice(&park);
    let store = Hooked::new(site.store.clone()).before(Call::Commit, pending);
    let builder = site.configure(ConsumerBuilder::new("test", site.log.clone(), store));
    let run = builder.on_exhausted(Policy::park(park.clone())).run_local(|turn| site.handle(turn));
    site.world.block_on(select(Box::pin(run), pin!(site.world.sleep(ms(1_000)))));
    assert_eq!(site.warned(|it| matches!(it, Warning::DeadLettersRetired { .. })).len(), 1);
    assert_eq!(site.finish(site.builder().on_exhausted(Policy::park(park)), 2), HEALTHY);
}

#[test]
fn commits_and_claims_wait_for_an_unavailable_overflow_log_and_say_so() {
    let (site, is_down) = (Site::new(1, 500), Arc::<AtomicBool>::default());
    let flag = Arc::clone(&is_down);
    let overflow = Hooked::new(site.overflow.clone());
    let overflow = overflow.fail_if(Call::Ends, ErrorKind::Unavailable, move || flag.load(SeqCst));
    let builder = || site.without_overflow().progress_overflow(overflow.clone());
    site.run(builder(), async |_| {
        site.expect_healthy().await;
        is_down.store(true, SeqCst);
        site.send_healthy().await;
        site.expect_healthy().await;
        is_down.store(false, SeqCst);
    });
    is_down.store(true, SeqCst);
    site.run(builder(), async |handle| {
        site.send_healthy().await;
        site.world.sleep(ms(60_000)).await;
        assert!(handle.partitions().is_empty());
        is_down.store(false, SeqCst);
        site.expect_healthy().await;
    });
    let reports =
        site.warned(|it| matches!(it, Warning::CommitFailed { .. } | Warning::ClaimWaits { .. }));
    assert!(
        reports.len() == 2 && reports.iter().all(|it| it.contains("overflow log")),
        "{reports:?}"
    );
    assert_eq!(site.finish(builder(), 0), 0);
}

#[test]
fn a_handoff_does_not_wait_for_an_overflow_log_that_never_answers() {
    let (site, hangs) = (Site::new(2, 1_000), Arc::<AtomicBool>::default());
    let flag = Arc::clone(&hangs);
    let overflow = Hooked::new(site.overflow.clone()).on_append(move |log, batch| {
        if flag.load(SeqCst) { unanswered() } else { log.append(batch) }
    });
    let before = async {
        site.expect_healthy().await;
        hangs.store(true, SeqCst);
        site.send_healthy().await;
        site.expect_healthy().await;
    };
    let after = async |second: &Handle| {
        site.world.sleep(ms(90_000)).await;
        assert_eq!(second.partitions().len(), 1);
        hangs.store(false, SeqCst);
        site.world.sleep(ms(20_000)).await;
    };
    hand_over(&site, || site.without_overflow().progress_overflow(overflow.clone()), before, after);
    assert!((1..HEALTHY).contains(&site.finish(site.builder(), 0)));
    assert_eq!(site.discards(), [""; 0]);
}

#[test]
fn a_commit_writes_little_while_the_failing_groups_do_not_move() {
    let (site, bytes) = (Site::new(1, 10_000), Arc::<AtomicUsize>::default());
    let counter = Arc::clone(&bytes);
    let overflow = Hooked::new(site.overflow.clone()).on_append(move |log, batch| {
        counter.fetch_add(batch.records.iter().map(|(_, it)| it.size_bytes()).sum(), SeqCst);
        log.append(batch)
    });
    site.run(site.without_overflow().progress_overflow(overflow), async |handle| {
        site.expect_healthy().await;
        let (first, before) = (bytes.swap(0, SeqCst), handle.counts().commits);
        for _ in 0..10 {
            site.send_healthy().await;
            site.expect_healthy().await;
        }
        let each = bytes.load(SeqCst) / (handle.counts().commits - before) as usize;
        println!("{first} bytes at first, then {each} per commit");
        assert!(first > 100_000 && (1..16_000).contains(&each));
    });
}

#[test]
fn an_idle_member_rewrites_its_overflow_before_retention_deletes_it() {
    for policy in [Policy::Stop, Policy::Block] {
        let (site, mut cleanup) = (Site::new(1, 500), CleanupPolicy::default());
        cleanup.retain_for = Some(ms(80_000));
        let builder = || site.without_overflow().on_exhausted(policy.clone());
        // The second member has nothing new to commit.
        for _ in 0..2 {
            let overflow = Hooked::new(site.overflow.clone()).with_cleanup_policy(cleanup);
            site.run(builder().progress_overflow(overflow), async |_| {
                site.expect_healthy().await;
                let old = site.overflow_end().await;
                site.world.sleep(ms(40_000)).await;
                site.overflow.trim(FIRST, old).unwrap();
            });
        }
        assert_eq!(site.finish(builder().progress_overflow(site.overflow.clone()), 0), 0);
    }
}

/// A consumer whose store refuses progress above `bytes_max`, which its settings do not say.
fn with_hidden_limit(site: &Site, bytes_max: usize) -> ConsumerBuilder {
    let store = Hooked::new(site.store.clone()).on_commit(move |store, batch| {
        Box::pin(async move {
            let mut results = Vec::new();
            for commit in batch {
                if commit.progress.to_bytes().len() > bytes_max {
                    results.push(Committed::Unknown(Error::new(ErrorKind::TooLarge, "commit")));
                } else {
                    results.extend(store.commit(&[*commit]).await?);
                }
            }
            Ok(results)
        })
    });
    site.configure(ConsumerBuilder::new("test", site.log.clone(), store).count_attempts())
}

#[test]
fn progress_that_the_store_refuses_goes_to_the_overflow_log_and_is_kept_there_after_a_restart() {
    let (site, mut cleanup) = (Site::new(2, 120), CleanupPolicy::default());
    cleanup.retain_for = Some(ms(80_000));
    let builder = || {
        let overflow = Hooked::new(site.overflow.clone()).with_cleanup_policy(cleanup);
        with_hidden_limit(&site, 300).budget(Budget::new(480, 64 << 20)).progress_overflow(overflow)
    };
    // The second member has nothing new to commit, and the progress is within its configured limit.
    for _ in 0..2 {
        let summary = site.run(builder(), async |_| {
            site.expect_healthy().await;
            let old = site.overflow_end().await;
            assert!(old > Offset::ZERO);
            site.world.sleep(ms(40_000)).await;
            site.overflow.trim(FIRST, old).unwrap();
        });
        assert_eq!(summary.commits_failed, 0);
    }
    assert_eq!(site.finish(builder(), 0), 0);
    assert_eq!(site.discards(), [""; 0]);
}

#[test]
fn a_refused_commit_stops_the_consumer_without_an_overflow_log_or_room_for_a_pointer() {
    for has_overflow in [false, true] {
        let site = Site::new(1, 120);
        let mut builder = with_hidden_limit(&site, 20);
        if has_overflow {
            builder = builder.progress_overflow(site.overflow.clone());
        }
        let result = site.world.block_on(builder.run_local(|turn| site.handle(turn)));
        assert_eq!(result.unwrap_err().kind(), ErrorKind::TooLarge);
    }
}

#[test]
fn the_next_commit_replaces_chunks_that_were_deleted() {
    let site = Site::new(1, 2_000);
    site.run(site.builder(), async |_| {
        site.expect_healthy().await;
        site.overflow.trim(FIRST, site.overflow_end().await).unwrap();
        site.send_healthy().await;
        site.expect_healthy().await;
    });
    assert_eq!(site.finish(site.builder(), 0), 0);
}

#[test]
fn a_barrier_sees_the_overflowed_progress_of_another_partition() {
    let site = Site::new(1, 500);
    let builder =
        || site.configure(site.log.subscribe("test")).progress_overflow(site.overflow.clone());
    site.run(builder(), async |_| {
        site.expect_healthy().await;
        site.log.resize(2).await.unwrap();
        site.send_healthy().await;
        site.expect_healthy().await;
    });
    assert!(site.world.block_on(site.log.ends(Position::End)).unwrap()[1] > Offset::ZERO);
    assert_eq!(site.finish(builder(), 0), 0);
}

#[test]
fn a_skip_is_refused_until_a_seek_has_dropped_the_overflow() {
    let site = Site::new(1, 500);
    site.isolate(site.builder());
    let progress = site.world.block_on(progress_of(&site.log, &site.store, 0));
    let end = Offset::new(5_100);
    assert_eq!((progress.end(), progress.lag(Offset::ZERO, end)), (end, 5_100));
    let offsets = SubscriptionOffsets::new("test", site.log.clone(), site.store.clone());
    // The last record of a failing group, and a healthy one.
    let skip = |offset| site.world.block_on(offsets.skip(FIRST, Offset::new(offset)).execute());
    for error in [4_999, 5_000].map(|offset| skip(offset).unwrap_err()) {
        assert!(error.to_string().contains("seek this partition to offset 0"), "{error}");
    }
    site.world.block_on(offsets.seek(SeekTo::Offset(progress.next)).execute()).unwrap();
    assert!(!skip(4_999).unwrap().was_finished);
    site.has_recovered.store(true, SeqCst);
    site.world.block_on(site.builder().until_end().run_local(|turn| site.handle(turn))).unwrap();
    assert_eq!(site.effects.assert_ordered_and_complete(5_099), HEALTHY);
}

#[test]
fn a_pointer_is_void_once_another_writer_has_moved_the_offset() {
    let site = Site::new(1, 500);
    site.isolate(site.builder());
    site.world.block_on(async {
        let key = site.store.list().await.unwrap().remove(0);
        let claimed = site.store.claim(&key, procession::Epoch::FIRST, None).await;
        let (epoch, mut progress) = claimed.unwrap().unwrap();
        progress.next = Offset::new(5_000);
        site.store.commit(&[Commit { key: &key, epoch, progress: &progress }]).await.unwrap();
    });
    let run = site.builder().until_end().run_local(|turn| site.handle(turn));
    assert_eq!(site.world.block_on(run).unwrap().records_done as usize, HEALTHY);
}

#[test]
fn an_unsuitable_overflow_log_is_refused() {
    let (site, mut cleanup) = (Site::new(1, 1), CleanupPolicy::default());
    cleanup.compacts = true;
    let small = MemoryLog::builder().record_bytes_max(4_096).build().unwrap();
    let cases = [
        (site.builder().progress_overflow(site.log.clone()), "a separate log"),
        (site.builder().on_exhausted(Policy::park(site.overflow.clone())), "a separate log"),
        (
            site.builder()
                .progress_overflow(Hooked::new(MemoryLog::new(1)).with_cleanup_policy(cleanup)),
            "compaction",
        ),
        (site.builder().progress_overflow(small), "32 KiB"),
        (site.builder().progress_bytes_max(127), "at least 128"),
    ];
    for (builder, hint) in cases {
        let error = builder.build().map(drop).unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains(hint), "{error}");
    }
}

#[test]
fn nothing_is_written_while_the_progress_fits_or_has_no_limit() {
    let (few, many) = (Site::new(1, 100), Site::new(1, 500));
    let unlimited = many.configure(many.log.subscribe("test")).progress_bytes_max(usize::MAX);
    for (site, builder) in [(&few, few.builder()), (&many, unlimited)] {
        let summary = site.isolate(builder.progress_overflow(site.overflow.clone()));
        let end = site.world.block_on(site.overflow_end());
        assert_eq!((summary.isolations as usize, end), (site.groups, Offset::ZERO));
    }
}

#[test]
fn a_live_skip_keeps_the_progress_in_the_overflow_log_and_a_live_seek_discards_it() {
    let site = Site::new(1, 1_000);
    site.run(site.builder(), async |handle| {
        site.expect_healthy().await;
        assert!(site.overflow_end().await > Offset::ZERO);
        assert!(handle.skip(FIRST, Offset::new(7)).execute().await.unwrap().is_complete());
        site.expect_healthy().await;
        site.has_recovered.store(true, SeqCst);
        handle.pause();
        assert!(handle.skip(FIRST, Offset::new(8)).execute().await.unwrap().is_complete());
        handle.resume();
        site.world.sleep(ms(10_000)).await;
        assert_eq!(site.effects.len(), site.groups * EACH + HEALTHY - 2);
        assert!(!site.effects.all().contains(&("g7".to_owned(), 0)));

        site.has_recovered.store(false, SeqCst);
        for replays in 1..3 {
            assert!(handle.seek(SeekTo::Earliest).execute().await.unwrap().is_complete());
            site.world.sleep(ms(5_000)).await;
            assert_eq!(site.effects.len(), site.groups * EACH + (1 + replays) * HEALTHY - 2);
        }
    });
    assert_eq!(site.discards(), [""; 0]);
}
