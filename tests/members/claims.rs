//! Claims and commits that cross a change of owner.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use procession::membership::{
    Drain, Event, Inlet, LocalMembership, Membership, Seat, Subscription,
};
use procession::{
    BoxFuture, Consumer, ConsumerBuilder, Deliveries, Error, LogId, OffsetStore, Partition,
    PartitionId, Summary,
};
use procession_memory::MemoryStore;
use procession_testkit::ManualMembership;

use crate::site::{Site, ms};
use crate::support::hooked::{Call, Hooked};
use crate::support::{fill, poll_once, round_robin};

/// A consumer that never runs.
fn drop_unrun(consumer: Consumer) -> Summary {
    drop(consumer);
    Summary::default()
}

/// A store that takes its time to claim, and says how many claims it has seen.
fn slow_store(site: &Site, claims: Arc<AtomicUsize>) -> Hooked<MemoryStore> {
    let store = Hooked::new(site.store.clone()).delay(Call::Commit, &site.world, ms(20));
    store.delay(Call::Claim, &site.world, ms(300)).before(Call::Claim, async move || {
        claims.fetch_add(1, Ordering::SeqCst);
        Ok(())
    })
}

#[test]
fn a_partition_taken_away_while_it_is_being_claimed_is_never_fenced_by_the_late_claim() {
    for polled in [true, false] {
        let site = Site::new(2);
        let store = slow_store(&site, Arc::default());
        let make = || {
            ConsumerBuilder::new("test", site.log.clone(), store.clone())
                .membership(site.membership.clone())
                .runtime(site.world.clone())
                .workers(1)
        };
        site.world.block_on(async {
            fill(site.log.clone(), round_robin(8, 80)).await;
            let mut first = site.unspawned();
            if !polled {
                // It joins, its claims are under way, and nobody polls it any more.
                first = ConsumerBuilder::new("test", site.log.clone(), store.clone())
                    .membership(site.membership.clone())
                    .stream()
                    .unwrap();
                assert!(poll_once(std::pin::pin!(first.next())).is_pending());
            }
            let one = make().build().unwrap();
            let handle = one.handle();
            let second = async {
                // While the first claims.
                site.world.sleep(ms(100)).await;
                let second = make().build().unwrap();
                let two = second.handle();
                let watch = async {
                    site.world.sleep(ms(3000)).await;
                    assert_eq!(site.owned(&two), 1);
                    handle.shutdown().await;
                    drop(first);
                    while site.ledger.done() < 80 {
                        site.world.sleep(ms(100)).await;
                    }
                    two.shutdown().await;
                };
                futures::join!(site.work(second, ms(5)), watch).0
            };
            let work_one =
                async { if polled { site.work(one, ms(5)).await } else { Ok(drop_unrun(one)) } };
            let (one, two) = futures::join!(work_one, second);
            one.unwrap();
            two.unwrap();
        });
        assert_eq!((site.ledger.done(), site.ledger.repeats()), (80, 0));
    }
}

/// Commits are slow, the first ones most of all. It panics if two commits of one key overlap.
fn exclusive_store(site: &Site) -> Hooked<MemoryStore> {
    let (world, commits) = (site.world.clone(), Arc::new(AtomicUsize::new(0)));
    let flying = Arc::new(Mutex::new(std::collections::BTreeSet::new()));
    Hooked::new(site.store.clone()).on_commit(move |store, batch| {
        Box::pin(async move {
            for commit in batch {
                let alone = flying.lock().unwrap().insert(commit.key.clone());
                assert!(alone, "two commits of {} at a time", commit.key);
            }
            let earlier = commits.fetch_add(1, Ordering::SeqCst) as u64;
            world.sleep(ms(100_u64.saturating_sub(earlier * 7))).await;
            let answers = store.commit(batch).await;
            batch.iter().for_each(|commit| _ = flying.lock().unwrap().remove(commit.key));
            answers
        })
    })
}

#[test]
fn a_commit_of_a_member_that_gives_up_is_never_overtaken_by_the_one_of_who_takes_over() {
    let site = Site::new(4);
    let store = exclusive_store(&site);
    let make = || {
        ConsumerBuilder::new("test", site.log.clone(), store.clone())
            .membership(site.membership.clone())
            .runtime(site.world.clone())
            .workers(1)
            .commit_every(ms(5))
            .build()
            .unwrap()
    };
    site.world.block_on(async {
        fill(site.log.clone(), round_robin(16, 800)).await;
        let (first, second) = (make(), make());
        let (one, two) = (first.handle(), second.handle());
        let later = async {
            site.world.sleep(ms(50)).await;
            site.work(second, ms(10)).await
        };
        let watch = async {
            while site.ledger.done() < 800 {
                site.world.sleep(ms(10)).await;
            }
            assert!(two.counts().records_done > 0);
            futures::join!(one.shutdown(), two.shutdown());
        };
        let (first, second, ()) = futures::join!(site.work(first, ms(10)), later, watch);
        first.unwrap();
        second.unwrap();
    });
    assert_eq!(site.ledger.repeats(), 0);
}

#[test]
fn a_claim_whose_partition_was_lost_meanwhile_goes_no_further() {
    let site = Site::new(1);
    let claims = Arc::default();
    let store = slow_store(&site, Arc::clone(&claims));
    let all = vec![PartitionId::new(LogId::new(0), Partition::new(0))];
    let membership = ManualMembership::assigning(all.clone());
    site.world.block_on(async {
        let consumer = ConsumerBuilder::new("test", site.log.clone(), store.clone())
            .membership(membership.clone())
            .runtime(site.world.clone())
            .build()
            .unwrap();
        let handle = consumer.handle();
        let stop = async {
            // The store takes 300 ms: its first answer is still to come.
            site.world.sleep(ms(100)).await;
            membership.inlet(0).event(Event::Lost(all));
            site.world.sleep(ms(1900)).await;
            handle.shutdown().await;
        };
        futures::join!(site.work(consumer, ms(1)), stop).0.unwrap();
    });
    assert_eq!(membership.started(), [], "a lost partition was started");
    // A new key takes two: one that finds nothing, one with a start. The second would have fenced
    // who has the partition now.
    assert_eq!(claims.load(Ordering::SeqCst), 1);
}

/// A membership whose member hears of each share only after something else has happened.
struct BeforeAssignment<F> {
    membership: LocalMembership,
    before: Arc<F>,
}

/// The inlet of that member.
struct HookedInlet<F> {
    inlet: Arc<dyn Inlet>,
    before: Arc<F>,
}

#[async_trait]
impl<F: Fn() + Send + Sync + 'static> Membership for BeforeAssignment<F> {
    async fn join(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error> {
        let late = HookedInlet { inlet, before: Arc::clone(&self.before) };
        self.membership.join(subscription, Arc::new(late)).await
    }
}

impl<F: Fn() + Send + Sync> Inlet for HookedInlet<F> {
    fn event(&self, event: Event) {
        if matches!(&event, Event::Assigned(partitions) if !partitions.is_empty()) {
            (self.before)();
        }
        self.inlet.event(event);
    }
    fn revoking(&self, partitions: &[PartitionId], within: Duration) -> Drain {
        self.inlet.revoking(partitions, within)
    }
    fn settle(&self, partitions: &[PartitionId]) -> BoxFuture<'static, Result<(), Error>> {
        self.inlet.settle(partitions)
    }
    fn is_over(&self) -> bool {
        self.inlet.is_over()
    }
}

/// Goal: a member that joins takes nothing from one that does not know its share yet; both would
/// claim it, and one would be fenced while it works. Method: the second joins and is driven in the
/// moment before the first one hears of its share.
#[test]
fn a_member_that_joins_waits_until_the_other_knows_what_it_has() {
    let site = Site::new(4);
    let second = Arc::new(Mutex::new(site.unspawned()));
    let drive = |stream: &mut Deliveries| {
        (0..50).any(|_| poll_once(std::pin::pin!(stream.next())).is_ready())
    };
    let before = {
        let second = Arc::clone(&second);
        move || assert!(!drive(&mut second.lock().unwrap()), "there is nothing to deliver")
    };
    let membership =
        BeforeAssignment { membership: site.membership.clone(), before: Arc::new(before) };
    let mut first = ConsumerBuilder::new("test", site.log.clone(), site.store)
        .membership(membership)
        .stream()
        .unwrap();
    for _ in 0..50 {
        assert!(!drive(&mut first), "it was fenced, or is over");
        assert!(!drive(&mut second.lock().unwrap()), "it was fenced, or is over");
    }
    let shares = [first.handle().partitions(), second.lock().unwrap().handle().partitions()];
    assert_eq!(shares.clone().map(|share| share.len()), [2, 2], "{shares:?}");
}
