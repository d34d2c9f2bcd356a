//! Consumers on several shared handles.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::*;

use super::support::*;
use crate::disk::{Clock, RealClock};

#[test]
fn a_handoff_waits_for_the_running_turn_and_repeats_nothing_across_a_resize() {
    let (_parent, primary) = open();
    let [first, second] = [(); 2].map(|()| connect(primary.path()).unwrap());
    let (all, (release, released)) = (Arc::<Mutex<Vec<usize>>>::default(), mpsc::channel::<()>());
    let released = Arc::new(Mutex::new(released));
    let start = |log: &crate::FileLog| {
        let (all, released) = (Arc::clone(&all), Arc::clone(&released));
        Running::with(log.subscribe("s"), move |number| {
            let _ = released.lock().unwrap().recv();
            all.lock().unwrap().push(number);
            Ok(())
        })
    };
    send_all(&first, "a", 0..100);
    let leaving = start(&first);
    leaving.wait_for(|it| it.started().len() == 1);
    let staying = start(&second);
    staying.wait_for(|it| it.has_warned(&Warning::NothingAssigned.to_string()));
    leaving.handle.request_shutdown();
    let producer = first.producer();
    let sends: Vec<_> = (100..1_000).map(|number| producer.send(keyed("a", number))).collect();
    block_on(second.resize(4)).unwrap();
    assert_eq!(second.info().partitions.get(), 4);
    eventually(|| first.info().partitions.get() == 4);
    sends.into_iter().for_each(|sending| _ = block_on(sending).unwrap());
    send_all(&first, "a", 1_000..1_100);
    staying.wait_for(|it| it.handle.partitions().len() >= 2);
    drop((primary, release));
    leaving.stop();
    staying.wait_for(|_| all.lock().unwrap().len() >= 1_100);
    assert_in_order(&all.lock().unwrap(), 1_100);
    staying.stop();
}

#[test]
fn a_group_that_one_handle_has_parked_is_redriven_through_another_after_a_takeover() {
    let ((_first, primary), (_second, park_primary)) = (open(), open());
    let (log, park) = (connect(primary.path()).unwrap(), connect(park_primary.path()).unwrap());
    let letters = Letters::new(connect(park.path()).unwrap());
    send_all(&log, "a", 0..30);
    let is_broken = Arc::new(AtomicBool::new(true));
    let broken = Arc::clone(&is_broken);
    let member =
        Running::with(log.subscribe("s").on_exhausted(Policy::park(park)), move |number| {
            if number == 3 && broken.load(Ordering::SeqCst) {
                Err(Failure::permanent("broken"))
            } else {
                Ok(())
            }
        });
    eventually(|| {
        block_on(letters.list()).unwrap().first().is_some_and(|group| group.letters == 3)
    });
    drop((primary, park_primary));
    is_broken.store(false, Ordering::SeqCst);
    assert_eq!(block_on(letters.redrive_all()).unwrap(), 3);
    member.wait_for(|it| it.started().len() == 31);
    assert_eq!(member.started()[28..], [3, 13, 23]);
    member.stop();
}

#[test]
fn retention_and_operators_see_the_subscriptions_of_other_handles() {
    let parent = tempfile::tempdir().unwrap();
    let small = options(&parent.path().join("log")).segment_bytes(16 << 10).record_bytes_max(100);
    let [primary, log] =
        [(); 2].map(|()| small.clone().retain_bytes(0).shared().open_blocking().unwrap());
    let member = Running::start(log.subscribe("s"));
    member.wait_for_partitions(1);
    member.handle.pause();
    send_all(&primary, "a", 0..1_000);
    let trimmed = block_on(log.trim()).unwrap();
    assert_eq!((trimmed.earliest[0], &*trimmed.pinned_by[0].subscription), (Offset::ZERO, "s"));
    assert!(block_on(primary.subscriptions()).unwrap()[0].live);
    assert_error(
        &block_on(primary.remove_subscription("s")).unwrap_err(),
        ErrorKind::Locked,
        "live member",
    );
    let seek = primary.offsets("s").seek(SeekTo::Latest);
    assert_error(&block_on(seek.execute()).unwrap_err(), ErrorKind::Locked, "active members");
    member.handle.resume();
    member.wait_for(|it| it.started().len() == 1_000);
    member.stop();
    assert!(block_on(log.trim()).unwrap().earliest[0] > Offset::ZERO);
    block_on(log.remove_subscription("s")).unwrap();

    let copy = parent.path().join("copy");
    assert_error(&block_on(log.backup(&copy)).unwrap_err(), ErrorKind::Unsupported, "primary");
    assert_eq!(block_on(primary.backup(&copy)).unwrap().ends, [Offset::new(1_000)]);
}

#[derive(Debug, Default)]
struct JumpingClock(RealClock, AtomicI64);

impl Clock for JumpingClock {
    fn now(&self) -> Duration {
        self.0.now()
    }

    fn wall(&self) -> Timestamp {
        Timestamp::from_millis(self.0.wall().as_millis() + self.1.load(Ordering::SeqCst))
    }
}

#[test]
fn a_jump_of_the_wall_clock_neither_ends_nor_extends_a_lease() {
    const YEAR_MS: i64 = 365 * 24 * 3600 * 1000;
    let (parent, clock) = (tempfile::tempdir().unwrap(), Arc::<JumpingClock>::default());
    let options = options(&parent.path().join("log")).clock(Arc::<JumpingClock>::clone(&clock));
    let log = options.shared().open_blocking().unwrap();
    let member = Running::start(log.subscribe("s"));
    member.wait_for_partitions(1);
    for (round, jump_ms) in [YEAR_MS, -YEAR_MS].into_iter().enumerate() {
        clock.1.store(jump_ms, Ordering::SeqCst);
        send_all(&log, "a", round * 10..round * 10 + 10);
        member.wait_for(|it| it.started().len() == round * 10 + 10);
        let listed = block_on(log.members("s")).unwrap().remove(0);
        assert!(!listed.lease_left.is_zero() && listed.lease_left <= listed.lease);
    }
    assert_eq!(member.seen.lock().unwrap().revoked, 0);
    member.stop();
}

#[test]
fn closing_a_handle_stops_its_consumer_and_frees_its_partitions() {
    let (_parent, primary) = open();
    let log =
        options(primary.path()).shared().lease(Duration::from_secs(3600)).open_blocking().unwrap();
    let member = Running::start(log.subscribe("s"));
    member.wait_for_partitions(1);
    block_on(log.close()).unwrap();
    eventually(|| !member.handle.health().live);
    eventually(|| block_on(primary.members("s")).unwrap().is_empty());
}

#[test]
fn the_status_lists_the_members_of_its_subscription_on_all_handles() {
    let (_parent, primary) = open();
    let [first, second] = [(); 2].map(|()| connect(primary.path()).unwrap());
    let (owner, other) =
        (Running::start(first.subscribe("s")), Running::start(first.subscribe("t")));
    owner.wait_for_partitions(1);
    other.wait_for_partitions(1);
    let idle = Running::start(second.subscribe("s"));
    eventually(|| {
        let members = block_on(idle.handle.status()).members;
        members.len() == 2
            && members.iter().map(|it| it.partitions.len()).sum::<usize>() == 1
            && members.iter().all(|it| it.process == std::process::id() && !it.lease_left.is_zero())
    });
    idle.stop();
    eventually(|| block_on(owner.handle.status()).members.len() == 1);
    owner.stop();
    other.stop();
}

#[test]
fn members_of_the_primary_and_of_shared_handles_see_each_others_names() {
    let (_parent, primary) = open();
    let shared = connect(primary.path()).unwrap();
    let own = Running::start(primary.subscribe("s").member_name("own"));
    own.wait_for_partitions(1);
    let guest = Running::start(shared.subscribe("s").member_name("<guest>\x1b"));
    let expected = [(r"<guest>\u{1b}".to_owned(), 0), ("own".to_owned(), 1)];
    let is_expected = |mut members: Vec<(String, usize)>| {
        members.sort();
        members == expected
    };
    for member in [&own, &guest] {
        let members = || block_on(member.handle.status()).members.into_iter();
        eventually(|| is_expected(members().map(|it| (it.name, it.owned.len())).collect()));
        let groups = block_on(member.handle.explain_group("a")).unwrap();
        assert_eq!(groups[0].owner.as_deref(), Some("own"));
    }
    let leased = block_on(shared.members("s")).unwrap();
    assert_eq!((leased.len(), &leased[0].name), (1, &expected[0].0));
    guest.stop();
    own.stop();
    let files = || std::fs::read_dir(primary.path()).unwrap().map(|it| it.unwrap().file_name());
    eventually(|| !files().any(|name| name.to_string_lossy().contains(".member-")));
}
