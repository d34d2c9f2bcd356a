//! A client that is a member of a consumer group.
//!
//! It uses callbacks instead of events, because only then does librdkafka return records in
//! batches, which saves a fifth of its per-record cost. Callbacks run on the polling thread and
//! enqueue their event, which the [`Feed`] returns after the records that preceded it. The commit
//! callback runs on librdkafka's background thread, so responses also arrive while polling has stopped.

use std::collections::{BTreeSet, HashMap};
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::{Duration, Instant};

use rdkafka::TopicPartitionList;
use rdkafka::bindings::{self, rd_kafka_resp_err_t, rd_kafka_topic_partition_list_t};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::producer::PARTITION_UA;
use rdkafka::types::RDKafkaType;

use super::client::{Context, fatal_error, metadata, start};
use super::code::{self, RawCode, outcome};
use super::event::{EventKind, allow_new_group, locations};
use super::feed::{Callbacks, Feed};
use super::ffi::{array, logged, millis, result, text};
use super::heartbeats::Contact;
use super::queue::Queue;
use super::rebootstrap::Rebootstrap;
use super::responses::{Responses, watch};
use super::throttle::Throttle;
use super::topics::{TopicId, topic_ids};
use super::transactions::GroupMetadata;
use crate::config::{Config, Tokens};
use crate::support::errors::with_advice;
use crate::support::lock;
use crate::support::wording::{CHANGED_ID, HEARTBEAT_FAILED, NO_CONSUMER_PROTOCOL, REQUEST_FAILED};

/// How often leaving checks the member id. No event says that it was cleared.
const CHECK_LEFT_EVERY: Duration = Duration::from_millis(10);

/// Dropping it leaves the group, which blocks on the coordinator.
pub(crate) struct GroupClient {
    client: Client<MemberContext>,
    /// It has a `group.instance.id`.
    is_static: bool,
}

/// A snapshot of the client's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberInfo {
    /// The member id. It is cleared on eviction, and a rejoin assigns a new one.
    pub(crate) member_id: Option<String>,
    /// The group generation.
    pub(crate) generation: Option<i32>,
    /// The partitions were reassigned without a revocation.
    pub(crate) is_lost: bool,
}

/// The context of a member's callbacks.
#[derive(Default)]
struct MemberContext {
    events: Callbacks,
    /// Woken by each commit response.
    committer: OnceLock<Waker>,
    /// The client is closing, so the callback answers rebalances itself.
    is_closing: AtomicBool,
    /// The user has set `debug`.
    is_debugging: bool,
    /// The first topic whose id has changed.
    recreated: OnceLock<String>,
    rebootstrap: Rebootstrap,
    responses: Arc<Responses>,
    throttle: Throttle,
    tokens: Option<Arc<Tokens>>,
}

impl ClientContext for MemberContext {}

impl AsRef<Responses> for MemberContext {
    fn as_ref(&self) -> &Responses {
        &self.responses
    }
}

impl Context for MemberContext {
    const LOG: unsafe extern "C" fn(
        *const bindings::rd_kafka_t,
        c_int,
        *const c_char,
        *const c_char,
    ) = on_log;

    fn tokens(&self) -> Option<&Tokens> {
        self.tokens.as_deref()
    }
}

impl GroupClient {
    /// Joins the group that `config` names and subscribes to `topics`.
    pub(crate) fn join(config: &Config, topics: &[String]) -> KafkaResult<(Self, Feed)> {
        let is_debugging = config.get("debug").is_some();
        let (mut config, rebootstrap) = Rebootstrap::enable(config);
        // `on_log` needs these lines. `topic` has its line too, but also a dozen for each partition that starts or
        // stops, and queuing each of them takes time in proportion to those before it.
        config.debug("metadata,consumer,broker");
        if config.get("group.protocol") == Some("consumer") {
            config.debug("cgrp");
        }
        let native = config.create_native_config()?;
        // SAFETY: the configuration is ours until the client takes it over. Each callback is given the
        // context of the client, an `MemberContext`, which lives as long as the client.
        unsafe {
            watch::<MemberContext>(&native);
            bindings::rd_kafka_conf_set_rebalance_cb(native.ptr(), Some(rebalance));
            bindings::rd_kafka_conf_set_error_cb(native.ptr(), Some(failed));
            bindings::rd_kafka_conf_set_stats_cb(native.ptr(), Some(on_statistics));
            bindings::rd_kafka_conf_set_throttle_cb(native.ptr(), Some(on_throttle));
        }
        let context = MemberContext {
            is_debugging,
            rebootstrap,
            tokens: config.tokens(),
            ..MemberContext::default()
        };
        let client = start(&config, native, RDKafkaType::RD_KAFKA_CONSUMER, context)?;
        // SAFETY: the client is alive. The call redirects the main queue to the consumer queue.
        unsafe { bindings::rd_kafka_poll_set_consumer(client.native_ptr()) };
        let is_static = config.get("group.instance.id").is_some_and(|id| !id.is_empty());
        let member = Self { client, is_static };
        member.subscribe(topics).map_err(|code| KafkaError::Subscription(code.to_string()))?;
        let feed = Feed::new(member.queue(), Arc::clone(&member.client.context().events));
        Ok((member, feed))
    }

    /// Replaces the subscription. Empty names are left out, and without any other the client does not join.
    pub(crate) fn subscribe(&self, topics: &[String]) -> Result<(), Code> {
        let mut list = TopicPartitionList::new();
        for topic in topics.iter().filter(|topic| !topic.is_empty()) {
            list.add_partition(topic, PARTITION_UA);
        }
        if list.count() == 0 {
            return Ok(());
        }
        // SAFETY: both are alive, and the list is copied.
        result(unsafe { bindings::rd_kafka_subscribe(self.native(), list.ptr()) })
    }

    /// Revokes all partitions, leaves the group and joins it again. Unlike a restart, this makes
    /// the group rebalance even for a static member.
    pub(crate) fn resubscribe(&self, topics: &[String]) -> Result<(), Code> {
        // SAFETY: the client is alive.
        result(unsafe { bindings::rd_kafka_unsubscribe(self.native()) })?;
        self.subscribe(topics)
    }

    /// Answers rebalances until librdkafka has sent `LeaveGroup`, which clears the member id, or until the deadline.
    /// For a member of a classic protocol that is not static. Dropping the client waits for the response.
    ///
    /// Closing alone is not enough during a rebalance. librdkafka 2.16 then sends no `LeaveGroup` for a member without
    /// partitions, and that of any other member can time out behind its `JoinGroup`.
    ///
    /// A join that still waits at `abandon_join_at` is abandoned, because it can wait for minutes. If the process
    /// exited meanwhile, the coordinator would assign it partitions, and the others would wait for another session.
    pub(crate) fn leave(&self, feed: &mut Feed, abandon_join_at: Instant, deadline: Instant) {
        let nothing = TopicPartitionList::new();
        let mut has_abandoned = false;
        while self.member_info().member_id.is_some() && Instant::now() < deadline {
            // It is postponed during a rebalance, and repeated in case that fails with its coordinator. While the
            // client reconnects, another call would clear the member id without a request.
            if !has_abandoned {
                // SAFETY: the client is alive.
                unsafe { bindings::rd_kafka_unsubscribe(self.native()) };
            }
            // librdkafka sends a `SyncGroup` up to three times.
            if Instant::now() >= abandon_join_at {
                has_abandoned |= self.client.context().responses.heartbeats.abandon_join();
            }
            // After an error, the deadline ends the wait.
            match feed.next(CHECK_LEFT_EVERY, 1) {
                Some(EventKind::Assign(_)) if self.is_incremental() => {
                    let _ = self.incremental_assign(&nothing);
                }
                Some(EventKind::Assign(_)) => _ = self.assign(&nothing),
                // SAFETY: the client is alive.
                Some(EventKind::Revoke(_)) => unsafe { unassign_all(self.native()) },
                Some(_) | None => {}
            }
        }
    }

    pub(crate) fn contact(&self) -> Contact {
        self.client.context().responses.heartbeats.contact()
    }

    /// They can still be read after the client has closed.
    pub(crate) fn responses(&self) -> Arc<Responses> {
        Arc::clone(&self.client.context().responses)
    }

    /// A topic that was recreated while this client read it. Brokers from Kafka 3.1 on are asked for records by
    /// topic id, so this is set before the first record of the new topic arrives.
    pub(crate) fn recreated_topic(&self) -> Option<&str> {
        self.client.context().recreated.get().map(String::as_str)
    }

    /// Whether a broker has recently delayed it because of a quota.
    pub(crate) fn is_throttled(&self) -> bool {
        self.client.context().throttle.is_recent(Instant::now())
    }

    /// Whether it has a `group.instance.id`.
    pub(crate) const fn is_static(&self) -> bool {
        self.is_static
    }

    /// A handle that can wake the [`Feed`]. Must be dropped before the client.
    pub(crate) fn queue(&self) -> Queue {
        Queue::consumer(&self.client)
    }

    /// Whether rebalancing is incremental, as opposed to eager.
    pub(crate) fn is_incremental(&self) -> bool {
        // SAFETY: the client is alive; the result is null or a static string.
        unsafe { is_incremental(self.native()) }
    }

    /// Whether the partitions were reassigned without a revocation.
    pub(crate) fn assignment_lost(&self) -> bool {
        // SAFETY: the client is alive.
        unsafe { bindings::rd_kafka_assignment_lost(self.native()) != 0 }
    }

    /// Replaces the assignment.
    pub(crate) fn assign(&self, partitions: &TopicPartitionList) -> Result<(), Code> {
        // SAFETY: both are alive, and the list is copied.
        result(unsafe { bindings::rd_kafka_assign(self.native(), partitions.ptr()) })
    }

    /// Clears the assignment.
    pub(crate) fn unassign(&self) -> Result<(), Code> {
        // SAFETY: the client is alive; no list stands for an empty one.
        result(unsafe { bindings::rd_kafka_assign(self.native(), ptr::null()) })
    }

    /// Adds to the assignment.
    pub(crate) fn incremental_assign(&self, partitions: &TopicPartitionList) -> Result<(), Code> {
        // SAFETY: both are alive, and the list is copied; the error is ours.
        unsafe { outcome(bindings::rd_kafka_incremental_assign(self.native(), partitions.ptr())) }
    }

    /// Removes from the assignment.
    pub(crate) fn incremental_unassign(&self, partitions: &TopicPartitionList) -> Result<(), Code> {
        // SAFETY: both are alive, and the list is copied; the error is ours.
        unsafe { outcome(bindings::rd_kafka_incremental_unassign(self.native(), partitions.ptr())) }
    }

    /// Moves the fetchers of assigned partitions, without waiting for that.
    pub(crate) fn seek(&self, partitions: &TopicPartitionList) -> Result<(), Code> {
        // SAFETY: both are alive; the error is ours.
        unsafe { outcome(bindings::rd_kafka_seek_partitions(self.native(), partitions.ptr(), 0)) }
    }

    pub(crate) fn pause(&self, partitions: &TopicPartitionList) -> Result<(), Code> {
        // SAFETY: both are alive.
        result(unsafe { bindings::rd_kafka_pause_partitions(self.native(), partitions.ptr()) })
    }

    pub(crate) fn resume(&self, partitions: &TopicPartitionList) -> Result<(), Code> {
        // SAFETY: both are alive.
        result(unsafe { bindings::rd_kafka_resume_partitions(self.native(), partitions.ptr()) })
    }

    /// Commits asynchronously. The feed returns the response as [`EventKind::Committed`] with the same
    /// `id`, and `waker` is woken for it. All calls must pass the same waker.
    pub(crate) fn commit(
        &self,
        offsets: &TopicPartitionList,
        id: usize,
        waker: &Waker,
    ) -> Result<(), Code> {
        self.client.context().committer.get_or_init(|| waker.clone());
        // Without a background thread, the response arrives with the next poll.
        let queue = Queue::background(&self.client).unwrap_or_else(|| self.queue());
        // SAFETY: all are alive during the call, which copies the list and keeps the queue. The opaque
        // pointer is never dereferenced: it only carries the id.
        result(unsafe {
            code::rd_kafka_commit_queue(
                self.native(),
                offsets.ptr(),
                queue.0.as_ptr(),
                Some(committed),
                ptr::without_provenance_mut(id),
            )
        })
    }

    /// Fills the list with the committed offsets. Blocks.
    pub(crate) fn committed(
        &self,
        partitions: &TopicPartitionList,
        within: Duration,
    ) -> Result<(), Code> {
        // SAFETY: both are alive.
        let code =
            unsafe { code::rd_kafka_committed(self.native(), partitions.ptr(), millis(within)) };
        allow_new_group(result(code))
    }

    /// The committed leader epoch of each partition of the list, in order; negative where there is none.
    pub(crate) fn committed_leader_epochs(list: &TopicPartitionList) -> Vec<i32> {
        // SAFETY: the list is alive, and has `cnt` elements.
        unsafe {
            let elements = array((*list.ptr()).elems, (*list.ptr()).cnt).iter();
            elements
                .map(|element| bindings::rd_kafka_topic_partition_get_leader_epoch(element))
                .collect()
        }
    }

    /// Sets the leader epoch that is committed with the last partition of the list.
    pub(crate) fn set_last_leader_epoch(list: &TopicPartitionList, epoch: i32) {
        let Some(last) = list.count().checked_sub(1) else { return };
        // SAFETY: the list is alive, nothing borrows its elements, and `last` is within it.
        unsafe {
            bindings::rd_kafka_topic_partition_set_leader_epoch(
                (*list.ptr()).elems.add(last),
                epoch,
            );
        }
    }

    /// The ids of these topics.
    pub(crate) fn topic_ids(
        &self,
        names: &[&str],
        within: Duration,
    ) -> Result<HashMap<String, Option<TopicId>>, Code> {
        topic_ids(&self.client, names, within)
    }

    /// A partition's low and high watermarks.
    pub(crate) fn watermarks(
        &self,
        topic: &str,
        partition: i32,
        within: Duration,
    ) -> KafkaResult<(i64, i64)> {
        let (topic, mut low, mut high) = (CString::new(topic)?, -1, -1);
        // SAFETY: client and name are alive.
        let code = unsafe {
            code::rd_kafka_query_watermark_offsets(
                self.native(),
                topic.as_ptr(),
                partition,
                &mut low,
                &mut high,
                millis(within),
            )
        };
        result(code).map(|()| (low, high)).map_err(KafkaError::MetadataFetch)
    }

    /// The next offsets of these partitions, with one request for each leader. Those without a response are left out.
    pub(crate) fn ends(
        &self,
        mut partitions: TopicPartitionList,
        within: Duration,
    ) -> HashMap<(String, i32), u64> {
        // `End` is always valid. It is negative, and stays in the list where there is no response.
        let _ = partitions.set_all_offsets(rdkafka::Offset::End);
        // SAFETY: both are alive.
        let found = unsafe {
            code::rd_kafka_offsets_for_times(self.native(), partitions.ptr(), millis(within));
            locations(partitions.ptr())
        };
        let answered =
            found.into_iter().filter(|(location, result)| result.is_ok() && location.offset >= 0);
        answered.map(|(at, _)| ((at.topic, at.partition), at.offset.unsigned_abs())).collect()
    }

    /// All topics that a broker knows. Only a request for all topics makes librdkafka re-evaluate
    /// its subscription.
    pub(crate) fn topics(&self, within: Duration) -> KafkaResult<BTreeSet<String>> {
        let all = metadata(&self.client, None, within).map_err(KafkaError::MetadataFetch)?.topics;
        Ok(all.into_iter().filter_map(|(name, found)| found.is_ok().then_some(name)).collect())
    }

    /// The error that has made the client unusable, if any.
    pub(crate) fn fatal_error(&self) -> Option<Code> {
        fatal_error(&self.client).map(|(code, _)| code)
    }

    /// The current membership. librdkafka's main thread answers without a broker request.
    pub(crate) fn member_info(&self) -> MemberInfo {
        self.membership().0
    }

    /// The same, with the metadata that a transaction needs.
    pub(crate) fn membership(&self) -> (MemberInfo, Option<GroupMetadata>) {
        let is_lost = self.assignment_lost();
        // SAFETY: the client is alive.
        let group = unsafe { GroupMetadata::of(self.native()) };
        let member_id = group.as_ref().map(GroupMetadata::member_id).filter(|id| !id.is_empty());
        let generation = group.as_ref().map(GroupMetadata::generation);
        (MemberInfo { member_id, generation, is_lost }, group)
    }

    fn native(&self) -> *mut bindings::rd_kafka_t {
        self.client.native_ptr()
    }
}

impl Drop for GroupClient {
    fn drop(&mut self) {
        let context = self.client.context();
        context.is_closing.store(true, Ordering::SeqCst);
        let unanswered = std::mem::take(&mut *lock(&context.events));
        // SAFETY: the client is alive until this returns. If closing fails, the session expires
        // instead.
        unsafe {
            for kind in &unanswered {
                match kind {
                    // Refusing an assignment triggers a rejoin, which would block LeaveGroup.
                    EventKind::Assign(_) if self.is_incremental() => {
                        let _ = self.incremental_assign(&TopicPartitionList::new());
                    }
                    EventKind::Assign(_) | EventKind::Revoke(_) => unassign_all(self.native()),
                    _ => {}
                }
            }
            // Without this, a member with no partitions sends no LeaveGroup and is assigned some
            // (librdkafka 2.16, classic protocol). A static member is expected back and must not
            // leave.
            if !self.is_static {
                bindings::rd_kafka_unsubscribe(self.native());
            }
            code::rd_kafka_consumer_close(self.native());
        }
    }
}

// ---- Callbacks -------------------------------------------------------------------------------

/// Enqueues an event and wakes the poll, which would otherwise wait for a record.
///
/// # Safety
/// `client` is a client whose context is an [`MemberContext`].
unsafe fn enqueue(client: *mut bindings::rd_kafka_t, kind: EventKind<'static>) {
    // SAFETY: guaranteed by the caller; the queue is released.
    unsafe {
        let context = &*bindings::rd_kafka_opaque(client).cast::<MemberContext>();
        lock(&context.events).push_back(kind);
        if let Some(queue) = NonNull::new(bindings::rd_kafka_queue_get_consumer(client)) {
            Queue(queue).wake();
        }
    }
}

/// The rebalance callback. The poll thread answers later.
unsafe extern "C" fn rebalance(
    client: *mut bindings::rd_kafka_t,
    code: rd_kafka_resp_err_t,
    partitions: *mut rd_kafka_topic_partition_list_t,
    context: *mut c_void,
) {
    // SAFETY: librdkafka calls this with a live client, a valid list, and the client's context.
    unsafe {
        if (*context.cast::<MemberContext>()).is_closing.load(Ordering::SeqCst) {
            return unassign_all(client);
        }
        let locations = locations(partitions).into_iter().map(|(location, _)| location).collect();
        match Code::from(code) {
            Code::AssignPartitions => enqueue(client, EventKind::Assign(locations)),
            _ => enqueue(client, EventKind::Revoke(locations)),
        }
    }
}

/// The commit callback.
unsafe extern "C" fn committed(
    client: *mut bindings::rd_kafka_t,
    code: RawCode,
    partitions: *mut rd_kafka_topic_partition_list_t,
    id: *mut c_void,
) {
    // SAFETY: librdkafka calls this with a valid list or none, and a client whose context is a
    // `MemberContext`. The context outlives the background thread, which the client joins.
    let (context, partitions) = unsafe {
        (&*bindings::rd_kafka_opaque(client).cast::<MemberContext>(), locations(partitions))
    };
    lock(&context.events).push_back(EventKind::Committed(id.addr(), partitions, result(code)));
    if let Some(committer) = context.committer.get() {
        committer.wake_by_ref();
    }
}

/// The error callback, for errors that concern no partition.
unsafe extern "C" fn failed(
    client: *mut bindings::rd_kafka_t,
    code: c_int,
    reason: *const c_char,
    _ear: *mut c_void,
) {
    // SAFETY: librdkafka calls this with a live client and a NUL-terminated string.
    unsafe {
        let code = Code::from(RawCode(code));
        let reason = with_advice(text(reason));
        enqueue(client, EventKind::Failed { code, reason, location: None });
    }
}

/// The log callback. Only debug lines say that librdkafka continues at the old position in a recreated topic, that a
/// heartbeat was refused, or that it will look forever for a coordinator that has KIP-848.
unsafe extern "C" fn on_log(
    client: *const bindings::rd_kafka_t,
    level: c_int,
    facility: *const c_char,
    line: *const c_char,
) {
    const DEBUG: c_int = 7;
    // SAFETY: librdkafka calls this with NUL-terminated strings, and no client or one whose context is a
    // `MemberContext`, which outlives its threads.
    unsafe {
        if level == DEBUG && !client.is_null() {
            let context = &*bindings::rd_kafka_opaque(client).cast::<MemberContext>();
            let line = CStr::from_ptr(line).to_str().unwrap_or_default();
            if let Some(topic) = recreated_in(line) {
                context.recreated.get_or_init(|| topic.to_owned());
            }
            if is_failed_heartbeat(line) {
                context.responses.heartbeats.failed();
            }
            if line.ends_with(NO_CONSUMER_PROTOCOL) {
                // librdkafka must not be called from here, so the poll is not woken. It times out soon.
                let (code, reason) = (Code::UnsupportedFeature, NO_CONSUMER_PROTOCOL.to_owned());
                lock(&context.events).push_back(EventKind::Failed { code, reason, location: None });
            }
            if !context.is_debugging {
                return;
            }
        }
        logged(client, level, facility, line);
    }
}

/// Between them, the two lines cover every refusal that does not end the membership, except the classic protocols'
/// `REBALANCE_IN_PROGRESS`, which renews the session.
fn is_failed_heartbeat(line: &str) -> bool {
    line.contains(HEARTBEAT_FAILED)
        || line.split_once(REQUEST_FAILED).is_some_and(|(api, _)| api.ends_with("Heartbeat"))
}

/// The topic in "Topic NAME changed id from OLD to NEW", unless either id is the zero that means unknown.
fn recreated_in(line: &str) -> Option<&str> {
    let (before, ids) = line.split_once(CHANGED_ID)?;
    before.rsplit(' ').next().filter(|_| !ids.contains("AAAAAAAAAAAAAAAAAAAAAA"))
}

/// The throttle callback.
unsafe extern "C" fn on_throttle(
    _client: *mut bindings::rd_kafka_t,
    _name: *const c_char,
    broker: i32,
    delay_ms: c_int,
    context: *mut c_void,
) {
    let delay = Duration::from_millis(delay_ms.try_into().unwrap_or(0));
    // SAFETY: librdkafka calls this with the client's context.
    if unsafe { &*context.cast::<MemberContext>() }.throttle.note(delay, Instant::now()) {
        tracing::warn!(target: "procession::kafka",
            "broker {broker} delays this member for {delay:?}, because it exceeds a quota; to read faster, raise the \
             `consumer_byte_rate` or `request_percentage` of its user or client id");
    }
}

/// The statistics callback.
unsafe extern "C" fn on_statistics(
    client: *mut bindings::rd_kafka_t,
    statistics: *mut c_char,
    _length: usize,
    context: *mut c_void,
) -> c_int {
    // SAFETY: librdkafka calls this with a live client, a NUL-terminated string, and the client's context.
    unsafe { (*context.cast::<MemberContext>()).rebootstrap.check(client, statistics) };
    // librdkafka frees the string.
    0
}

/// Answers a rebalance by unassigning everything.
///
/// # Safety
/// The client is alive.
unsafe fn unassign_all(client: *mut bindings::rd_kafka_t) {
    // SAFETY: guaranteed by the caller; the list is freed once. Errors are ignored, because the
    // client is closing.
    unsafe {
        if !is_incremental(client) {
            bindings::rd_kafka_assign(client, ptr::null());
            return;
        }
        let mut all = ptr::null_mut();
        if result(bindings::rd_kafka_assignment(client, &mut all)).is_ok() && !all.is_null() {
            let _ = outcome(bindings::rd_kafka_incremental_unassign(client, all));
            bindings::rd_kafka_topic_partition_list_destroy(all);
        }
    }
}

/// # Safety
/// The client is alive.
unsafe fn is_incremental(client: *mut bindings::rd_kafka_t) -> bool {
    // SAFETY: guaranteed by the caller; the result is null or a static string.
    unsafe {
        let protocol = bindings::rd_kafka_rebalance_protocol(client);
        !protocol.is_null() && CStr::from_ptr(protocol) == c"COOPERATIVE"
    }
}
