//! Tests that need the short unit-test closing deadline. The rest are in `tests/client/mocked.rs`.

use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::executor::block_on;
use procession_core::{Batch, ErrorKind, Log, Outcome, Partition, Record};

use super::log::KafkaLog;

#[test]
fn dropping_the_log_does_not_wait_for_ever() {
    let cluster = crate::support::mock_cluster(1);
    cluster.create_topic("topic", 1, 1).unwrap();
    let log = KafkaLog::connect(cluster.bootstrap_servers(), "topic").connect_blocking().unwrap();
    let append =
        |n: usize| log.append(Batch::one(Partition::new(0), Record::new("a", n.to_string())));
    assert!(matches!(block_on(append(0)).as_slice(), [Outcome::Stored(_)]));
    cluster.broker_down(-1).unwrap();
    let appends: Vec<_> = (0..100).map(append).collect();
    let before = Instant::now();
    drop(log);
    assert!(before.elapsed() < Duration::from_secs(10));
    for append in appends {
        match append.now_or_never().expect("every outcome is known by then").as_slice() {
            [Outcome::Refused(_, error)] => assert_eq!(error.kind(), ErrorKind::Closed),
            [Outcome::Unknown(_)] => {}
            other => panic!("{other:?}"),
        }
    }
}
