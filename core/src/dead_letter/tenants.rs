//! Stores the tenant of each letter, for readers that lack the user's function.
//!
//! A letter names its tenant and the function that returned it. A claim names the function of the new owner, so a
//! reader can tell that a stored tenant is out of date.

use super::letter::LETTER_HEADER;
use crate::sorted_map::SortedMap;
use crate::store::Key;
use crate::types::{Epoch, GroupKey, Record, Stored, TenantRule};

const TENANT_HEADER: &str = "procession-tenant";
/// Empty for a consumer without tenants. Older releases do not write it.
const FUNCTION_HEADER: &str = "procession-tenant-function";
/// A longer name is not stored: the letter must fit into a log that accepts its record.
const TENANT_BYTES_MAX: usize = 1024;

/// Adds its tenant to an encoded dead letter.
pub(crate) fn with_tenant(letter: Record, rule: Option<&TenantRule>) -> Record {
    let Some(rule) = rule else { return letter };
    match rule.tenant_of(letter.key()) {
        Ok(tenant) if tenant.as_ref().len() <= TENANT_BYTES_MAX => {
            letter.with_header(FUNCTION_HEADER, rule.name()).with_header(TENANT_HEADER, tenant)
        }
        _ => letter,
    }
}

/// Adds the name of its writer's tenant function to a control record.
pub(crate) fn with_tenant_function(control: Record, rule: Option<&TenantRule>) -> Record {
    control.with_header(FUNCTION_HEADER, rule.map_or("", TenantRule::name))
}

/// The tenant that is stored with a letter.
pub(super) struct StoredTenant {
    function: Vec<u8>,
    tenant: GroupKey,
}

impl StoredTenant {
    pub(super) fn read(letter: &Stored) -> Option<Self> {
        let (mut function, mut tenant) = (None, None);
        // Earlier headers are the record's own.
        for (name, value) in letter.headers().split_at_last(LETTER_HEADER)?.1 {
            if name == FUNCTION_HEADER.as_bytes() {
                function = value;
            } else if name == TENANT_HEADER.as_bytes() {
                tenant = value;
            }
        }
        Some(Self { function: function?.to_vec(), tenant: tenant?.to_vec().into() })
    }
}

/// What is known about the tenant of a group.
pub(super) enum Tenancy {
    Of(GroupKey),
    /// Its subscription has no tenants.
    None,
    Unknown,
}

/// The epoch and tenant function of the latest owner of each source partition. The function is `None` for an owner of
/// an older release.
#[derive(Default)]
pub(super) struct TenantFunctions(SortedMap<Key, (Epoch, Option<Vec<u8>>)>);

impl TenantFunctions {
    /// Takes a control record that shows that `epoch` has claimed the partition.
    pub(super) fn note(&mut self, key: &Key, epoch: Epoch, control: &Stored) {
        if self.0.get(key).is_none_or(|(known, _)| *known < epoch) {
            let function = control.headers().get(FUNCTION_HEADER).map(<[u8]>::to_vec);
            self.0.insert(key.clone(), (epoch, function));
        }
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Forgets the functions of subscriptions whose members disagree, as during a deploy. Call it after the last
    /// [`note`](Self::note).
    pub(super) fn settle(&mut self) {
        let mut owners: Vec<_> = self.0.iter_mut().filter(|(_, it)| it.1.is_some()).collect();
        let sources = owners
            .chunk_by_mut(|(a, _), (b, _)| (&a.subscription, a.log) == (&b.subscription, b.log));
        for source in sources {
            if source.windows(2).any(|pair| pair[0].1.1 != pair[1].1.1) {
                source.iter_mut().for_each(|(_, (_, function))| *function = None);
            }
        }
    }

    /// `stored` is from the group's last letter.
    pub(super) fn tenancy(&self, origin: &Key, stored: Option<StoredTenant>) -> Tenancy {
        match (self.0.get(origin), stored) {
            (Some((_, Some(current))), None) if current.is_empty() => Tenancy::None,
            (Some((_, Some(current))), Some(it)) if *current == it.function => {
                Tenancy::Of(it.tenant)
            }
            // Retention has removed the claim of its writer, and there is no later one.
            (None, Some(it)) => Tenancy::Of(it.tenant),
            _ => Tenancy::Unknown,
        }
    }
}
