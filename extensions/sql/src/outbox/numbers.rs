//! The headers that number the records of a key.

use std::sync::LazyLock;

use procession_core::{Headers, Record};

/// The header with a record's number among the records of its key in its [`Outbox`](crate::Outbox), in decimal.
///
/// The numbers start at 1 and follow commit order. They have no gaps, except where an operator has discarded a record.
/// After [`prune`](crate::Outbox::prune), a key without a counter starts at a higher number, and that record also has the
/// empty header `procession-outbox-first`. [Timers](crate::Timers) and [scheduled records](crate::Outbox::enqueue_at) have
/// no number.
pub const OUTBOX_SEQUENCE_HEADER: &str = "procession-outbox-sequence";

/// Marks the record that started a counter above 1.
pub(super) const FIRST_HEADER: &str = "procession-outbox-first";

/// The bytes that `enqueue` appends to the encoded headers of such a record.
pub(super) fn first_header() -> &'static [u8] {
    static HEADERS: LazyLock<Headers> =
        LazyLock::new(|| Headers::EMPTY.with(FIRST_HEADER, Some(b"")));
    HEADERS.encoded()
}

/// The number of a published record.
pub(crate) fn number(record: &Record) -> Option<u64> {
    str::from_utf8(record.headers().get(OUTBOX_SEQUENCE_HEADER)?).ok()?.parse().ok()
}

/// Whether the numbers between a published record and its predecessor were left out by a prune.
pub(crate) fn is_first(record: &Record) -> bool {
    record.headers().get(FIRST_HEADER).is_some()
}
