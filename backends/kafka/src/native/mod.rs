//! Direct calls to librdkafka, for what the `rdkafka` wrapper omits: EOF offsets, batch polling,
//! commit ids, unchecked error codes, and waking a poll from another thread.
//!
//! All `unsafe` code of this crate is here.

#![expect(unsafe_code, reason = "calls into librdkafka; each is argued where it stands")]

use std::time::Duration;

use rdkafka::bindings;
use rdkafka::client::{Client, ClientContext};

mod admin;
mod client;
mod code;
mod consumer;
mod event;
mod feed;
mod groups;
mod lifeline;
mod member;
mod message;
#[cfg(test)]
mod partitioner;
mod producer;
mod queue;
mod simple_group;
mod topics;

pub(crate) use admin::{create_topic, topic_config};
pub(crate) use client::Metadata;
pub(crate) use consumer::Consumer;
pub(crate) use event::{Event, Found, Kind, Place, committed};
pub(crate) use feed::Feed;
pub(crate) use groups::committed_by;
pub(crate) use lifeline::Lifeline;
pub(crate) use member::{GroupClient, View};
pub(crate) use message::Message;
#[cfg(test)]
pub(crate) use partitioner::{Partitioner, librdkafka_routes};
pub(crate) use producer::{Producer, Report};
pub(crate) use queue::Queue;
pub(crate) use simple_group::is_simple_group;
pub(crate) use topics::{TopicId, topic_ids};

/// The controller's broker id, from cached metadata.
pub(crate) fn controller<C: ClientContext>(client: &Client<C>) -> i32 {
    // SAFETY: the client is alive. The call does not block, and returns -1 without a controller.
    unsafe { bindings::rd_kafka_controllerid(client.native_ptr(), 0) }
}

fn millis(timeout: Duration) -> i32 {
    i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX)
}

/// # Safety
/// If `count` is positive, that many elements lie at `first` for as long as `'a`.
unsafe fn array<'a, T>(first: *const T, count: impl TryInto<usize>) -> &'a [T] {
    match count.try_into() {
        // SAFETY: promised by the caller.
        Ok(count @ 1..) => unsafe { std::slice::from_raw_parts(first, count) },
        _ => &[],
    }
}
