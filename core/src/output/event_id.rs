//! Generates the event ids of derived records. Inboxes store these ids, so the hashes must not change.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

use crate::types::{EVENT_ID_HEADER, Headers, LogUuid, Partition, Record, Stored};

/// Marks an event id that the application has not chosen. It holds the id's end, which an id that is set later does not
/// match, and a checksum of the contents for which the id was generated.
const GENERATED_HEADER: &str = "procession-generated-id";
/// The length of each of those two parts.
const PART_BYTES: usize = 16;

/// For the outbox and the spool.
impl Record {
    /// Gives a record its event id before `sender` stores it. An id that the application has chosen is kept.
    ///
    /// A generated id was copied from a consumed record, so other records may share it. It is replaced by one that
    /// also depends on the contents, and so is the same when the handler runs again.
    #[must_use]
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub fn with_own_event_id(self, sender: &str, new_id: impl FnOnce() -> String) -> Self {
        let id = match of(self.headers()) {
            None => new_id(),
            Some(copied) if is_generated(self.headers()) => derive_from_copy(sender, copied, &self),
            Some(_) => return self,
        };
        self.with_generated_event_id(id.as_bytes())
    }

    crate::internal! {
        /// Replaces the event id, and marks it as generated.
        #[must_use]
        pub fn with_generated_event_id(mut self, id: &[u8]) -> Self {
            let is_id = |name: &str| name == EVENT_ID_HEADER || name == GENERATED_HEADER;
            if self.headers().iter().any(|(name, _)| is_id(name)) {
                let headers = self.take_headers();
                let others = headers.iter().filter(|(name, _)| !is_id(name));
                let others = others.fold(Headers::EMPTY, |all, (name, value)| all.with(name, value));
                let (key, payload) = self.take_key_and_payload();
                self = Self::from_parts(key, payload, others, self.timestamp());
            }
            let mut mark = [b'0'; 2 * PART_BYTES];
            mark[..PART_BYTES].copy_from_slice(&end_of(id));
            mark[PART_BYTES..].copy_from_slice(&checksum(&self));
            self.with_header(EVENT_ID_HEADER, id).with_header(GENERATED_HEADER, mark)
        }
    }
}

impl Record {
    /// Replaces an event id that was generated for other contents. An exact copy is the same event, and keeps its id.
    #[inline]
    pub(crate) fn with_derived_event_id(self) -> Self {
        match self.headers().get(GENERATED_HEADER) {
            Some(mark) if !mark.ends_with(&checksum(&self)) => {
                self.with_own_event_id_if_generated()
            }
            _ => self,
        }
    }

    #[cold]
    fn with_own_event_id_if_generated(self) -> Self {
        match of(self.headers()).filter(|_| is_generated(self.headers())) {
            Some(copied) => {
                let id = derive_from_copy("", copied, &self);
                self.with_generated_event_id(id.as_bytes())
            }
            None => self,
        }
    }
}

/// The id of the output with this `index` among those of `sources`, which are in `partition` of `log`.
pub(super) fn derive(
    subscription: &str,
    (log, partition): (LogUuid, Partition),
    sources: &[Stored],
    index: u32,
) -> String {
    let mut hash = IdHash::default();
    let mut add = |part: &[u8]| hash.add(part);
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
    hash.finish()
}

/// Adds an id, unless the handler has chosen one. An id that a forwarded record has from its source is replaced,
/// because several outputs could share it.
pub(super) fn add(record: Record, sources: &[Stored], id: impl FnOnce() -> String) -> Record {
    let is_chosen = of(record.headers()).is_some_and(|own| {
        !is_generated(record.headers())
            && sources.iter().all(|source| of(source.headers()) != Some(own))
    });
    if is_chosen { record } else { record.with_generated_event_id(id().as_bytes()) }
}

fn derive_from_copy(sender: &str, copied: &[u8], record: &Record) -> String {
    let mut hash = IdHash::default();
    hash.add(sender.as_bytes());
    hash.add(copied);
    hash.add_optional(record.key().map(AsRef::as_ref));
    hash.add_optional(record.payload().map(AsRef::as_ref));
    // Sorted, because a handler may have copied them through a hash map.
    let mut headers = Vec::from_iter(record.headers().iter().filter(|(name, _)| is_content(name)));
    headers.sort_unstable();
    for (name, value) in headers {
        hash.add(name.as_bytes());
        hash.add_optional(value);
    }
    hash.finish()
}

/// The other headers can differ between two deliveries of one event.
fn is_content(header: &str) -> bool {
    !header.starts_with("procession-") && !["traceparent", "tracestate"].contains(&header)
}

/// The key, payload and headers as hexadecimal digits. The order of the headers does not count.
fn checksum(record: &Record) -> [u8; PART_BYTES] {
    let hash = |first: Option<&[u8]>, second: Option<&[u8]>| {
        let mut hash = IdHash::default();
        hash.add_optional(first);
        hash.add_optional(second);
        hash.0.finish()
    };
    let body = hash(record.key().map(AsRef::as_ref), record.payload().map(AsRef::as_ref));
    let headers = record.headers().iter().filter(|(name, _)| is_content(name));
    let sum = headers
        .fold(body, |sum, (name, value)| sum.wrapping_add(hash(Some(name.as_bytes()), value)));
    std::array::from_fn(|index| b"0123456789abcdef"[(sum >> (4 * index)) as usize & 15])
}

/// The last bytes of an id, padded with zeros if it is short.
fn end_of(id: &[u8]) -> [u8; PART_BYTES] {
    let (mut end, length) = ([b'0'; PART_BYTES], id.len().min(PART_BYTES));
    end[PART_BYTES - length..].copy_from_slice(&id[id.len() - length..]);
    end
}

fn of(headers: &Headers) -> Option<&[u8]> {
    headers.get(EVENT_ID_HEADER).filter(|id| !id.is_empty())
}

fn is_generated(headers: &Headers) -> bool {
    let mark = headers.get(GENERATED_HEADER);
    mark.is_some_and(|mark| of(headers).is_some_and(|id| mark.starts_with(&end_of(id))))
}

#[derive(Default)]
struct IdHash(SipHasher13);

impl IdHash {
    fn add(&mut self, part: &[u8]) {
        self.0.write(&(part.len() as u64).to_le_bytes());
        self.0.write(part);
    }

    fn add_optional(&mut self, part: Option<&[u8]>) {
        self.0.write(&[u8::from(part.is_some())]);
        self.add(part.unwrap_or_default());
    }

    fn finish(&self) -> String {
        format!("{:032x}", self.0.finish128().as_u128())
    }
}
