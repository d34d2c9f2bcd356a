//! Derives the event id of an output from its source. Inboxes store these ids, so the hash must not change.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

use crate::types::{EVENT_ID_HEADER, Headers, LogUuid, Partition, Record, Stored};

/// The id of the output with this `index` among those of `sources`, which are in `partition` of `log`.
pub(super) fn derive(
    subscription: &str,
    (log, partition): (LogUuid, Partition),
    sources: &[Stored],
    index: u32,
) -> String {
    let mut hasher = SipHasher13::new();
    let mut add = |part: &[u8]| {
        hasher.write(&(part.len() as u64).to_le_bytes());
        hasher.write(part);
    };
    add(subscription.as_bytes());
    add(&log.as_u128().to_le_bytes());
    add(&index.to_le_bytes());
    for source in sources {
        // A repeat of an event has another offset. The key and payload tell apart events that share an id by mistake.
        if let Some(id) = of(source.headers()) {
            add(id);
            add(source.key().map_or(&[], AsRef::as_ref));
            add(source.payload());
        } else {
            add(&[]);
            add(&partition.get().to_le_bytes());
            add(&source.offset.get().to_le_bytes());
        }
    }
    format!("{:032x}", hasher.finish128().as_u128())
}

/// Adds an id, unless the handler has chosen one. An id that a forwarded record has from its source is replaced,
/// because several outputs could share it.
pub(super) fn add(mut record: Record, sources: &[Stored], id: impl FnOnce() -> String) -> Record {
    let Some(own) = of(record.headers()) else { return record.with_header(EVENT_ID_HEADER, id()) };
    if sources.iter().all(|source| of(source.headers()) != Some(own)) {
        return record;
    }
    let headers = record.take_headers();
    let others = headers.iter().filter(|(name, _)| *name != EVENT_ID_HEADER);
    let others = others.fold(Headers::EMPTY, |all, (name, value)| all.with(name, value));
    let (key, payload) = record.take_key_and_payload();
    Record::from_parts(key, payload, others, record.timestamp()).with_header(EVENT_ID_HEADER, id())
}

fn of(headers: &Headers) -> Option<&[u8]> {
    headers.get(EVENT_ID_HEADER).filter(|id| !id.is_empty())
}
