//! Decides how memory is divided.

pub(super) mod eviction;
pub(super) mod tuning;
