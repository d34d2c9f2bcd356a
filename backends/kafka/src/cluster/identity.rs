//! Derives a log's identity from its cluster, topic name and topic id.

use std::hash::Hasher;

use procession_core::LogUuid;
use siphasher::sip::SipHasher13;

use crate::native::TopicId;

/// A log's identity. It includes the topic id, so that dead letters and progress of a deleted topic
/// do not apply to its successor. The low half is [`name_hash`].
pub(crate) fn log_uuid(cluster: &str, topic: &str, id: Option<TopicId>) -> LogUuid {
    from_name_hash(name_hash(cluster, topic), id)
}

/// The identity that `log` had before its brokers had topic ids.
pub(crate) fn without_id(log: LogUuid) -> LogUuid {
    from_name_hash(log.as_u128() as u64, None)
}

fn from_name_hash(name: u64, id: Option<TopicId>) -> LogUuid {
    let mut hasher = SipHasher13::new();
    hasher.write_u64(name);
    hasher.write_u32(id.map_or(0, |TopicId(id)| id));
    LogUuid::from_u128(u128::from(hasher.finish()) << 64 | u128::from(name))
}

/// Whether `log` identifies this topic. A log that connected before its brokers had topic ids
/// matches any id.
pub(crate) fn identifies(log: LogUuid, cluster: &str, topic: &str, id: TopicId) -> bool {
    [Some(id), None].iter().any(|id| log_uuid(cluster, topic, *id) == log)
}

pub(crate) fn name_hash(cluster: &str, topic: &str) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(cluster.as_bytes());
    hasher.write_u8(0);
    hasher.write(topic.as_bytes());
    hasher.finish()
}
