//! A consumer that sends requests and reads manually assigned partitions, but joins no group.

use std::ffi::{c_char, c_int, c_void};
use std::ptr::{self, NonNull};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rdkafka::TopicPartitionList;
use rdkafka::bindings::{self, rd_kafka_t};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::types::RDKafkaType;

use super::client::{Context, Metadata, metadata, start};
use super::code::{self, RawCode, outcome};
use super::event::{allow_new_group, locations};
use super::ffi::{array, millis, result, text};
use super::queue::Queue;
use crate::config::{Config, Tokens};
use crate::support::errors::{is_auth_failure, is_no_response, with_advice};
use crate::support::lock;
use crate::support::logging::log_transient;

/// It need not be polled: librdkafka's background thread serves its errors and logs.
pub(crate) struct Consumer(Client<Monitor>);

/// Records why connections fail.
pub(crate) struct Monitor {
    failures: Mutex<Failures>,
    /// Whether TLS or SASL is in use.
    authenticates: bool,
    tokens: Option<Arc<Tokens>>,
}

/// Connection failures since the last successful request.
#[derive(Default)]
struct Failures {
    last: Option<String>,
    auth: Option<(Instant, String)>,
}

/// How long a request waits before it checks for an authentication failure.
const AUTH_CHECK_AFTER: Duration = Duration::from_secs(2);
/// librdkafka reports a failure that persists every 30 s, so an older one has ended.
const AUTH_FAILURE_AGE_MAX: Duration = Duration::from_secs(45);

impl Consumer {
    pub(crate) fn new(config: &Config) -> KafkaResult<Self> {
        let native = config.create_native_config()?;
        // SAFETY: the configuration is ours until the client takes it. The callback receives a `Monitor`.
        unsafe {
            bindings::rd_kafka_conf_set_error_cb(native.ptr(), Some(failed));
        }
        let monitor = Monitor {
            failures: Mutex::default(),
            authenticates: config
                .get("security.protocol")
                .is_some_and(|name| !name.eq_ignore_ascii_case("plaintext")),
            tokens: config.tokens(),
        };
        let client = start(config, native, RDKafkaType::RD_KAFKA_CONSUMER, monitor)?;
        // SAFETY: the client is alive; each `Queue` releases its reference.
        unsafe {
            let background =
                NonNull::new(bindings::rd_kafka_queue_get_background(client.native_ptr()));
            let background =
                Queue(background.ok_or(KafkaError::Global(Code::CriticalSystemResource))?);
            bindings::rd_kafka_queue_forward(
                Queue::main(&client).0.as_ptr(),
                background.0.as_ptr(),
            );
        }
        Ok(Self(client))
    }

    /// A client for admin requests about any group.
    ///
    /// When a coordinator has moved, librdkafka notifies the client's own group, and crashes if there is none. This
    /// client has one, which is closed at once so that it opens no connection.
    pub(crate) fn for_admin(config: &Config) -> KafkaResult<Self> {
        let mut config = config.clone();
        config.set("group.id", "procession-unused").set("enable.auto.commit", "false");
        let consumer = Self::new(&config)?;
        // SAFETY: the client is alive. It has not joined, so the call waits for no broker.
        unsafe { bindings::rd_kafka_consumer_close(consumer.0.native_ptr()) };
        Ok(consumer)
    }

    pub(crate) const fn client(&self) -> &Client<Monitor> {
        &self.0
    }

    /// The queue of fetched records. The client must have a `group.id`.
    pub(crate) fn queue(&self) -> Queue {
        Queue::consumer(&self.0)
    }

    /// Why the last connection attempt failed.
    pub(crate) fn last_failure(&self) -> Option<String> {
        lock(&self.0.context().failures).last.clone()
    }

    /// Why the TLS handshake or SASL authentication fails, if it does.
    pub(crate) fn auth_failure(&self) -> Option<String> {
        let (at, reason) = lock(&self.0.context().failures).auth.clone()?;
        (at.elapsed() < AUTH_FAILURE_AGE_MAX).then_some(reason)
    }

    /// Runs a blocking request that is safe to repeat. librdkafka retries failed authentication until the request
    /// times out; this returns [`Code::Authentication`] instead, and early.
    pub(crate) fn request<T>(
        &self,
        within: Duration,
        mut send: impl FnMut(Duration) -> Result<T, Code>,
    ) -> Result<T, Code> {
        let mut attempt = |timeout| match send(timeout) {
            Err(code) if is_no_response(code) && self.auth_failure().is_some() => {
                Err(Code::Authentication)
            }
            answer => answer.inspect(|_| *lock(&self.0.context().failures) = Failures::default()),
        };
        if within <= AUTH_CHECK_AFTER || !self.0.context().authenticates {
            return attempt(within);
        }
        let started = Instant::now();
        match attempt(AUTH_CHECK_AFTER) {
            Err(code) if is_no_response(code) => attempt(within.saturating_sub(started.elapsed())),
            answer => answer,
        }
    }

    pub(crate) fn fetch_metadata(
        &self,
        topic: Option<&str>,
        within: Duration,
    ) -> KafkaResult<Metadata> {
        self.request(within, |timeout| metadata(&self.0, topic, timeout))
            .map_err(KafkaError::MetadataFetch)
    }

    /// Reads these partitions and no others.
    pub(crate) fn assign(&self, list: &TopicPartitionList) -> KafkaResult<()> {
        // SAFETY: both are alive, and the list is copied.
        result(unsafe { bindings::rd_kafka_assign(self.native(), list.ptr()) })
            .map_err(KafkaError::Rebalance)
    }

    /// Adds to the assignment.
    pub(crate) fn incremental_assign(&self, list: &TopicPartitionList) -> KafkaResult<()> {
        // SAFETY: both are alive, and the list is copied; the error is ours.
        unsafe { outcome(bindings::rd_kafka_incremental_assign(self.native(), list.ptr())) }
            .map_err(KafkaError::Rebalance)
    }

    /// Removes from the assignment.
    pub(crate) fn incremental_unassign(&self, list: &TopicPartitionList) -> KafkaResult<()> {
        // SAFETY: both are alive, and the list is copied; the error is ours.
        unsafe { outcome(bindings::rd_kafka_incremental_unassign(self.native(), list.ptr())) }
            .map_err(KafkaError::Rebalance)
    }

    pub(crate) fn unassign(&self) -> KafkaResult<()> {
        // SAFETY: the client is alive; null stands for an empty list.
        result(unsafe { bindings::rd_kafka_assign(self.native(), ptr::null()) })
            .map_err(KafkaError::Rebalance)
    }

    /// Looks up the offset for each timestamp in `times`. Fails if any partition does.
    pub(crate) fn offsets_for_times(
        &self,
        times: TopicPartitionList,
        within: Duration,
    ) -> KafkaResult<TopicPartitionList> {
        let send = |timeout| {
            // A partial response overwrites some of the timestamps.
            let list = times.clone();
            // SAFETY: client and list are alive.
            unsafe {
                result(code::rd_kafka_offsets_for_times(
                    self.native(),
                    list.ptr(),
                    millis(timeout),
                ))?;
                locations(list.ptr()).into_iter().try_for_each(|(_, status)| status)?;
            }
            Ok(list)
        };
        self.request(within, send).map_err(KafkaError::MetadataFetch)
    }

    /// Fills in the committed offsets. Read them with [`committed`](super::committed).
    pub(crate) fn committed_offsets(
        &self,
        list: TopicPartitionList,
        within: Duration,
    ) -> KafkaResult<TopicPartitionList> {
        self.request(within, |timeout| {
            // SAFETY: client and list are alive.
            let code =
                unsafe { code::rd_kafka_committed(self.native(), list.ptr(), millis(timeout)) };
            allow_new_group(result(code))
        })
        .map_err(KafkaError::OffsetFetch)?;
        Ok(list)
    }

    /// Commits and waits for the response.
    pub(crate) fn commit(&self, list: &TopicPartitionList) -> KafkaResult<()> {
        // SAFETY: client and list are alive.
        result(unsafe { code::rd_kafka_commit(self.native(), list.ptr(), 0) })
            .map_err(KafkaError::ConsumerCommit)
    }

    /// The consumer groups that this user may describe.
    pub(crate) fn group_names(&self, within: Duration) -> KafkaResult<Vec<String>> {
        let send = |timeout| {
            let mut list = ptr::null();
            // SAFETY: the client is alive. A list, which may come with an error, is ours and is freed once.
            unsafe {
                let code = code::rd_kafka_list_groups(
                    self.native(),
                    ptr::null(),
                    &mut list,
                    millis(timeout),
                );
                let mut names = Vec::new();
                if !list.is_null() {
                    let groups = array((*list).groups, (*list).group_cnt);
                    names.extend(groups.iter().map(|group| text(group.group)));
                    bindings::rd_kafka_group_list_destroy(list);
                }
                result(code).map(|()| names)
            }
        };
        self.request(within, send).map_err(KafkaError::GroupListFetch)
    }

    fn native(&self) -> *mut rd_kafka_t {
        self.0.native_ptr()
    }
}

impl ClientContext for Monitor {}

impl Context for Monitor {
    fn tokens(&self) -> Option<&Tokens> {
        self.tokens.as_deref()
    }
}

unsafe extern "C" fn failed(
    _client: *mut rd_kafka_t,
    code: c_int,
    reason: *const c_char,
    monitor: *mut c_void,
) {
    // SAFETY: librdkafka passes a NUL-terminated string and the client's context.
    let (reason, monitor) = unsafe { (with_advice(text(reason)), &*monitor.cast::<Monitor>()) };
    let code = Code::from(RawCode(code));
    // This one only follows from the failures of single brokers.
    if code == Code::AllBrokersDown {
        return;
    }
    log_transient(Some(code), &reason);
    if is_auth_failure(code, &reason) {
        monitor.tokens().inspect(|tokens| tokens.invalidate());
        lock(&monitor.failures).auth = Some((Instant::now(), reason.clone()));
    }
    lock(&monitor.failures).last = Some(reason);
}
