//! The callbacks that a user can set.

use std::fmt;
use std::sync::Arc;

use crate::consumer::report::Warning;
use crate::types::Claim;

/// The callback for assigned or revoked partitions.
pub(crate) type ClaimsHook = dyn Fn(&[Claim]) + Send + Sync;
/// The callback for warnings.
pub(crate) type WarningHook = dyn Fn(&Warning) + Send + Sync;

/// The hooks of one consumer.
#[derive(Clone, Default)]
pub(crate) struct Hooks {
    pub(crate) assigned: Option<Arc<ClaimsHook>>,
    pub(crate) revoked: Option<Arc<ClaimsHook>>,
    pub(crate) warning: Option<Arc<WarningHook>>,
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hooks")
            .field("assigned", &self.assigned.is_some())
            .field("revoked", &self.revoked.is_some())
            .field("warning", &self.warning.is_some())
            .finish()
    }
}
