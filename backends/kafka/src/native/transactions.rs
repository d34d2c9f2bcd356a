//! The calls of a transactional producer, and the group metadata that fences its offsets.

use std::ptr::NonNull;
use std::time::Duration;

use rdkafka::TopicPartitionList;
use rdkafka::bindings::{self, rd_kafka_consumer_group_metadata_t, rd_kafka_error_t, rd_kafka_t};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::code;
use super::ffi::{millis, text};
use super::producer::{Outgoing, Producer};

/// A member's id and generation at one moment.
#[derive(Debug)]
pub(crate) struct GroupMetadata(NonNull<rd_kafka_consumer_group_metadata_t>);

// SAFETY: it is an immutable copy that does not refer to its client.
unsafe impl Send for GroupMetadata {}

impl GroupMetadata {
    /// # Safety
    /// The client is alive.
    pub(super) unsafe fn of(client: *mut rd_kafka_t) -> Option<Self> {
        // SAFETY: guaranteed by the caller. The result is ours, or null.
        NonNull::new(unsafe { bindings::rd_kafka_consumer_group_metadata(client) }).map(Self)
    }

    pub(super) fn member_id(&self) -> String {
        // SAFETY: the metadata is alive, and the string is copied.
        unsafe { text(bindings::rd_kafka_consumer_group_metadata_member_id(self.0.as_ptr())) }
    }

    pub(super) fn generation(&self) -> i32 {
        // SAFETY: the metadata is alive.
        unsafe { bindings::rd_kafka_consumer_group_metadata_generation_id(self.0.as_ptr()) }
    }
}

impl Drop for GroupMetadata {
    fn drop(&mut self) {
        // SAFETY: it is ours, and is freed once.
        unsafe { bindings::rd_kafka_consumer_group_metadata_destroy(self.0.as_ptr()) }
    }
}

/// Why a call of a transaction failed.
#[derive(Debug)]
pub(crate) struct CallError {
    pub(crate) code: Code,
    pub(crate) reason: String,
    /// Repeating the call continues it.
    pub(crate) is_retriable: bool,
}

impl CallError {
    pub(crate) fn new(code: Code, reason: impl Into<String>) -> Self {
        Self { code, reason: reason.into(), is_retriable: false }
    }
}

/// These block, and need a `transactional.id`.
impl<T: Outgoing> Producer<T> {
    /// Fences earlier producers with this id, and ends their transaction.
    pub(crate) fn init_transactions(&self, within: Duration) -> Result<(), CallError> {
        // SAFETY: the client is alive, and the error is ours.
        unsafe { check(bindings::rd_kafka_init_transactions(self.native(), millis(within))) }
    }

    /// In a transaction that has failed, this returns the cause.
    pub(crate) fn begin_transaction(&self) -> Result<(), CallError> {
        // SAFETY: the client is alive, and the error is ours.
        unsafe { check(bindings::rd_kafka_begin_transaction(self.native())) }
    }

    /// Blocks beyond `within` while the group has no reachable coordinator.
    pub(crate) fn send_offsets(
        &self,
        offsets: &TopicPartitionList,
        group: &GroupMetadata,
        within: Duration,
    ) -> Result<(), CallError> {
        // SAFETY: all are alive and are copied, and the error is ours.
        let send = || unsafe {
            check(bindings::rd_kafka_send_offsets_to_transaction(
                self.native(),
                offsets.ptr(),
                group.0.as_ptr(),
                millis(within),
            ))
        };
        let no_thread =
            |cause| CallError::new(Code::Fail, format!("cannot start a thread: {cause}"));
        self.responses().offsets_wait.watch(send).map_err(no_thread)?
    }

    /// Every delivery report must have been polled.
    pub(crate) fn commit_transaction(&self, within: Duration) -> Result<(), CallError> {
        // SAFETY: the client is alive, and the error is ours.
        unsafe { check(bindings::rd_kafka_commit_transaction(self.native(), millis(within))) }
    }

    /// Every delivery report must have been polled.
    pub(crate) fn abort_transaction(&self, within: Duration) -> Result<(), CallError> {
        // SAFETY: the client is alive, and the error is ours.
        unsafe { check(bindings::rd_kafka_abort_transaction(self.native(), millis(within))) }
    }
}

/// # Safety
/// `error` is null, or an error that the caller owns.
unsafe fn check(error: *mut rd_kafka_error_t) -> Result<(), CallError> {
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: guaranteed by the caller. It is freed last.
    unsafe {
        let reason = text(bindings::rd_kafka_error_string(error));
        let is_retriable = bindings::rd_kafka_error_is_retriable(error) != 0;
        code::outcome(error).map_err(|code| CallError { code, reason, is_retriable })
    }
}
