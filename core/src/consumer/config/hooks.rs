//! The callbacks that a user can set.

use std::fmt;
use std::sync::Arc;

use crate::consumer::report::{ClaimEnd, Warning};
use crate::failure::BoxError;
use crate::runtime::BoxFuture;
use crate::types::Claim;

/// The callback for assigned or revoked partitions.
pub(crate) type ClaimsHook = dyn Fn(&[Claim]) + Send + Sync;
/// The callback that restores the state of a claim.
pub(crate) type RestoreHook =
    dyn Fn(Claim) -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync;
/// The callback for the end of a claim.
pub(crate) type ClaimEndHook = dyn Fn(Claim, ClaimEnd) + Send + Sync;
/// The callback for warnings.
pub(crate) type WarningHook = dyn Fn(&Warning) + Send + Sync;

/// The hooks of one consumer.
#[derive(Clone, Default)]
pub(crate) struct Hooks {
    pub(crate) assigned: Option<Arc<ClaimsHook>>,
    pub(crate) revoked: Option<Arc<ClaimsHook>>,
    pub(crate) restore: Option<Arc<RestoreHook>>,
    pub(crate) claim_end: Option<Arc<ClaimEndHook>>,
    pub(crate) warning: Option<Arc<WarningHook>>,
}

impl Hooks {
    /// Whether the user may keep state for each claim.
    pub(crate) const fn follow_claims(&self) -> bool {
        self.assigned.is_some()
            || self.revoked.is_some()
            || self.restore.is_some()
            || self.claim_end.is_some()
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hooks")
            .field("assigned", &self.assigned.is_some())
            .field("revoked", &self.revoked.is_some())
            .field("restore", &self.restore.is_some())
            .field("claim_end", &self.claim_end.is_some())
            .field("warning", &self.warning.is_some())
            .finish()
    }
}
