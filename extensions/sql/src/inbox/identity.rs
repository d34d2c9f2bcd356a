//! The id under which a record is deduplicated. These bytes are stored, so their form must not change.

use std::sync::Arc;

use procession_core::{EVENT_ID_HEADER, Key, Offset, Record, Stored};
use sha2::{Digest, Sha256};

use crate::outbox::timers::{EVENT_ID_PREFIX, Token, is_timer};

/// Longer event ids are stored as a hash, because PostgreSQL limits the size of an index entry.
const PLAIN_BYTES_MAX: usize = 64;

type Extract = dyn Fn(&Record) -> Option<Vec<u8>> + Send + Sync;

/// What the inbox stores about a record.
pub(crate) struct Entry {
    pub(crate) id: Vec<u8>,
    pub(super) offset: Offset,
    /// Equal for every delivery of a record and every repeat of an event, so it tells apart two that share an id.
    pub(crate) digest: i64,
    pub(super) timer: Option<Token>,
}

#[derive(Clone, Default)]
pub(super) struct Identity(Option<Arc<Extract>>);

impl Identity {
    pub(super) fn new<I: AsRef<[u8]>>(
        extract: impl Fn(&Record) -> Option<I> + Send + Sync + 'static,
    ) -> Self {
        Self(Some(Arc::new(move |record| of_event(extract(record)?.as_ref()))))
    }

    pub(super) fn entry(&self, key: &Key, stored: &Stored) -> Entry {
        let id = self.of(key, stored);
        // A repeat of an event has its own time.
        let time_ms = if is_event(&id) { 0 } else { stored.log_time.as_millis() };
        let (hash, record) = (Sha256::new().chain_update(time_ms.to_be_bytes()), stored.original());
        let hash = hash.chain_update(record.key().map_or(&[][..], AsRef::as_ref)).finalize();
        let digest = i64::from_be_bytes(std::array::from_fn(|index| hash[index]));
        Entry { id, offset: stored.offset, digest, timer: Token::of(stored.headers()) }
    }

    /// The id of a record in the partition `key`.
    fn of(&self, key: &Key, stored: &Stored) -> Vec<u8> {
        // Two settings of a timer may have the same contents.
        let extract = self.0.as_ref().filter(|_| !is_timer(stored));
        let own = extract.and_then(|extract| extract(&stored.original()));
        own.or_else(|| of_event(stored.headers().get(EVENT_ID_HEADER)?)).unwrap_or_else(|| {
            let (log, partition) = (key.log.as_u128(), key.partition.get());
            let offset = stored.offset.get();
            [&b"r"[..], &log.to_be_bytes(), &partition.to_be_bytes(), &offset.to_be_bytes()]
                .concat()
        })
    }
}

/// Whether records at other offsets can have the same id.
pub(crate) fn is_event(id: &[u8]) -> bool {
    !id.starts_with(b"r")
}

fn of_event(id: &[u8]) -> Option<Vec<u8>> {
    match id.len() {
        // Otherwise a producer that leaves the id empty would lose every record but its first.
        0 => None,
        // The database refuses the next form for a timer, to stop the inboxes that cannot check one.
        1..=PLAIN_BYTES_MAX if id.starts_with(EVENT_ID_PREFIX.as_bytes()) => {
            Some([b"t", id].concat())
        }
        1..=PLAIN_BYTES_MAX => Some([b"e", id].concat()),
        _ => Some([&b"h"[..], &Sha256::digest(id)].concat()),
    }
}

#[cfg(test)]
mod tests {
    use procession_core::{LogUuid, Partition, RoutingEpoch, Timestamp};

    use super::*;

    fn entry(identity: &Identity, record: Record) -> Entry {
        let (log, partition) = (LogUuid::from_u128(1), Partition::new(2));
        let (log_time, routing) = (Timestamp::from_millis(4), RoutingEpoch::new(1));
        let stored = Stored { offset: Offset::new(3), sequence: None, log_time, routing, record };
        identity.entry(&Key { subscription: "s".into(), log, partition }, &stored)
    }

    #[test]
    fn the_stored_forms_and_their_precedence_are_stable() {
        let identity = Identity::new(|record| record.payload().cloned());
        let with = |own: &str, header| {
            entry(&identity, Record::new("k", own.to_owned()).with_header(EVENT_ID_HEADER, header))
                .id
        };
        assert_eq!(with("own", "header"), b"eown");
        assert_eq!(with("", "header"), b"eheader");
        assert_eq!(with("", "procession-timer-1"), b"tprocession-timer-1");
        assert_eq!(with("", ""), [&b"r"[..], &[0; 15], &[1, 0, 0, 0, 2], &[0; 7], &[3]].concat());
        assert_eq!(with(&"a".repeat(64), "").len(), 65);
        assert_eq!(with(&"a".repeat(65), "")[..4], [b'h', 0x63, 0x53, 0x61]);
    }

    #[test]
    fn the_stored_digests_are_stable() {
        let digest = |record| entry(&Identity::default(), record).digest;
        assert_eq!(digest(Record::new("k", "")), 5_388_311_650_089_909_410);
        assert_eq!(
            digest(Record::new("k", "").with_header(EVENT_ID_HEADER, "1")),
            1_814_141_647_706_965_509
        );
    }
}
