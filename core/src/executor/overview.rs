//! What the default executor contributes to the status of a consumer.

use super::explain::Stall;
use super::turn::Scope;
use crate::types::Timestamp;

/// The consumer's status documents the fields.
#[derive(Debug, Default)]
pub(crate) struct Overview {
    pub(crate) ready: usize,
    pub(crate) waiting: usize,
    pub(crate) slowest: Vec<Scope>,
    pub(crate) longest: Vec<Scope>,
    pub(crate) oldest: Vec<Scope>,
}

#[derive(Debug, Default)]
pub(crate) struct ClaimOverview {
    /// The log time of the oldest unfinished record in memory.
    pub(crate) oldest: Option<Timestamp>,
    pub(crate) isolated: usize,
    pub(crate) stall: Option<Stall>,
}
