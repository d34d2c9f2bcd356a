//! A librdkafka producer, and its delivery reports.

use std::collections::HashSet;
use std::ffi::{c_char, c_int, c_void};
use std::marker::PhantomData;
use std::ptr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use procession_core::{ErrorKind, Headers, Offset, Partition, Record};
use rdkafka::TopicPartitionList;
use rdkafka::bindings::rd_kafka_msg_status_t::RD_KAFKA_MSG_STATUS_NOT_PERSISTED as NOT_PERSISTED;
use rdkafka::bindings::{self, rd_kafka_resp_err_t, rd_kafka_t, rd_kafka_vtype_t as arg};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::types::{RDKafkaApiKey, RDKafkaType};

use super::client::{Context, Topic, fatal_error, metadata, start};
use super::code::{self, RawCode};
use super::event::{Event, EventKind};
use super::ffi::text;
use super::queue::Queue;
use super::rebootstrap::Rebootstrap;
use super::responses::{Responses, watch};
use super::retries::Retries;
use crate::config::{Config, Tokens};
use crate::support::errors::{is_auth_failure, is_throttling, kind_of};
use crate::support::logging::log_transient;
use crate::support::{lock, wording};

/// A record that a [`Producer`] holds until its delivery report.
///
/// # Safety
/// librdkafka reads the payload without copying it. The payload that [`with_record`](Self::with_record) passes must
/// stay allocated and unchanged until the record is reported, if `send` has succeeded.
pub(crate) unsafe trait Outgoing: Send + Sync {
    /// The index of its topic among those of the producer.
    fn topic(&self) -> usize {
        0
    }

    /// Where the producer notes how many Produce requests it had sent when it took the record.
    fn requests_before(&self) -> &AtomicU64;

    /// Calls `send` with the partition, the record and its time in milliseconds (0 for "now").
    fn with_record(
        &self,
        send: impl FnOnce(i32, &Record, i64) -> Result<(), Code>,
    ) -> Result<(), Code>;

    /// Receives the report if the producer is dropped first.
    fn purged(&self, report: DeliveryReport);
}

/// A client that sends records to a fixed set of topics.
pub(crate) struct Producer<T: Outgoing> {
    // Fields drop in order, and those that refer to the client must go first.
    topics: Vec<Topic>,
    queue: Queue,
    client: Client<Shared>,
    rebootstrap: Rebootstrap,
    /// Treated as fatal: librdkafka would retry for ever.
    auth_failure: OnceLock<(Code, String)>,
    /// librdkafka holds one reference for each unreported record.
    records: PhantomData<Arc<T>>,
}

/// The state that librdkafka's threads use.
struct Shared {
    /// Produce requests written to a socket.
    requests: AtomicU64,
    responses: Responses,
    retries: Retries,
    /// The addresses of the valid records of refused batches, until they are reported. If a batch has just one bad
    /// record, librdkafka gives its code to all.
    bystanders: Mutex<HashSet<usize>>,
    tokens: Option<Arc<Tokens>>,
}

/// Partitions whose records are not sent until this is dropped. They then go in one request, if they fit.
pub(crate) struct Paused<'a> {
    client: &'a Client<Shared>,
    list: TopicPartitionList,
    /// Those that the client knows, ascending.
    partitions: Vec<i32>,
}

/// How long a dropped producer waits for the reports of purged records.
const PURGE_WITHIN: Duration = Duration::from_secs(5);

/// The outcome of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryReport {
    /// The in-sync replicas have it, at this offset.
    Stored(Offset),
    /// It was certainly not written.
    Refused(Code),
    /// It may have been written.
    Unknown(Code),
}

impl<T: Outgoing> Producer<T> {
    pub(crate) fn new(config: &Config, topic: &str) -> KafkaResult<Self> {
        Self::with_topics(config, &[topic])
    }

    pub(crate) fn with_topics(config: &Config, topics: &[&str]) -> KafkaResult<Self> {
        let (config, rebootstrap) = Rebootstrap::enable(config);
        let native = config.create_native_config()?;
        let events = bindings::RD_KAFKA_EVENT_DR
            | bindings::RD_KAFKA_EVENT_STATS
            | bindings::RD_KAFKA_EVENT_ERROR;
        // SAFETY: the configuration is ours until the client takes it; the name is copied. The client's
        // context is a `Shared`.
        unsafe {
            watch::<Shared>(&native);
            bindings::rd_kafka_conf_set_events(native.ptr(), events);
            bindings::rd_kafka_conf_interceptor_add_on_new(
                native.ptr(),
                c"procession".as_ptr(),
                Some(created),
                ptr::null_mut(),
            );
        }
        let (requests, responses, bystanders) = Default::default();
        let retries = Retries::new(&config);
        let shared = Shared { requests, responses, retries, bystanders, tokens: config.tokens() };
        let client = start(&config, native, RDKafkaType::RD_KAFKA_PRODUCER, shared)?;
        let topics = topics.iter().map(|topic| Topic::new(&client, topic));
        let topics = topics.collect::<Result<_, _>>().map_err(KafkaError::Global)?;
        let queue = Queue::main(&client);
        Ok(Self {
            topics,
            queue,
            client,
            rebootstrap,
            auth_failure: OnceLock::new(),
            records: PhantomData,
        })
    }

    /// Enqueues a record after all earlier ones. [`poll`](Self::poll) reports it exactly once.
    pub(crate) fn send(&self, outgoing: &Arc<T>) -> Result<(), Code> {
        outgoing.requests_before().store(self.requests(), Ordering::Relaxed);
        outgoing.with_record(|partition, record, millis| {
            let headers = HeaderList::new(record.headers())?;
            // A zero-length slice has an address too, so an empty value is not an absent one.
            let (value, value_len) = parts(record.payload().map(|payload| &payload[..]));
            let (key, key_len) = parts(record.key().map(|key| &key.as_bytes()[..]));
            let opaque = Arc::into_raw(Arc::clone(outgoing)).cast_mut().cast::<c_void>();
            // SAFETY: client and topic are alive. Key and headers are copied or taken over. The
            // payload is not copied: `Outgoing` keeps it in place until the report, and `opaque`
            // holds a reference. The arguments have the types that their tags name.
            let code = unsafe {
                code::rd_kafka_producev(
                    self.client.native_ptr(),
                    arg::RD_KAFKA_VTYPE_RKT,
                    self.topics[outgoing.topic()].as_ptr(),
                    arg::RD_KAFKA_VTYPE_PARTITION,
                    partition,
                    arg::RD_KAFKA_VTYPE_VALUE,
                    value,
                    value_len,
                    arg::RD_KAFKA_VTYPE_KEY,
                    key,
                    key_len,
                    arg::RD_KAFKA_VTYPE_TIMESTAMP,
                    millis,
                    arg::RD_KAFKA_VTYPE_HEADERS,
                    headers.0,
                    arg::RD_KAFKA_VTYPE_OPAQUE,
                    opaque,
                    arg::RD_KAFKA_VTYPE_END,
                )
            };
            match Code::from(code) {
                Code::NoError => {
                    headers.taken();
                    Ok(())
                }
                code => {
                    // SAFETY: the record was not enqueued, so librdkafka does not hold this
                    // reference.
                    drop(unsafe { Arc::from_raw(opaque.cast_const().cast::<T>()) });
                    Err(code)
                }
            }
        })
    }

    /// Waits up to `timeout`, or until [`wake`](Self::wake), and passes delivery reports to `each`.
    pub(crate) fn poll(&self, timeout: Duration, mut each: impl FnMut(Arc<T>, DeliveryReport)) {
        let Some(event) = self.queue.poll(timeout) else { return };
        self.rebootstrap.on_event(&self.client, &event);
        event.log();
        if let EventKind::Failed { code, reason, .. } = event.kind() {
            log_transient(Some(code), &reason);
            if is_auth_failure(code, &reason) {
                self.client.context().tokens().inspect(|tokens| tokens.invalidate());
                self.auth_failure.get_or_init(|| (code, reason));
            }
        }
        // An event covers one batch. librdkafka counts up from the first record's offset even if
        // that is -1, so the later offsets are then invalid too.
        let mut has_offset = None;
        event.reports(|message| {
            // SAFETY: every record of this client was given a reference in `send`, which is taken
            // back here, once: a record is reported once.
            let outgoing = unsafe { Arc::from_raw(message._private.cast_const().cast::<T>()) };
            let has_offset = *has_offset.get_or_insert(message.offset >= 0);
            let report = self.report(message, &outgoing, has_offset);
            each(outgoing, report);
        });
    }

    /// Interrupts the current or next wait in [`poll`](Self::poll).
    pub(crate) fn wake(&self) {
        self.queue.wake();
    }

    /// Whether nothing is left to report.
    fn is_idle(&self) -> bool {
        // SAFETY: the client is alive.
        unsafe { bindings::rd_kafka_outq_len(self.client.native_ptr()) == 0 }
    }

    /// Pauses those of the `partitions` that the client knows. Waits for librdkafka's main thread, not for a broker.
    pub(crate) fn pause(
        &self,
        topic: &str,
        partitions: impl Iterator<Item = Partition>,
    ) -> Paused<'_> {
        let mut list = TopicPartitionList::new();
        for partition in partitions {
            list.add_partition(topic, partition.get().cast_signed());
        }
        if list.count() > 0 {
            // SAFETY: both are alive. Each element gets its own result, which is one of librdkafka's own codes.
            unsafe { bindings::rd_kafka_pause_partitions(self.native(), list.ptr()) };
        }
        let known = list.elements().into_iter().filter(|element| element.error().is_ok());
        let mut partitions: Vec<_> = known.map(|element| element.partition()).collect();
        partitions.sort_unstable();
        Paused { client: &self.client, list, partitions }
    }

    /// Whether any request may have been sent a second time since the client took this record.
    pub(crate) fn may_have_resent(&self, outgoing: &T) -> bool {
        let taken_at = outgoing.requests_before().load(Ordering::Relaxed);
        self.client.context().retries.is_any_sent_since(taken_at)
    }

    /// Fails all records now, also those in flight, and passes the remaining reports to `each`.
    pub(crate) fn purge_all(&self, mut each: impl FnMut(Arc<T>, DeliveryReport)) {
        let all = bindings::RD_KAFKA_PURGE_F_QUEUE | bindings::RD_KAFKA_PURGE_F_INFLIGHT;
        let deadline = Instant::now() + PURGE_WITHIN;
        let mut has_reports = false;
        while !self.is_idle() && Instant::now() < deadline {
            // A purge misses the records that are moving to another broker's thread.
            if !std::mem::take(&mut has_reports) {
                // SAFETY: the client is alive.
                unsafe { bindings::rd_kafka_purge(self.client.native_ptr(), all) };
            }
            self.poll(Duration::from_millis(100), |outgoing, report| {
                has_reports = true;
                each(outgoing, report);
            });
        }
    }

    /// Fails the queued records now. A record that was enqueued during a fatal error would
    /// otherwise stay queued.
    pub(crate) fn purge_queued(&self) {
        let what = bindings::RD_KAFKA_PURGE_F_QUEUE | bindings::RD_KAFKA_PURGE_F_NON_BLOCKING;
        // SAFETY: the client is alive. What is purged is reported like anything else.
        let _ = unsafe { bindings::rd_kafka_purge(self.client.native_ptr(), what) };
    }

    /// Refreshes the topic's metadata, to learn of added partitions.
    pub(crate) fn refresh_metadata(&self, topic: &str, timeout: Duration) -> KafkaResult<()> {
        metadata(&self.client, Some(topic), timeout).map(drop).map_err(KafkaError::MetadataFetch)
    }

    /// Fails if the topic does not exist, or may not be described.
    pub(crate) fn check_topic(&self, topic: &str, timeout: Duration) -> Result<(), Code> {
        let found = metadata(&self.client, Some(topic), timeout)?;
        found.topics.into_iter().try_for_each(|(_, partitions)| partitions.map(drop))
    }

    pub(crate) fn responses(&self) -> &Responses {
        &self.client.context().responses
    }

    pub(super) fn native(&self) -> *mut rd_kafka_t {
        self.client.native_ptr()
    }

    /// The error that has made this client unusable, if any.
    pub(crate) fn fatal(&self) -> Option<(Code, String)> {
        fatal_error(&self.client).or_else(|| self.auth_failure.get().cloned())
    }

    /// Whether a broker has refused the credentials or the certificate.
    pub(crate) fn is_login_refused(&self) -> bool {
        self.auth_failure.get().is_some()
    }

    /// Interprets a delivery report. Its offset is valid only if it is `has_offset`.
    fn report(
        &self,
        message: &bindings::rd_kafka_message_t,
        outgoing: &T,
        has_offset: bool,
    ) -> DeliveryReport {
        // SAFETY: the message is alive, and it is a report.
        let (code, status) = unsafe {
            (RawCode::read(&raw const message.err), bindings::rd_kafka_message_status(message))
        };
        let is_bystander =
            || lock(&self.client.context().bystanders).remove(&message._private.addr());
        let code = match Code::from(code) {
            code if code != Code::NoError && is_bystander() => Code::InvalidDifferentRecord,
            code => code,
        };
        match code {
            Code::NoError => match u64::try_from(message.offset) {
                Ok(offset) if has_offset => DeliveryReport::Stored(Offset::new(offset)),
                // librdkafka also reports this for a failed batch once a later one is stored. That proves nothing if
                // the partition had no record of this producer, because it then accepts any sequence number.
                _ => DeliveryReport::Unknown(Code::OutOfOrderSequenceNumber),
            },
            code if status == NOT_PERSISTED && !self.may_be_stored(outgoing, code) => {
                DeliveryReport::Refused(code)
            }
            code => DeliveryReport::Unknown(code),
        }
    }

    /// librdkafka reports "not persisted" after `NOT_LEADER_OR_FOLLOWER` and unexpected errors, although a broker can
    /// send those after appending. Only a rejection, or that nothing was sent, proves that a record is not stored.
    fn may_be_stored(&self, outgoing: &T, code: Code) -> bool {
        let taken_at = outgoing.requests_before().load(Ordering::Relaxed);
        match code {
            Code::InvalidDifferentRecord => false,
            _ if is_throttling(code) => false,
            Code::PurgeQueue => self.client.context().retries.is_any_queued_since(taken_at),
            _ => {
                matches!(kind_of(code), ErrorKind::Timeout | ErrorKind::Unavailable)
                    && self.requests() > taken_at
            }
        }
    }

    fn requests(&self) -> u64 {
        self.client.context().requests.load(Ordering::SeqCst)
    }
}

impl<T: Outgoing> Drop for Producer<T> {
    /// Gives every remaining record its outcome.
    fn drop(&mut self) {
        self.purge_all(|outgoing, report| outgoing.purged(report));
    }
}

impl Paused<'_> {
    pub(crate) fn contains(&self, partition: Partition) -> bool {
        self.partitions.binary_search(&partition.get().cast_signed()).is_ok()
    }
}

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        if self.list.count() == 0 {
            return;
        }
        let client = self.client.native_ptr();
        // SAFETY: both are alive. The purge names no queue, so it removes nothing.
        unsafe {
            bindings::rd_kafka_resume_partitions(client, self.list.ptr());
            // Resuming wakes no broker's thread, and a flush wakes only those that are connected.
            bindings::rd_kafka_purge(client, bindings::RD_KAFKA_PURGE_F_NON_BLOCKING);
        }
    }
}

impl ClientContext for Shared {}

impl AsRef<Responses> for Shared {
    fn as_ref(&self) -> &Responses {
        &self.responses
    }
}

impl Context for Shared {
    fn tokens(&self) -> Option<&Tokens> {
        self.tokens.as_deref()
    }
}

/// Interceptors can only be added from this callback.
unsafe extern "C" fn created(
    client: *mut rd_kafka_t,
    _config: *const bindings::rd_kafka_conf_t,
    opaque: *mut c_void,
    _reason: *mut c_char,
    _reason_size: usize,
) -> rd_kafka_resp_err_t {
    let name = c"procession".as_ptr();
    // SAFETY: librdkafka passes a live client; the name is copied.
    unsafe {
        bindings::rd_kafka_interceptor_add_on_response_received(client, name, Some(ended), opaque);
        bindings::rd_kafka_interceptor_add_on_acknowledgement(client, name, Some(reported), opaque);
        bindings::rd_kafka_interceptor_add_on_request_sent(client, name, Some(sent), opaque)
    }
}

unsafe extern "C" fn sent(
    client: *mut rd_kafka_t,
    _socket: c_int,
    _broker_name: *const c_char,
    _broker_id: i32,
    api_key: i16,
    _api_version: i16,
    _correlation_id: i32,
    _size: usize,
    _opaque: *mut c_void,
) -> rd_kafka_resp_err_t {
    if api_key == RDKafkaApiKey::Produce as i16 {
        // SAFETY: librdkafka passes a live client, whose context is a `Shared`.
        let shared = unsafe { &*bindings::rd_kafka_opaque(client).cast::<Shared>() };
        shared.requests.fetch_add(1, Ordering::SeqCst);
    }
    rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR
}

/// Also runs after a timeout, a broken connection or a purge. `error` is never the code in a response.
unsafe extern "C" fn ended(
    client: *mut rd_kafka_t,
    _socket: c_int,
    _broker_name: *const c_char,
    broker_id: i32,
    api_key: i16,
    _api_version: i16,
    _correlation_id: i32,
    _size: usize,
    _round_trip_micros: i64,
    error: rd_kafka_resp_err_t,
    _opaque: *mut c_void,
) -> rd_kafka_resp_err_t {
    if api_key == RDKafkaApiKey::Produce as i16 {
        // SAFETY: librdkafka passes a live client, whose context is a `Shared`.
        let shared = unsafe { &*bindings::rd_kafka_opaque(client).cast::<Shared>() };
        let was_sent = !matches!(Code::from(error), Code::Retry | Code::PurgeQueue);
        shared.retries.ended(broker_id, shared.requests.load(Ordering::SeqCst), was_sent);
    }
    rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR
}

/// Runs for each record, before its report is queued.
unsafe extern "C" fn reported(
    client: *mut rd_kafka_t,
    message: *mut bindings::rd_kafka_message_t,
    _opaque: *mut c_void,
) -> rd_kafka_resp_err_t {
    // SAFETY: librdkafka passes a live message and a live client, whose context is a `Shared`. The reason is null, or
    // NUL-terminated and valid during this call. It is freed before the report is polled.
    unsafe {
        let shared = &*bindings::rd_kafka_opaque(client).cast::<Shared>();
        if text(bindings::rd_kafka_message_produce_errstr(message))
            .contains(wording::PART_OF_A_BATCH)
        {
            lock(&shared.bystanders).insert((*message)._private.addr());
        }
        shared.retries.reported(bindings::rd_kafka_message_broker_id(message));
    }
    rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR
}

/// An owned librdkafka header list; null if empty.
struct HeaderList(*mut bindings::rd_kafka_headers_t);

impl HeaderList {
    fn new(headers: &Headers) -> Result<Self, Code> {
        if headers.is_empty() {
            return Ok(Self(ptr::null_mut()));
        }
        // SAFETY: a fresh list, freed by `drop` unless it is taken over.
        let list = Self(unsafe { bindings::rd_kafka_headers_new(headers.iter().count()) });
        for (name, value) in headers {
            let (value, length) = parts(value);
            // SAFETY: name and value are valid for as long as given, and are copied.
            let code = unsafe {
                bindings::rd_kafka_header_add(
                    list.0,
                    name.as_ptr().cast::<c_char>(),
                    name.len() as isize,
                    value,
                    length as isize,
                )
            };
            match Code::from(code) {
                Code::NoError => {}
                code => return Err(code),
            }
        }
        Ok(list)
    }

    /// librdkafka has taken ownership.
    const fn taken(self) {
        std::mem::forget(self);
    }
}

impl Drop for HeaderList {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: the list is still owned here.
            unsafe { bindings::rd_kafka_headers_destroy(self.0) }
        }
    }
}

fn parts(bytes: Option<&[u8]>) -> (*const c_void, usize) {
    bytes.map_or((ptr::null(), 0), |bytes| (bytes.as_ptr().cast(), bytes.len()))
}

impl Event {
    /// Calls `each` for the records that this event reports on.
    fn reports(&self, mut each: impl FnMut(&bindings::rd_kafka_message_t)) {
        // SAFETY: the event is alive, and so are its messages as long as it is.
        unsafe {
            if bindings::rd_kafka_event_type(self.0.as_ptr()) == bindings::RD_KAFKA_EVENT_DR {
                while let Some(message) =
                    bindings::rd_kafka_event_message_next(self.0.as_ptr()).as_ref()
                {
                    each(message);
                }
            }
        }
    }
}
