//! The cluster inside librdkafka: needs nothing installed, and fails when told to.

use std::slice;
use std::thread;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::bindings::{
    self, rd_kafka_handle_mock_cluster, rd_kafka_mock_get_requests,
    rd_kafka_mock_group_initial_rebalance_delay_ms, rd_kafka_mock_request_api_key,
    rd_kafka_mock_request_destroy_array, rd_kafka_mock_start_request_tracking,
};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, DefaultProducerContext, Producer};
use rdkafka::types::RDKafkaApiKey as Api;

/// Its groups form at once. It ends when it is dropped.
pub(crate) struct Cluster(BaseProducer);

impl Cluster {
    pub(crate) fn new(brokers: i32) -> Self {
        let cluster = Self::with_slow_groups(brokers);
        cluster.delay_groups(1);
        cluster
    }

    /// Its groups wait for more members, for three seconds, as those of a real broker do.
    pub(crate) fn with_slow_groups(brokers: i32) -> Self {
        init_openssl();
        let mut config = ClientConfig::new();
        Self(config.set("test.mock.num.brokers", brokers.to_string()).create().unwrap())
    }

    /// How long the first member of a group waits for others.
    #[expect(unsafe_code, reason = "the wrapper has no name for it")]
    fn delay_groups(&self, millis: i32) {
        // SAFETY: the cluster belongs to the client, which is alive.
        unsafe {
            let cluster = rd_kafka_handle_mock_cluster(self.0.client().native_ptr());
            rd_kafka_mock_group_initial_rebalance_delay_ms(cluster, millis);
        }
    }

    /// Sets the errors for the next requests with this API key, which the wrapper may not know.
    #[expect(unsafe_code, reason = "the wrapper has no name for it")]
    pub(crate) fn set_errors(&self, api_key: i16, errors: &[bindings::rd_kafka_resp_err_t]) {
        // SAFETY: the cluster belongs to the client, which is alive. The errors are copied.
        unsafe {
            let cluster = rd_kafka_handle_mock_cluster(self.0.client().native_ptr());
            bindings::rd_kafka_mock_clear_request_errors(cluster, api_key);
            bindings::rd_kafka_mock_push_request_errors_array(
                cluster,
                api_key,
                errors.len(),
                errors.as_ptr(),
            );
        }
    }

    /// Supports only version 0 of the requests with this API key, which the wrapper may not know.
    #[expect(unsafe_code, reason = "the wrapper has no name for it")]
    pub(crate) fn keep_first_version(&self, api_key: i16) {
        // SAFETY: the cluster belongs to the client, which is alive.
        unsafe {
            let cluster = rd_kafka_handle_mock_cluster(self.0.client().native_ptr());
            bindings::rd_kafka_mock_set_apiversion(cluster, api_key, 0, 0);
        }
    }

    /// Whether anybody asks for records of any partition in this time from now on.
    #[expect(unsafe_code, reason = "the wrapper has no name for it")]
    pub(crate) fn is_read_within(&self, time: Duration) -> bool {
        // SAFETY: the cluster belongs to the client, which is alive. What it hands out is as long as it
        // says, ours, and not looked at once it is destroyed.
        unsafe {
            let cluster = rd_kafka_handle_mock_cluster(self.0.client().native_ptr());
            // Forgets what was before.
            rd_kafka_mock_start_request_tracking(cluster);
            thread::sleep(time);
            let mut count = 0;
            let requests = rd_kafka_mock_get_requests(cluster, &mut count);
            if requests.is_null() {
                return false;
            }
            let is_fetch = |request| rd_kafka_mock_request_api_key(request) == Api::Fetch as i16;
            let found = slice::from_raw_parts(requests, count).iter().any(|one| is_fetch(*one));
            rd_kafka_mock_request_destroy_array(requests, count);
            found
        }
    }

    /// Fails the next request of this type with a code that the bindings need not know.
    #[expect(unsafe_code, reason = "the wrapper takes only known codes")]
    pub(crate) fn fail_next(&self, api: Api, code: i32) {
        // SAFETY: the cluster belongs to the client, which is alive. One code follows, as a C `int`.
        unsafe {
            let cluster = rd_kafka_handle_mock_cluster(self.0.client().native_ptr());
            bindings::rd_kafka_mock_push_request_errors(cluster, api.into(), 1, code);
        }
    }

    /// What can be made to fail.
    pub(crate) fn faults(&self) -> MockCluster<'_, DefaultProducerContext> {
        self.0.client().mock_cluster().unwrap()
    }

    pub(crate) fn brokers(&self) -> String {
        self.faults().bootstrap_servers()
    }

    pub(crate) fn create(&self, topic: &str, partitions: i32) {
        self.faults().create_topic(topic, partitions, 1).unwrap();
    }
}

/// Call this before a mock cluster starts. Its client would otherwise make OpenSSL clean up at exit, which crashes the
/// threads of clients that still run. The library's own clients do the same.
pub(super) fn init_openssl() {
    #[cfg(feature = "ssl")]
    openssl_sys::init();
}
