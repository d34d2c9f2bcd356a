//! How long the fetches of readers wait at the broker.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{Log, Record, Version};
use procession_kafka::KafkaLog;
use rdkafka::types::RDKafkaApiKey as Api;

use crate::support::{Cluster, proxy};
use crate::{read_all, store};

/// The `fetch.wait.max.ms` and `fetch.min.bytes` of each fetch.
type Fetches = Arc<Mutex<Vec<(u32, u32)>>>;

/// A topic with one record. A fetch that waits less than `needs_ms` gets nothing, as from tiered storage.
fn slow_storage(cluster: &Cluster, needs_ms: u32) -> (String, Fetches) {
    cluster.create("topic", 1);
    cluster.faults().apiversion(Api::Fetch, Some(0), Some(11)).unwrap();
    let direct = KafkaLog::connect(cluster.brokers(), "topic").connect_blocking().unwrap();
    store(&direct, Record::new("a", "1"));
    let fetches = Fetches::default();
    let seen = Arc::clone(&fetches);
    let brokers = proxy(&cluster.brokers(), move |request, response| {
        if request.is(Api::Fetch) {
            let number =
                |at: usize| u32::from_be_bytes(*request.body()[at..].first_chunk().unwrap());
            seen.lock().unwrap().push((number(4), number(8)));
            if number(4) < needs_ms {
                thread::sleep(Duration::from_millis(number(4).into()));
                // No throttling, error, session or topic.
                response.splice(8.., [0; 14]);
            }
        }
    });
    (brokers, fetches)
}

#[test]
fn a_long_fetch_wait_for_members_does_not_delay_reads() {
    let cluster = Cluster::new(1);
    let (brokers, fetches) = slow_storage(&cluster, 0);
    let options = KafkaLog::connect(brokers, "topic").set("fetch.wait.max.ms", "10000");
    let log = options.set("fetch.min.bytes", "100000").connect_blocking().unwrap();
    assert_eq!(read_all(&log).unwrap().len(), 1);
    assert_eq!(fetches.lock().unwrap()[0], (10, 1));
    let seen = block_on(log.changed(Version::NEVER)).unwrap();
    store(&log, Record::new("a", "2"));
    block_on(log.changed(seen)).unwrap();
    let fetches = fetches.lock().unwrap();
    assert!(fetches.iter().all(|(wait, bytes)| *wait < 10_000 && *bytes == 1), "{fetches:?}");
}

#[test]
fn the_fetch_wait_grows_until_slow_storage_responds_and_is_short_again_afterwards() {
    for needs_ms in [300, 2_000] {
        let cluster = Cluster::new(1);
        let (brokers, fetches) = slow_storage(&cluster, needs_ms);
        let log = KafkaLog::connect(brokers, "topic").connect_blocking().unwrap();
        assert_eq!(read_all(&log).unwrap().len(), 1);
        fetches.lock().unwrap().clear();
        assert_eq!(read_all(&log).unwrap().len(), 1);
        assert!(fetches.lock().unwrap().contains(&(10, 1)));
    }
}
