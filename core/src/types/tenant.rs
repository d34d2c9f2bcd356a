//! Assigns groups to tenants.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use siphasher::sip::SipHasher13;

use super::{GroupKey, UNKEYED_GROUP};
use crate::failure::panic_message;

type Map = dyn Fn(&GroupKey) -> Option<GroupKey> + Send + Sync;

/// The user's function from an ordering key to its tenant. Rules with the same name are equal.
pub(crate) struct TenantRule {
    name: Arc<str>,
    map: AssertUnwindSafe<Arc<Map>>,
}

impl TenantRule {
    pub(crate) fn new(name: Arc<str>, map: Arc<Map>) -> Self {
        Self { name, map: AssertUnwindSafe(map) }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The tenant of a group, or the message of a panic. Groups without one share the empty name.
    pub(crate) fn tenant_of(&self, key: Option<&GroupKey>) -> Result<GroupKey, String> {
        let Some(key) = key.filter(|key| **key != UNKEYED_GROUP) else {
            return Ok(GroupKey::default());
        };
        let tenant = catch_unwind(AssertUnwindSafe(|| (self.map.0)(key)));
        tenant.map(Option::unwrap_or_default).map_err(|panic| panic_message(&*panic).to_owned())
    }

    /// The [hash](Self::hash) of a group's tenant. The executor reports a panic when it gets the group.
    pub(crate) fn hash_of(&self, key: &GroupKey) -> u64 {
        Self::hash(&self.tenant_of(Some(key)).unwrap_or_default())
    }

    /// The stored identity of a tenant. It differs from that of a group with the same name.
    pub(crate) fn hash(tenant: &GroupKey) -> u64 {
        SipHasher13::new_with_keys(0, 2).hash(tenant.as_ref())
    }

    /// Identifies this rule together with the rule for `groups`. It is above 1, as for a key extractor.
    pub(crate) fn ordering_id(&self, groups: u32) -> u32 {
        SipHasher13::new_with_keys(groups.into(), 3).hash(self.name.as_bytes()) as u32 | 2
    }
}

impl Clone for TenantRule {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.name), Arc::clone(&self.map))
    }
}

impl PartialEq for TenantRule {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for TenantRule {}

impl fmt::Debug for TenantRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TenantRule").field(&self.name).finish()
    }
}
