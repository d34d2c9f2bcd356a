//! Accounts for the memory that records and groups take beside their bodies.

use crate::executor::Load;
use crate::types::Budget;

/// A record's entries in the executor and in the offset window, with headers, and the header of its buffer.
const RECORD_BYTES: u64 = 200;
/// A group's chain, bucket and alarm, and its entry among the waiting groups.
const GROUP_BYTES: u64 = 160;
/// Both for a group of one record, with the spare capacity of tables that grow by doubling.
const RECORD_BYTES_MAX: u64 = 640;
/// This many records are allowed under any byte budget.
const RECORDS_MIN: u64 = 256;

/// Lowers the number of records until their bookkeeping takes no more than the byte budget.
pub(crate) fn limit_records(budget: Budget) -> Budget {
    let records = (budget.bytes / RECORD_BYTES_MAX).max(RECORDS_MIN);
    Budget::new(budget.records.min(records), budget.bytes)
}

/// Adds the bookkeeping to the bytes of the bodies.
pub(crate) const fn with_overhead(mut load: Load) -> Load {
    load.held.bytes += load.held.records * RECORD_BYTES + load.groups as u64 * GROUP_BYTES;
    load
}
