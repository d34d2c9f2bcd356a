//! What all clients share: creation, logging, token refresh and metadata requests.

use std::ffi::{CString, c_char, c_int, c_void};
use std::ptr::{self, NonNull};
use std::time::{Duration, UNIX_EPOCH};

use procession_core::Remedy;
use rdkafka::bindings::{self, rd_kafka_t};
use rdkafka::client::{Client, ClientContext};
use rdkafka::config::NativeClientConfig;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::types::RDKafkaType;

use super::code::{self, RawCode};
use super::ffi::{array, logged, millis, result, text};
use crate::config::{Config, OAuthToken, Tokens};

/// The state that a client's callbacks receive.
pub(super) trait Context: ClientContext {
    /// The log callback.
    const LOG: unsafe extern "C" fn(*const rd_kafka_t, c_int, *const c_char, *const c_char) =
        logged;

    fn tokens(&self) -> Option<&Tokens>;
}

/// Creates a client. Tokens are refreshed on librdkafka's background thread, whether or not the client is polled.
pub(super) fn start<C: Context>(
    config: &Config,
    native: NativeClientConfig,
    kind: RDKafkaType,
    context: C,
) -> KafkaResult<Client<C>> {
    let has_tokens = context.tokens().is_some();
    // SAFETY: the configuration is ours until the client takes it. Callbacks receive `context`, which outlives
    // the client's threads.
    unsafe {
        bindings::rd_kafka_conf_set_log_cb(native.ptr(), Some(C::LOG));
        if has_tokens {
            bindings::rd_kafka_conf_set_oauthbearer_token_refresh_cb(
                native.ptr(),
                Some(refresh::<C>),
            );
            bindings::rd_kafka_conf_enable_sasl_queue(native.ptr(), 1);
        }
    }
    let client = Client::new(config.properties(), native, kind, context)?;
    if has_tokens {
        // SAFETY: the client is alive; the error is ours and is freed once.
        unsafe {
            let error = bindings::rd_kafka_sasl_background_callbacks_enable(client.native_ptr());
            if !error.is_null() {
                let reason = text(bindings::rd_kafka_error_string(error));
                bindings::rd_kafka_error_destroy(error);
                return Err(KafkaError::ClientCreation(reason));
            }
        }
    }
    Ok(client)
}

/// A metadata response.
pub(crate) struct Metadata {
    pub(crate) brokers: Vec<i32>,
    /// The broker that answered; negative for a bootstrap connection.
    pub(crate) origin: i32,
    /// Each topic's name, with its partition count or its error.
    pub(crate) topics: Vec<(String, Result<u32, Code>)>,
    /// The partitions of the first topic that have a leader.
    pub(crate) led: Vec<u32>,
}

/// Requests the metadata of one topic, or of all.
pub(super) fn metadata<C: ClientContext>(
    client: &Client<C>,
    topic: Option<&str>,
    within: Duration,
) -> Result<Metadata, Code> {
    let topic = topic.map(|name| Topic::new(client, name)).transpose()?;
    let only = topic.as_ref().map_or(ptr::null_mut(), Topic::as_ptr);
    let (all, mut found) = (c_int::from(only.is_null()), ptr::null());
    // SAFETY: client and topic are alive. On success `found` is ours; it is copied and freed once.
    unsafe {
        result(code::rd_kafka_metadata(
            client.native_ptr(),
            all,
            only,
            &mut found,
            millis(within),
        ))?;
        let brokers = array((*found).brokers, (*found).broker_cnt).iter().map(|broker| broker.id);
        let topics = array((*found).topics, (*found).topic_cnt).iter().map(|topic| {
            let status = result(RawCode::read(&raw const topic.err));
            (text(topic.topic), status.map(|()| topic.partition_cnt.unsigned_abs()))
        });
        let first = array((*found).topics, (*found).topic_cnt).first();
        let partitions =
            first.map_or(&[][..], |topic| array(topic.partitions, topic.partition_cnt));
        let led = partitions.iter().filter(|partition| partition.leader >= 0);
        let led = led.map(|partition| partition.id.unsigned_abs()).collect();
        let origin = (*found).orig_broker_id;
        let copy = Metadata { brokers: brokers.collect(), origin, topics: topics.collect(), led };
        bindings::rd_kafka_metadata_destroy(found);
        Ok(copy)
    }
}

/// The controller's broker id, from cached metadata.
pub(crate) fn controller<C: ClientContext>(client: &Client<C>) -> i32 {
    // SAFETY: the client is alive. The call does not block, and returns -1 without a controller.
    unsafe { bindings::rd_kafka_controllerid(client.native_ptr(), 0) }
}

/// The error that has made the client unusable, if any.
pub(super) fn fatal_error<C: ClientContext>(client: &Client<C>) -> Option<(Code, String)> {
    let mut reason = [0; 512];
    // SAFETY: the client is alive; the call writes a NUL-terminated string of at most the given size.
    unsafe {
        let code =
            code::rd_kafka_fatal_error(client.native_ptr(), reason.as_mut_ptr(), reason.len());
        result(code).err().map(|code| (code, text(reason.as_ptr())))
    }
}

/// A topic handle. It must be dropped before its client.
pub(super) struct Topic(NonNull<bindings::rd_kafka_topic_t>);

// SAFETY: librdkafka's topic handles may be used from any thread, several at once.
unsafe impl Send for Topic {}
// SAFETY: as above.
unsafe impl Sync for Topic {}

impl Topic {
    pub(super) fn new<C: ClientContext>(client: &Client<C>, name: &str) -> Result<Self, Code> {
        let name = CString::new(name).map_err(|_| Code::InvalidArgument)?;
        let client = client.native_ptr();
        // SAFETY: client and name are alive; a null configuration means that of the client.
        let topic = unsafe { bindings::rd_kafka_topic_new(client, name.as_ptr(), ptr::null_mut()) };
        NonNull::new(topic).map(Self).ok_or(Code::InvalidArgument)
    }

    pub(super) const fn as_ptr(&self) -> *mut bindings::rd_kafka_topic_t {
        self.0.as_ptr()
    }
}

impl Drop for Topic {
    fn drop(&mut self) {
        // SAFETY: the reference that `new` took is released once.
        unsafe { bindings::rd_kafka_topic_destroy(self.0.as_ptr()) }
    }
}

/// Runs at start, after 80 % of a token's remaining lifetime, and 10 s after a failure.
unsafe extern "C" fn refresh<C: Context>(
    client: *mut rd_kafka_t,
    _config: *const c_char,
    context: *mut c_void,
) {
    // SAFETY: librdkafka passes a live client and its context; the reason is copied.
    unsafe {
        let Some(tokens) = (*context.cast::<C>()).tokens() else { return };
        let token = tokens.get().map_err(|cause| format!("{} failed: {cause}", Remedy::OAuthToken));
        if let Err(reason) = token.and_then(|token| set_token(client, &token)) {
            let reason = CString::new(reason.replace('\0', " ")).unwrap_or_default();
            bindings::rd_kafka_oauthbearer_set_token_failure(client, reason.as_ptr());
        }
    }
}

/// # Safety
/// The client is alive.
unsafe fn set_token(client: *mut rd_kafka_t, token: &OAuthToken) -> Result<(), String> {
    let terminate = |text: &String| {
        CString::new(text.as_str()).map_err(|_| "the token or an extension contains a zero byte")
    };
    let value = terminate(&token.value)?;
    let extensions: Vec<_> =
        token.extensions.iter().flatten().map(terminate).collect::<Result<_, _>>()?;
    let mut pointers: Vec<_> = extensions.iter().map(|text| text.as_ptr()).collect();
    let expiry_ms = token.expires_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    // librdkafka converts it to microseconds.
    let expiry_ms = expiry_ms.min(i64::MAX as u128 / 1000) as i64;
    let mut reason = [0; 512];
    // SAFETY: guaranteed by the caller; all strings are terminated and are copied.
    unsafe {
        // The principal is only used in librdkafka's debug log: brokers take it from the token.
        let code = bindings::rd_kafka_oauthbearer_set_token(
            client,
            value.as_ptr(),
            expiry_ms,
            c"procession".as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            reason.as_mut_ptr(),
            reason.len(),
        );
        result(code).map_err(|_| text(reason.as_ptr()))
    }
}
