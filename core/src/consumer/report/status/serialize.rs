//! The serialized form of the values that have no obvious one.

use std::time::Duration;

use serde::Serializer;

use crate::types::PartitionId;

pub(super) fn seconds<S: Serializer>(
    duration: &(impl Into<Option<Duration>> + Copy),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match (*duration).into() {
        Some(duration) => serializer.serialize_some(&duration.as_secs_f64()),
        None => serializer.serialize_none(),
    }
}

pub(super) fn partition<S: Serializer>(id: &PartitionId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u32(id.number())
}
