//! A client for metadata requests that survives a temporary loss of all brokers.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rdkafka::error::{KafkaResult, RDKafkaErrorCode as Code};

use crate::config::Config;
use crate::native::{Consumer, Metadata};
use crate::support::errors::is_no_response;
use crate::support::{lock, time_left};

/// Joins no group and fetches no records, so its requests never queue behind a fetch.
pub(crate) struct MetadataClient {
    config: Config,
    client: Mutex<Arc<Consumer>>,
}

/// The minimum timeout of one request, even past the deadline.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(1);

impl MetadataClient {
    pub(crate) fn new(config: Config) -> KafkaResult<Self> {
        let client = Mutex::new(Arc::new(Consumer::for_admin(&config)?));
        Ok(Self { config, client })
    }

    pub(crate) fn client(&self) -> Arc<Consumer> {
        Arc::clone(&lock(&self.client))
    }

    /// Fetches a topic's metadata, retrying while the response lists no brokers. After a timeout
    /// the client is replaced, because it may never reconnect (see `native::Rebootstrap`).
    pub(crate) fn metadata(&self, topic: &str, deadline: Instant) -> KafkaResult<Metadata> {
        loop {
            match self.client().fetch_metadata(Some(topic), request_timeout(deadline)) {
                Ok(found) if found.brokers.is_empty() && sleep_before_retry(deadline) => {}
                Err(cause) => match cause.rdkafka_error_code() {
                    Some(code) if is_no_response(code) && Instant::now() < deadline => {
                        self.reconnect()?;
                    }
                    // The next call starts without a reconnect back-off, and with a new token.
                    Some(Code::Authentication) => return self.reconnect().and(Err(cause)),
                    _ => return Err(cause),
                },
                answer => return answer,
            }
        }
    }

    /// Sends a request to a consumer group's coordinator. After a timeout the client is replaced, which ends the
    /// request: librdkafka can abort the process if it times out there.
    pub(crate) fn ask_coordinator<T>(
        &self,
        request: impl FnOnce(&Consumer) -> Result<T, Code>,
    ) -> Result<T, Code> {
        let client = self.client();
        let response = request(&client);
        if response.as_ref().is_err_and(|code| is_no_response(*code))
            && Arc::ptr_eq(&client, &self.client())
        {
            // If this fails, the next timeout tries again.
            let _ = self.reconnect();
        }
        response
    }

    /// Replaces the client.
    pub(crate) fn reconnect(&self) -> KafkaResult<()> {
        let next = Arc::new(Consumer::for_admin(&self.config)?);
        let old = std::mem::replace(&mut *lock(&self.client), next);
        // Outside the lock: closing a client waits for its threads.
        drop(old);
        Ok(())
    }
}

/// Leaves time for another attempt with a new client.
pub(super) fn request_timeout(deadline: Instant) -> Duration {
    (time_left(deadline) / 2).max(REQUEST_TIMEOUT_MIN)
}

/// Sleeps briefly and returns `true`, unless `deadline` has passed. Brokers do not announce
/// metadata changes, so callers have to poll.
pub(crate) fn sleep_before_retry(deadline: Instant) -> bool {
    const AGAIN_AFTER: Duration = Duration::from_millis(20);
    let in_time = Instant::now() < deadline;
    if in_time {
        thread::sleep(AGAIN_AFTER);
    }
    in_time
}

#[cfg(test)]
mod tests {
    use rdkafka::TopicPartitionList;
    use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

    use super::*;
    use crate::config::KafkaOptions;
    use crate::native::{assigned_partitions, committed_by};

    #[test]
    fn a_coordinator_that_has_moved_does_not_crash_the_process() {
        let cluster = crate::support::mock_cluster(1);
        cluster.create_topic("topic", 1, 1).unwrap();
        let options = KafkaOptions::new(cluster.bootstrap_servers(), "topic".to_owned());
        let metadata_client = MetadataClient::new(options.settings.client(&[], &[])).unwrap();
        let mut list = TopicPartitionList::new();
        list.add_partition("topic", 0);
        let moved = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_COORDINATOR;
        cluster.request_errors(RDKafkaApiKey::OffsetFetch, &[moved]);
        let ask =
            |client: &Consumer| committed_by(client, &["group"], &list, Duration::from_secs(30));
        let found =
            metadata_client.ask_coordinator(ask).or_else(|_| metadata_client.ask_coordinator(ask));
        assert_eq!(found.unwrap()[0].len(), 1);
    }

    #[test]
    fn a_request_that_the_coordinator_does_not_answer_ends_with_its_client() {
        let cluster = crate::support::mock_cluster(1);
        let options = KafkaOptions::new(cluster.bootstrap_servers(), "topic".to_owned());
        let metadata_client = MetadataClient::new(options.settings.client(&[], &[])).unwrap();
        let first = Arc::downgrade(&metadata_client.client());
        cluster.broker_down(-1).unwrap();
        let within = Duration::from_millis(200);
        let ask = |client: &Consumer| assigned_partitions(client.client(), "group", within);
        assert_eq!(metadata_client.ask_coordinator(ask).err(), Some(Code::OperationTimedOut));
        assert!(first.upgrade().is_none());
    }
}
