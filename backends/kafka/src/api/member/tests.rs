use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use futures::future::BoxFuture;
use procession_core::{
    Batch, Budget, Claim, Drain, Epoch, Error, ErrorKind, Event, Inlet, Log, Membership, Offset,
    Outcome, Partition, PartitionId, Record, Subscription,
};

use super::Member;
use crate::api::log::KafkaLog;
use crate::group::RecordingInlet;

/// A consumer whose executor panics.
struct Broken;

impl Inlet for Broken {
    fn event(&self, event: Event) {
        panic!("on purpose, at {event:?}");
    }

    fn revoking(&self, _: &[PartitionId], _: Duration) -> Drain {
        unreachable!("nothing was taken in")
    }

    fn settle(&self, _: &[PartitionId]) -> BoxFuture<'static, Result<(), Error>> {
        unreachable!("nothing was taken in")
    }

    fn is_over(&self) -> bool {
        false
    }
}

#[test]
fn a_panic_of_the_thread_that_serves_the_group_is_told_and_leaves_the_group() {
    let cluster = crate::support::mock_cluster(1);
    cluster.create_topic("topic", 1, 1).unwrap();
    let log = KafkaLog::connect(cluster.bootstrap_servers(), "topic").connect_blocking().unwrap();
    let member = Member::new(log.clone(), None);
    let subscription = Subscription::new("broken", vec![Arc::new(log)]);
    let seat = block_on(member.join(&subscription, Arc::new(Broken))).unwrap();
    assert_eq!(block_on(seat.drive()).kind(), ErrorKind::Unknown);
    // The mailbox is closed.
    assert!(!seat.live());
    block_on(seat.leave(Instant::now() + Duration::from_secs(60))).unwrap();
}

/// A stale start arrives after the partition was reassigned, followed by the current claim's.
#[test]
fn a_claim_is_read_from_its_own_place_whatever_was_started_before() {
    let cluster = crate::support::mock_cluster(1);
    cluster.create_topic("topic", 1, 1).unwrap();
    let log = KafkaLog::connect(cluster.bootstrap_servers(), "topic").connect_blocking().unwrap();
    let send =
        |n: usize| log.append(Batch::one(Partition::new(0), Record::new("a", n.to_string())));
    (0..10).for_each(|n| assert!(matches!(block_on(send(n)).as_slice(), [Outcome::Stored(_)])));
    let recorder = Arc::new(RecordingInlet::default());
    let subscription = Subscription::new("late", vec![Arc::new(log.clone())]);
    let seat =
        block_on(Member::new(log, None).join(&subscription, Arc::clone(&recorder) as _)).unwrap();
    let partitions = match recorder.next_event() {
        Event::Assigned(partitions) => partitions,
        other => panic!("{other:?}"),
    };
    for (epoch, from) in [(1, 5), (2, 3)] {
        let claim = Claim { partition: partitions[0], epoch: Epoch::new(epoch).unwrap() };
        seat.start(claim, Offset::new(from));
        seat.credit(claim, Budget::MAX);
        let mut next = from;
        while next < 10 {
            match recorder.next_event() {
                Event::Records(of, chunk) => {
                    assert_eq!(of, claim);
                    let offsets = chunk.records.iter().map(|stored| stored.offset.get());
                    offsets.for_each(|offset| {
                        assert_eq!(offset, next);
                        next += 1;
                    });
                }
                other => panic!("{other:?}"),
            }
        }
    }
    block_on(seat.leave(Instant::now() + Duration::from_secs(60))).unwrap();
}
