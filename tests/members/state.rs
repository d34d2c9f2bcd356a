//! State that `on_claim` restores, under a virtual clock.

use std::collections::{BTreeMap, HashMap};
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{join, join_all};
use futures::{StreamExt, TryStreamExt};
use procession::consumer::ClaimEnd;
use procession::status::HealthProblem;
use procession::{
    BoxError, Claim, ConsumerBuilder, Error, ErrorKind, Failure, GroupCondition, GroupKey, Handle,
    Letters, Log, Output, Policy, Record, SeekTo, Turn, Warning,
};
use procession_memory::MemoryLog;

use crate::site::ms;
use crate::support::hooked::{Call, Hooked};
use crate::support::{Virtual, fill, round_robin};

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Claimed,
    Ended(ClaimEnd),
}

/// Counts the records of each key in memory, and restores the counts from its output.
#[derive(Clone)]
struct Counter {
    world: Virtual,
    source: MemoryLog,
    counts: MemoryLog,
    state: Arc<Mutex<HashMap<Claim, HashMap<GroupKey, u64>>>>,
    steps: Arc<Mutex<Vec<(Claim, Step)>>>,
    /// Whether the records of `g0` fail.
    is_broken: Arc<AtomicBool>,
}

impl Counter {
    fn new(partitions: u32) -> Self {
        let (world, source) = (Virtual::new(), MemoryLog::new(partitions));
        let counts = world.block_on(source.sibling("counts")).unwrap();
        let (state, steps, is_broken) = Default::default();
        Self { world, source, counts, state, steps, is_broken }
    }

    fn member(&self) -> ConsumerBuilder {
        self.member_with(|_| async { Ok(()) })
    }

    /// `before` runs at the start of each restore.
    fn member_with<F>(&self, before: impl Fn(Claim) -> F + Send + Sync + 'static) -> ConsumerBuilder
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let (starting, ending) = (self.clone(), self.clone());
        let builder = self.source.subscribe("counter").runtime(self.world.clone());
        builder
            .on_exhausted(Policy::park(self.source.park_log("counter")))
            .output(&Output::new(self.counts.clone()))
            .exactly_once()
            .on_claim(move |claim| starting.clone().restore(claim, before(claim)))
            .on_claim_end(move |claim, end| {
                ending.state.lock().unwrap().remove(&claim);
                ending.steps.lock().unwrap().push((claim, Step::Ended(end)));
            })
    }

    async fn restore(
        self,
        claim: Claim,
        before: impl Future<Output = Result<(), BoxError>>,
    ) -> Result<(), BoxError> {
        self.steps.lock().unwrap().push((claim, Step::Claimed));
        before.await?;
        let counts = self.emitted().await.into_iter();
        let counts = counts.map(|(key, counts)| (key, counts[counts.len() - 1])).collect();
        self.state.lock().unwrap().insert(claim, counts);
        Ok(())
    }

    async fn count(&self, turn: Turn) -> Result<(), Failure> {
        self.world.sleep(ms(10)).await;
        let key = turn.key().unwrap();
        if *key == "g0" && self.is_broken.load(SeqCst) {
            return Err(Failure::permanent("broken"));
        }
        let mut state = self.state.lock().unwrap();
        let count = state.get_mut(&turn.claim()).unwrap().entry(key.clone()).or_default();
        let output = Record::new(key.clone(), (*count + 1).to_string());
        turn.emit(&Output::new(self.counts.clone()), output)?;
        *count += 1;
        Ok(())
    }

    async fn emitted(&self) -> BTreeMap<GroupKey, Vec<u64>> {
        let (mut records, mut emitted) = (self.counts.records(), BTreeMap::<_, Vec<_>>::new());
        while let Some(stored) = records.try_next().await.unwrap() {
            let count = str::from_utf8(stored.payload()).unwrap().parse().unwrap();
            emitted.entry(stored.key().unwrap().clone()).or_default().push(count);
        }
        emitted
    }

    /// Each of so many keys has emitted 1, 2 … `each`.
    async fn assert_counted(&self, keys: usize, each: u64) {
        let emitted = self.emitted().await;
        assert_eq!(emitted.len(), keys);
        for (key, counts) in emitted {
            assert_eq!(counts, Vec::from_iter(1..=each), "{key}");
        }
    }

    /// Runs the members until the script ends, and shuts them down.
    fn during<const N: usize>(
        &self,
        members: [ConsumerBuilder; N],
        script: impl AsyncFnOnce(&[Handle; N]),
    ) {
        let consumers = members.map(|member| member.build().unwrap());
        let handles = consumers.each_ref().map(procession::Consumer::handle);
        let runs = consumers.map(async |it| it.run_local(|turn| self.count(turn)).await.unwrap());
        self.world.block_on(join(join_all(runs), async {
            script(&handles).await;
            join_all(handles.iter().map(Handle::shutdown)).await;
        }));
    }

    /// The end of each claim, after checking that it follows the claim's hook and precedes that of the next.
    fn ends(&self) -> Vec<ClaimEnd> {
        let (mut open, mut ends) = (HashMap::new(), Vec::new());
        for &(claim, step) in self.steps.lock().unwrap().iter() {
            match step {
                Step::Claimed => {
                    assert!(open.insert(claim.partition, claim).is_none_or(|it| it == claim));
                }
                Step::Ended(end) => {
                    assert_eq!(open.remove(&claim.partition), Some(claim));
                    ends.push(end);
                }
            }
        }
        assert!(open.is_empty() && self.state.lock().unwrap().is_empty(), "{open:?}");
        ends
    }

    /// Its partition 0 takes a minute to restore.
    fn slow_member(&self) -> ConsumerBuilder {
        let world = self.world.clone();
        self.member_with(move |claim| {
            let world = world.clone();
            async move {
                world.sleep(MINUTE * u32::from(claim.partition.number() == 0)).await;
                Ok(())
            }
        })
    }

    fn key_in(&self, partition: u32) -> GroupKey {
        let info = self.source.info();
        let mut keys = (0..).map(|number| format!("g{number}"));
        let is_there = |key: &String| info.router.route(key.as_ref(), info.partitions) == partition;
        keys.find(is_there).unwrap().into()
    }
}

#[test]
fn other_partitions_run_while_one_restores_and_the_status_says_so() {
    let counter = Counter::new(4);
    counter.during([counter.slow_member()], async |[handle]| {
        fill(counter.source.clone(), round_robin(40, 200)).await;
        counter.world.sleep(MINUTE / 2).await;
        let emitted = counter.emitted().await;
        assert!(!emitted.contains_key(&counter.key_in(0)));
        assert!((1..4).all(|partition| emitted[&counter.key_in(partition)].len() == 5));
        let status = handle.status().await;
        assert!(status.health.ready);
        assert!(matches!(
            status.health.problems[..],
            [HealthProblem::Restoring { partitions: 1, error: None, .. }]
        ));
        assert_eq!(status.slowdowns, ["partition 0 has been restoring its state for 30s"]);
        let group = handle.explain_group(counter.key_in(0)).await.unwrap().remove(0);
        assert_eq!((group.state, group.records), (GroupCondition::Restoring, 5));

        counter.world.sleep(MINUTE).await;
        assert_eq!(handle.health().problems, []);
        counter.assert_counted(40, 5).await;
    });
    assert_eq!(counter.ends(), [ClaimEnd::HandedOver; 4]);
}

#[test]
fn a_shutdown_does_not_wait_for_a_restore() {
    let counter = Counter::new(2);
    counter.during([counter.slow_member()], async |_| counter.world.sleep(ms(5_000)).await);
    assert_eq!(counter.world.elapsed(), ms(5_000));
    assert_eq!(counter.ends(), [ClaimEnd::Lost, ClaimEnd::HandedOver]);
}

#[test]
fn a_rebalance_does_not_wait_for_a_restore() {
    let counter = Counter::new(2);
    counter.during([counter.member_with(|_| pending())], async |[first]| {
        fill(counter.source.clone(), round_robin(20, 20)).await;
        counter.world.sleep(ms(5_000)).await;
        assert!(!first.health().ready);
        let second = counter.member().shutdown_on(stop_after(&counter.world, ms(3_000)));
        let summary = second.run_local(|turn| counter.count(turn)).await.unwrap();
        assert!(summary.records_done > 0);
    });
    assert!(counter.ends().contains(&ClaimEnd::HandedOver));
}

#[test]
fn the_stream_restores_without_a_runtime() {
    let counter = Counter::new(2);
    futures::executor::block_on(async {
        fill(counter.source.clone(), round_robin(4, 4)).await;
        let restored = Arc::new(Mutex::new(Vec::new()));
        let claims = Arc::clone(&restored);
        let builder = counter.source.subscribe("stream").until_end().on_claim(move |claim| {
            let claims = Arc::clone(&claims);
            async move {
                procession_testkit::sleep(ms(5)).await;
                claims.lock().unwrap().push(claim);
                Ok::<_, Error>(())
            }
        });
        let (mut deliveries, mut count) = (builder.stream().unwrap(), 0);
        while let Some(delivery) = deliveries.next().await {
            let check = async |turn: Turn| {
                count += usize::from(restored.lock().unwrap().contains(&turn.claim()));
                Ok::<_, Error>(())
            };
            delivery.unwrap().run(check).await;
        }
        assert_eq!(count, 4);
    });
}

#[test]
fn a_failed_restore_is_reported_and_retried() {
    let (counter, warnings) = (Counter::new(1), Arc::new(Mutex::new(Vec::new())));
    let (world, seen) = (counter.world.clone(), Arc::clone(&warnings));
    let member = counter.member_with(move |_| {
        std::future::ready(if world.elapsed() < MINUTE {
            Err("no database".into())
        } else {
            Ok(())
        })
    });
    let member = member.on_warning(move |warning| seen.lock().unwrap().push(warning.clone()));
    counter.during([member], async |[handle]| {
        fill(counter.source.clone(), round_robin(2, 4)).await;
        counter.world.sleep(MINUTE / 2).await;
        let problem = handle.health().problems.pop().unwrap().to_string();
        assert_eq!(problem, "restoring the state of 1 of its partitions, retrying: no database");
        counter.world.sleep(MINUTE).await;
        counter.assert_counted(2, 2).await;
    });
    let warnings = warnings.lock().unwrap();
    assert!(
        matches!(&warnings[..], [Warning::ClaimWaits { error, .. }] if error.ends_with("no database")),
        "{warnings:?}"
    );
}

#[test]
fn a_permanent_failure_or_a_panic_of_the_restore_stops_the_consumer() {
    let causes: [(fn() -> BoxError, _); 3] = [
        (|| Failure::permanent("bad state").into(), ErrorKind::Exhausted),
        (|| Error::new(ErrorKind::Corrupt, "bad state").into(), ErrorKind::Corrupt),
        (|| panic!("bad state"), ErrorKind::Unknown),
    ];
    for (cause, kind) in causes {
        let counter = Counter::new(1);
        let member = counter.member_with(move |_| async move { Err(cause()) });
        let error = counter.world.block_on(member.run_local(|it| counter.count(it))).unwrap_err();
        assert!(error.kind() == kind && format!("{error:?}").contains("bad state"), "{error:?}");
        assert_eq!(counter.ends(), [ClaimEnd::Lost]);
    }
}

#[test]
fn counts_are_right_through_joins_stops_a_crash_and_a_redrive() {
    let counter = Counter::new(4);
    counter.is_broken.store(true, SeqCst);
    counter.during([counter.member()], async |_| {
        fill(counter.source.clone(), round_robin(12, 12 * 900)).await;
        for time in [1_205, 1_777] {
            let leaving = counter.member().shutdown_on(stop_after(&counter.world, ms(time)));
            leaving.run_local(|turn| counter.count(turn)).await.unwrap();
        }
        let crashing = Box::pin(counter.member().run_local(|turn| counter.count(turn)));
        futures::future::select(crashing, Box::pin(counter.world.sleep(ms(1_333)))).await;
        counter.is_broken.store(false, SeqCst);
        Letters::new(counter.source.park_log("counter")).redrive("g0").await.unwrap();
        counter.world.sleep(MINUTE).await;
        counter.assert_counted(12, 900).await;
    });
}

#[test]
fn a_seek_and_a_refused_output_end_the_claim_before_records_run_again() {
    let counter = Counter::new(1);
    counter.during([counter.member()], async |[handle]| {
        fill(counter.source.clone(), round_robin(2, 6)).await;
        counter.world.sleep(MINUTE).await;
        assert!(handle.seek(SeekTo::Earliest).execute().await.unwrap().is_complete());
        counter.world.sleep(MINUTE).await;
        counter.assert_counted(2, 6).await;
    });
    assert_eq!(counter.ends(), [ClaimEnd::HandedOver; 2]);

    let (counter, is_first) = (Counter::new(1), Arc::new(AtomicBool::new(true)));
    let target = Hooked::new(counter.counts.clone()).on_append(move |log, batch| {
        if !is_first.swap(false, SeqCst) {
            return log.append(batch);
        }
        let refusal = Error::new(ErrorKind::TooLarge, "append");
        let refuse = |(_, record)| procession::Outcome::Refused(record, refusal.clone());
        let outcomes: procession::OneOrMany<_> = batch.records.into_iter().map(refuse).collect();
        procession::Appending::ready(outcomes)
    });
    let (starting, ending) = (counter.clone(), counter.clone());
    let member = (counter.source.subscribe("counter").runtime(counter.world.clone()))
        .on_exhausted(Policy::Skip)
        .output(&Output::new(target))
        .on_claim(move |claim| starting.clone().restore(claim, async { Ok(()) }))
        .on_claim_end(move |claim, end| {
            ending.state.lock().unwrap().remove(&claim);
            ending.steps.lock().unwrap().push((claim, Step::Ended(end)));
        });
    counter.during([member], async |_| {
        fill(counter.source.clone(), round_robin(1, 1)).await;
        counter.world.sleep(MINUTE).await;
    });
    assert_eq!(counter.ends(), [ClaimEnd::Lost, ClaimEnd::HandedOver]);
}

#[test]
fn a_claim_whose_last_commit_fails_is_lost() {
    let (counter, ends) = (Counter::new(1), Arc::new(Mutex::new(Vec::new())));
    let store = Hooked::new(counter.source.store());
    let store = store.fail_if(Call::Commit, ErrorKind::Unavailable, || true);
    let seen = Arc::clone(&ends);
    let member = ConsumerBuilder::new("counter", counter.source.clone(), store)
        .runtime(counter.world.clone())
        .shutdown_on(stop_after(&counter.world, MINUTE))
        .on_claim_end(move |_, end| seen.lock().unwrap().push(end));
    counter.world.block_on(async {
        fill(counter.source.clone(), round_robin(1, 1)).await;
        member.run(|_| async { Ok::<_, Error>(()) }).await.unwrap_err();
    });
    assert_eq!(*ends.lock().unwrap(), [ClaimEnd::Lost]);
}

#[test]
fn counts_follow_the_keys_that_a_resize_moves() {
    let counter = Counter::new(2);
    counter.is_broken.store(true, SeqCst);
    counter.during([counter.member(), counter.member()], async |_| {
        for partitions in [5, 3, 2] {
            fill(counter.source.clone(), round_robin(60, 60 * 50)).await;
            counter.world.sleep(ms(200)).await;
            counter.source.resize(partitions).await.unwrap();
        }
        fill(counter.source.clone(), round_robin(60, 60 * 50)).await;
        counter.world.sleep(MINUTE).await;
        let emitted = counter.emitted().await;
        assert!(emitted.len() == 59 && emitted.values().all(|counts| counts.len() == 200));
        counter.is_broken.store(false, SeqCst);
        Letters::new(counter.source.park_log("counter")).redrive("g0").await.unwrap();
        counter.world.sleep(MINUTE).await;
        counter.assert_counted(60, 200).await;

        // Later records need no further restore.
        let steps = counter.steps.lock().unwrap().len();
        fill(counter.source.clone(), round_robin(60, 60)).await;
        counter.world.sleep(MINUTE).await;
        counter.assert_counted(60, 201).await;
        assert_eq!(counter.steps.lock().unwrap().len(), steps);
    });
    let claims = counter.ends().len();
    assert!(claims < 60, "{claims} claims");
}

#[test]
fn a_handover_is_refused() {
    let log = MemoryLog::new(1);
    let builder = futures::executor::block_on(log.subscribe_for_production("counter")).unwrap();
    let builder = builder.on_claim(|_| async { Ok::<_, Error>(()) }).hand_over_after(ms(2_000));
    assert!(builder.build().unwrap_err().to_string().contains("cannot be used with `on_claim`"));
}

#[test]
fn siblings_share_a_subscription_under_exactly_once() {
    let counter = Counter::new(2);
    let added = counter.world.block_on(counter.source.sibling("added")).unwrap();
    counter.during([counter.member().log(added.clone())], async |_| {
        fill(added, round_robin(4, 12)).await;
        counter.world.sleep(MINUTE).await;
        counter.assert_counted(4, 3).await;
    });
}

fn stop_after(world: &Virtual, time: Duration) -> impl Future<Output = ()> + use<> {
    let world = world.clone();
    async move { world.sleep(time).await }
}
