//! Members of a `LeaseMembership` that lose their coordinator or their epoch.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::executor::block_on;
use procession_core::*;
use procession_memory::MemoryLog;

use super::coordinator::MemoryCoordinator;

const LEASE: Duration = Duration::from_secs(1);

/// One process's connection to the coordinator, which can be cut.
#[derive(Clone, Default)]
struct Link(MemoryCoordinator, Arc<AtomicBool>);

impl Link {
    fn another(&self) -> Self {
        Self(self.0.clone(), Arc::default())
    }

    fn set_cut(&self, is_cut: bool) {
        self.1.store(is_cut, Ordering::SeqCst);
    }

    fn open(&self) -> Result<&MemoryCoordinator, Error> {
        let cut = || Error::new(ErrorKind::Unavailable, "reach the coordinator");
        if self.1.load(Ordering::SeqCst) { Err(cut()) } else { Ok(&self.0) }
    }

    fn subscribe(&self, log: &MemoryLog) -> ConsumerBuilder {
        log.subscribe("s").membership(LeaseMembership::new(self.clone()).lease(LEASE))
    }
}

#[async_trait]
impl Coordinator for Link {
    async fn renew(
        &self,
        subscription: &str,
        member: &Leaseholder,
        wanted: &[(LogUuid, Partition)],
    ) -> Result<Renewal, Error> {
        self.open()?.renew(subscription, member, wanted).await
    }

    async fn leave(&self, subscription: &str, member: u64) -> Result<(), Error> {
        self.open()?.leave(subscription, member).await
    }

    async fn members(&self, subscription: &str) -> Result<Vec<Leaseholder>, Error> {
        self.open()?.members(subscription).await
    }
}

struct Running {
    handle: Handle,
    started: Arc<Mutex<Vec<u64>>>,
    thread: JoinHandle<Result<Summary, Error>>,
}

impl Running {
    fn start(builder: ConsumerBuilder) -> Self {
        let (consumer, started) = (builder.build().unwrap(), Arc::<Mutex<Vec<u64>>>::default());
        let (handle, seen) = (consumer.handle(), Arc::clone(&started));
        let run = consumer.run(move |turn: Turn| {
            seen.lock().unwrap().push(turn.offset().get());
            async { Ok::<_, Error>(()) }
        });
        Self { handle, started, thread: thread::spawn(move || block_on(run)) }
    }

    fn started(&self) -> Vec<u64> {
        self.started.lock().unwrap().clone()
    }

    fn owns(&self, partitions: usize) {
        eventually(|| self.handle.partitions().len() == partitions);
    }

    fn stop(self) {
        self.handle.request_shutdown();
        self.thread.join().unwrap().unwrap();
    }
}

#[track_caller]
fn eventually(condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < Duration::from_secs(20), "timed out");
        thread::sleep(Duration::from_millis(2));
    }
}

fn append(log: &MemoryLog, partition: u32) {
    block_on(log.append(Batch::many([(Partition::new(partition), Record::new("a", "x"))])));
}

#[test]
fn a_member_that_is_cut_off_stops_before_another_takes_over_and_joins_again() {
    let (log, link) = (MemoryLog::new(1), Link::default());
    let cut_off = Running::start(link.subscribe(&log));
    cut_off.owns(1);
    let heir = Running::start(link.another().subscribe(&log));
    link.set_cut(true);
    let cut_at = Instant::now();
    heir.owns(1);
    assert!(cut_at.elapsed() < LEASE + Duration::from_secs(1), "{:?}", cut_at.elapsed());
    append(&log, 0);
    eventually(|| heir.started() == [0] && cut_off.handle.load().held.records == 1);
    link.set_cut(false);
    cut_off.owns(0);
    heir.stop();
    append(&log, 0);
    eventually(|| !cut_off.started().is_empty());
    assert_eq!(cut_off.started(), [1], "it started a turn without a lease");
    cut_off.stop();
}

#[test]
fn a_fenced_member_claims_again_until_that_has_not_helped_three_times() {
    let log = MemoryLog::new(1);
    let member = Running::start(Link::default().subscribe(&log));
    let key = Key { subscription: "s".into(), log: log.info().uuid, partition: Partition::new(0) };
    member.owns(1);
    for offset in 0..4 {
        block_on(log.store().claim(&key, Epoch::FIRST, None)).unwrap();
        append(&log, 0);
        let next = || block_on(log.store().read(&key)).unwrap().unwrap().next.get();
        eventually(|| next() > offset || member.thread.is_finished());
    }
    assert_eq!(member.started(), [0, 0, 1, 1, 2, 2, 3]);
    assert_eq!(member.thread.join().unwrap().unwrap_err().kind(), ErrorKind::Fenced);
}

#[test]
fn under_until_end_a_member_waits_for_the_partitions_of_one_that_has_failed() {
    let (log, link) = (MemoryLog::new(2), Link::default());
    let failed = Running::start(link.subscribe(&log));
    failed.handle.pause();
    failed.owns(2);
    [0, 1].into_iter().for_each(|partition| append(&log, partition));
    let heir = Running::start(link.another().subscribe(&log).until_end());
    eventually(|| heir.started().len() == 1);
    link.set_cut(true);
    assert_eq!(heir.thread.join().unwrap().unwrap().records_done, 2);
    failed.stop();
}

#[test]
fn a_turn_that_outlives_its_consumer_keeps_its_partition() {
    let (log, link) = (MemoryLog::new(1), Link::default());
    append(&log, 0);
    let consumer = link.subscribe(&log).drain_within(Duration::ZERO).runtime(Bare).workers(1);
    let (consumer, (release, released)) = (consumer.build().unwrap(), mpsc::channel::<()>());
    let (handle, released, (start, started)) =
        (consumer.handle(), Mutex::new(released), mpsc::channel());
    let run = consumer.run(move |_: Turn| {
        start.send(()).unwrap();
        let _ = released.lock().unwrap().recv();
        async { Ok::<_, Error>(()) }
    });
    let run = thread::spawn(move || block_on(run));
    started.recv().unwrap();
    handle.request_shutdown();
    run.join().unwrap().unwrap();
    let holders = || block_on(link.members("s")).unwrap();
    eventually(|| holders().first().is_some_and(|it| it.is_leaving));
    assert_eq!(holders()[0].partitions.len(), 1);
    drop(release);
    eventually(|| holders().is_empty());
}

#[test]
fn a_lease_that_is_too_short_is_refused() {
    let membership = LeaseMembership::new(Link::default()).lease(Duration::ZERO);
    let member = Running::start(MemoryLog::new(1).subscribe("s").membership(membership));
    assert_eq!(member.thread.join().unwrap().unwrap_err().kind(), ErrorKind::Config);
}
