use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::executor::block_on;
use procession_core::{Epoch, Key, Log, Offset, OffsetStore, Partition};

use super::{KafkaStore, STORE_LOCK};
use crate::api::log::KafkaLog;
use crate::support::lock;

#[test]
fn a_claim_that_is_dropped_while_it_waits_does_not_run_later() {
    let cluster = crate::support::mock_cluster(1);
    cluster.create_topic("topic", 1, 1).unwrap();
    let log = KafkaLog::connect(cluster.bootstrap_servers(), "topic").connect_blocking().unwrap();
    let key = Key { subscription: "s".into(), log: log.info().uuid, partition: Partition::new(0) };
    let client = Arc::default();
    let store = KafkaStore { client: Some(Arc::clone(&client)), ..log.store() };
    let claim = || store.claim(&key, Epoch::FIRST, Some(Offset::ZERO));

    let other_request = lock(&STORE_LOCK);
    assert!(claim().now_or_never().is_none());
    drop(other_request);
    // The dropped claim's thread has the third reference.
    while Arc::strong_count(&client) > 2 {
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(block_on(store.read(&key)).unwrap(), None);
    block_on(claim()).unwrap();
    assert_eq!(block_on(store.read(&key)).unwrap().map(|it| it.next), Some(Offset::ZERO));
}
