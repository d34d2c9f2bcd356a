//! Error codes as integers.
//!
//! librdkafka passes on any code that a broker sends, but the bindings declare codes as a Rust enum, for which an
//! unlisted value is undefined behaviour. Functions that can return a broker's code are therefore declared again
//! here, and `err` fields are read with [`RawCode::read`]. Do not call them through the `rdkafka` wrapper.

use std::ffi::{c_char, c_int, c_void};

use rdkafka::bindings::{
    rd_kafka_ConfigEntry_t, rd_kafka_ConfigResource_t, rd_kafka_error_destroy, rd_kafka_error_t,
    rd_kafka_event_t, rd_kafka_group_list, rd_kafka_metadata as Metadata, rd_kafka_queue_t,
    rd_kafka_resp_err_t, rd_kafka_t, rd_kafka_topic_partition_list_t as List,
    rd_kafka_topic_result_t, rd_kafka_topic_t,
};
use rdkafka::error::RDKafkaErrorCode as Code;

/// An error code that has not been checked against the bindings.
#[derive(Clone, Copy, Debug)]
#[repr(transparent)]
pub(super) struct RawCode(pub(super) c_int);

impl RawCode {
    /// # Safety
    /// `field` points into a live struct.
    pub(super) const unsafe fn read(field: *const rd_kafka_resp_err_t) -> Self {
        // SAFETY: guaranteed by the caller; the enum is `repr(i32)`.
        unsafe { field.cast::<Self>().read() }
    }
}

impl From<RawCode> for Code {
    /// An unlisted code becomes `UNKNOWN_SERVER_ERROR`, as in the Java client.
    #[inline]
    fn from(RawCode(raw): RawCode) -> Self {
        if raw == 0 { Self::NoError } else { look_up(raw) }
    }
}

#[cold]
fn look_up(raw: c_int) -> Code {
    match rd_kafka_resp_err_t::try_from(raw).map(Code::from) {
        Ok(Code::EndAll) | Err(_) => {
            tracing::warn!(target: "procession::kafka", "a broker returned the unknown error code {raw}");
            Code::Unknown
        }
        Ok(code) => code,
    }
}

type CommitCallback = unsafe extern "C" fn(*mut rd_kafka_t, RawCode, *mut List, *mut c_void);

unsafe extern "C" {
    pub(super) fn rd_kafka_event_error(event: *mut rd_kafka_event_t) -> RawCode;
    pub(super) fn rd_kafka_error_code(error: *const rd_kafka_error_t) -> RawCode;
    pub(super) fn rd_kafka_topic_result_error(topic: *const rd_kafka_topic_result_t) -> RawCode;
    pub(super) fn rd_kafka_ConfigResource_error(
        resource: *const rd_kafka_ConfigResource_t,
    ) -> RawCode;
    /// Not an error code, but it also comes from a broker.
    pub(super) fn rd_kafka_ConfigEntry_source(entry: *const rd_kafka_ConfigEntry_t) -> c_int;
    pub(super) fn rd_kafka_fatal_error(
        client: *mut rd_kafka_t,
        reason: *mut c_char,
        size: usize,
    ) -> RawCode;
    pub(super) fn rd_kafka_producev(client: *mut rd_kafka_t, ...) -> RawCode;
    pub(super) fn rd_kafka_consumer_close(client: *mut rd_kafka_t) -> RawCode;
    pub(super) fn rd_kafka_commit(
        client: *mut rd_kafka_t,
        list: *const List,
        is_async: c_int,
    ) -> RawCode;
    pub(super) fn rd_kafka_commit_queue(
        client: *mut rd_kafka_t,
        list: *const List,
        queue: *mut rd_kafka_queue_t,
        callback: Option<CommitCallback>,
        opaque: *mut c_void,
    ) -> RawCode;
    pub(super) fn rd_kafka_committed(
        client: *mut rd_kafka_t,
        list: *mut List,
        timeout_ms: c_int,
    ) -> RawCode;
    pub(super) fn rd_kafka_offsets_for_times(
        client: *mut rd_kafka_t,
        list: *mut List,
        timeout_ms: c_int,
    ) -> RawCode;
    pub(super) fn rd_kafka_query_watermark_offsets(
        client: *mut rd_kafka_t,
        topic: *const c_char,
        partition: i32,
        low: *mut i64,
        high: *mut i64,
        timeout_ms: c_int,
    ) -> RawCode;
    pub(super) fn rd_kafka_metadata(
        client: *mut rd_kafka_t,
        all_topics: c_int,
        topic: *mut rd_kafka_topic_t,
        found: *mut *const Metadata,
        timeout_ms: c_int,
    ) -> RawCode;
    pub(super) fn rd_kafka_list_groups(
        client: *mut rd_kafka_t,
        group: *const c_char,
        found: *mut *const rd_kafka_group_list,
        timeout_ms: c_int,
    ) -> RawCode;
}

/// # Safety
/// `error` is null, or an error that the caller owns.
pub(super) unsafe fn outcome(error: *mut rd_kafka_error_t) -> Result<(), Code> {
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: guaranteed by the caller.
    unsafe {
        let code = Code::from(rd_kafka_error_code(error));
        rd_kafka_error_destroy(error);
        Err(code)
    }
}
