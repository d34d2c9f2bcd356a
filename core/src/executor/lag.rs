//! What the default executor reports about lagging groups.

use std::time::Duration;

use super::turn::Scope;
use crate::types::{GroupKey, Offset, PartitionId};

/// The consumer turns each into a warning, which documents the fields.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LagEvent {
    Hot { scope: Scope, arrivals_per_second: u64, service_time: Duration },
    Isolated { scope: Scope, offset: Offset, records: u64, service_time: Option<Duration> },
    Rejoined(Scope),
    TenantIsolated { partition: PartitionId, tenant: GroupKey, offset: Offset, records: u64 },
    TenantRejoined { partition: PartitionId, tenant: GroupKey },
    Limit { partition: PartitionId, isolated: usize, isolated_max: usize },
}
