//! A record borrowed from librdkafka, and its conversion to an owned [`Record`].

use std::ffi::CStr;
use std::ptr;

use bytes::{BufMut, Bytes, BytesMut};
use procession_core::{GroupKey, Headers, Record, Timestamp};
use rdkafka::bindings;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::ffi::lent;
use crate::support::timestamps::decode_timestamp;

/// Valid until its event is dropped, or until the next call on its feed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message<'a>(&'a bindings::rd_kafka_message_t);

// SAFETY: librdkafka's records may be read from any thread.
unsafe impl Send for Message<'_> {}

impl<'a> Message<'a> {
    pub(super) const fn new(message: &'a bindings::rd_kafka_message_t) -> Self {
        Self(message)
    }

    /// The address of the topic handle, which is the same for all records while the topic is
    /// fetched.
    pub(crate) fn topic_id(self) -> usize {
        self.0.rkt.addr()
    }

    pub(crate) fn topic(self) -> &'a str {
        // SAFETY: the topic handle lives as long as the message, and its name as long as it.
        let name = unsafe { CStr::from_ptr(bindings::rd_kafka_topic_name(self.0.rkt)) };
        // Kafka allows ASCII only.
        name.to_str().unwrap_or_default()
    }

    pub(crate) const fn partition(self) -> i32 {
        self.0.partition
    }

    pub(crate) const fn offset(self) -> i64 {
        self.0.offset
    }

    /// The leader epoch of the record's batch; negative if unknown.
    pub(crate) fn leader_epoch(self) -> i32 {
        // SAFETY: the message is alive.
        unsafe { bindings::rd_kafka_message_leader_epoch(self.0) }
    }

    /// The timestamp, and whether it is the broker's (`LogAppendTime`).
    pub(crate) fn timestamp(self) -> (Option<Timestamp>, bool) {
        let mut kind = bindings::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
        // SAFETY: the message is alive, `kind` is written.
        let millis = unsafe { bindings::rd_kafka_message_timestamp(self.0, &mut kind) };
        match kind {
            bindings::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE => (None, false),
            kind => (
                Some(Timestamp::from_millis(millis)),
                kind == bindings::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_LOG_APPEND_TIME,
            ),
        }
    }

    /// Copies the record, and returns it with its log time. `join` concatenates key and payload in one buffer.
    pub(crate) fn copy(self, join: impl FnOnce(&[u8], &[u8]) -> Bytes) -> (Record, Timestamp) {
        // SAFETY: the lengths are those of the buffers, which live as long as the message.
        let (key, payload) =
            unsafe { (lent(self.0.key, self.0.key_len), lent(self.0.payload, self.0.len)) };
        let mut rest = join(key.unwrap_or_default(), payload.unwrap_or_default());
        let key = key.map(|key| GroupKey::from(rest.split_to(key.len())));
        let payload = payload.map(|_| rest);
        let time = self.timestamp().0;
        let record = Record::from_parts(key, payload, self.headers(), time);
        (decode_timestamp(record), time.unwrap_or_default())
    }

    fn headers(self) -> Headers {
        let mut headers = ptr::null_mut();
        // SAFETY: the message is alive; the list of headers belongs to it.
        let code = unsafe { bindings::rd_kafka_message_headers(self.0, &mut headers) };
        if Code::from(code) != Code::NoError {
            return Headers::EMPTY;
        }
        let all = (0..).map_while(|index| {
            let (mut name, mut value, mut length) = (ptr::null(), ptr::null(), 0);
            // SAFETY: the list is alive; an index behind its end is answered with an error.
            let code = unsafe {
                bindings::rd_kafka_header_get_all(
                    headers,
                    index,
                    &mut name,
                    &mut value,
                    &mut length,
                )
            };
            // SAFETY: a name is NUL-terminated; `length` bytes are valid at `value`, or it is null.
            (Code::from(code) == Code::NoError)
                .then(|| unsafe { (CStr::from_ptr(name), lent(value, length)) })
        });
        let size = |(name, value): (&CStr, Option<&[u8]>)| {
            6 + name.count_bytes() + value.map_or(0, <[u8]>::len)
        };
        let mut encoded = BytesMut::with_capacity(all.clone().map(size).sum());
        for (name, value) in all {
            let name = name.to_string_lossy();
            let Ok(name_length) = u16::try_from(name.len()) else { continue };
            encoded.put_u16_le(name_length);
            encoded.put_slice(name.as_bytes());
            // Kafka's own field for it has 32 bits.
            encoded.put_i32_le(value.map_or(-1, |value| value.len() as i32));
            encoded.put_slice(value.unwrap_or_default());
        }
        Headers::decode(encoded.freeze()).unwrap_or_default()
    }
}
