//! Compares the stuck keys with what docs/limits.md says that a consumer can pass.

use std::collections::{BTreeMap, BTreeSet};

use super::case::{Case, Condition, DEFAULT_BUDGET, Key, OnFailure, Setting};
use super::limits::LIMITS;

/// The documented numbers are approximate, so this part of each must work.
const MARGIN: f64 = 0.85;
/// Up to this many of a tenant's stuck keys in a partition may be isolated one by one, unless it is paused or down.
const TENANT_KEYS_MIN: usize = 16;

/// The payloads that running turns may hold while they hang.
pub(super) fn hung_bytes_max() -> usize {
    (LIMITS.hung_mib * MARGIN * f64::from(1 << 20)) as usize
}

/// The records of keys that are stuck or may be given up, by partition and key.
#[derive(Default)]
pub(super) struct Backlog(BTreeMap<(u32, usize), u32>);

impl Backlog {
    pub(super) fn add(&mut self, partition: u32, key: usize) {
        *self.0.entry((partition, key)).or_default() += 1;
    }

    /// Whether they exceed the memory budget, or Kafka's commit metadata without an overflow log.
    /// A healthy key that is `given_up` has gone to the policy, so it counts as a rejected one.
    pub(super) fn exceeds_limits(
        &self,
        case: &Case,
        (keys, given_up): (&[Key], &BTreeSet<usize>),
        has_tenants: bool,
    ) -> bool {
        let parts = self.parts(case, (keys, given_up), has_tenants);
        let room = MARGIN * case.budget as f64 / DEFAULT_BUDGET as f64;
        let is_limited = case.has(Setting::KafkaLimit) && !case.has(Setting::Overflow);
        let fills_metadata = |partition| {
            fills_metadata(&parts.iter().filter(|it| it.partition == partition).collect::<Vec<_>>())
        };
        parts.iter().map(Part::used).sum::<f64>() > room
            || exceeds_equal_part(&parts, LIMITS.passed_keys.per_member * room)
            || is_limited
                && parts
                    .iter()
                    .map(|it| it.partition)
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .any(fills_metadata)
    }

    fn parts(
        &self,
        case: &Case,
        (keys, given_up): (&[Key], &BTreeSet<usize>),
        has_tenants: bool,
    ) -> Vec<Part> {
        let healthy = keys.iter().filter(|it| it.condition == Condition::Healthy);
        let healthy: BTreeSet<_> = healthy.map(|it| it.tenant).collect();
        let mut parts = BTreeMap::<_, Part>::new();
        for (&(partition, index), &records) in &self.0 {
            let Key { tenant, condition } = keys[index];
            let condition = match condition {
                Condition::Healthy if given_up.contains(&index) => Condition::Rejected,
                Condition::Healthy => continue,
                stuck => stuck,
            };
            if is_parked(case, condition) {
                continue;
            }
            let part = parts.entry((partition, has_tenants.then_some(tenant))).or_default();
            (part.partition, part.is_tenant) = (partition, has_tenants);
            part.keys += 1;
            part.records += records as usize;
            part.long_keys += usize::from(records > 1);
            part.has_healthy = !has_tenants || healthy.contains(&tenant);
            part.is_paused =
                matches!(condition, Condition::TenantPaused | Condition::TenantPostponed);
            part.is_down |= case.fails(condition) && case.has(Setting::Breaker);
        }
        parts.into_values().collect()
    }
}

/// The stuck keys of one tenant in one partition. Without tenants, all of the partition.
#[derive(Default)]
struct Part {
    partition: u32,
    is_tenant: bool,
    keys: usize,
    records: usize,
    /// Those of the keys that have several records.
    long_keys: usize,
    /// Healthy keys must pass them.
    has_healthy: bool,
    is_paused: bool,
    is_down: bool,
}

impl Part {
    /// Whether one cursor covers all its keys, and no healthy key needs to pass them.
    const fn is_covered(&self) -> bool {
        !self.has_healthy && (self.keys >= TENANT_KEYS_MIN || self.is_paused || self.is_down)
    }

    /// The fraction of the member's limits that it takes.
    fn used(&self) -> f64 {
        let keys = |keys: usize| keys as f64 / LIMITS.keys.per_member;
        let tenant = 1.0 / LIMITS.tenants.per_member;
        if !self.is_tenant {
            keys(self.keys)
        } else if self.has_healthy {
            tenant + keys(self.keys)
        } else if self.is_paused || self.is_down {
            tenant
        } else {
            keys(self.keys.min(TENANT_KEYS_MIN)).max(tenant)
        }
    }
}

/// Whether some tenant has more stuck keys than its part of `limit`. Tenants that are not paused get equal parts, or
/// less if that holds their stuck records. Those that are down get only what the others leave.
fn exceeds_equal_part(parts: &[Part], limit: f64) -> bool {
    let sharing = || parts.iter().filter(|it| it.is_tenant && !it.is_paused);
    sharing().filter(|it| it.has_healthy).any(|own| {
        let taken = |other: &Part| match own.is_down && !other.is_down {
            true => other.records + 1,
            false => other.records.min(own.keys) + 1,
        };
        sharing().map(taken).sum::<usize>() as f64 > limit
    })
}

fn fills_metadata(parts: &[&Part]) -> bool {
    let used = |it: &&Part| {
        let tenant = if it.is_tenant { 1.0 / LIMITS.tenants.on_kafka } else { 0.0 };
        let keys_max = if it.is_tenant && it.has_healthy {
            LIMITS.passed_keys.on_kafka
        } else {
            LIMITS.keys.on_kafka
        };
        let keys = it.long_keys as f64 / keys_max
            + (it.keys - it.long_keys) as f64 / LIMITS.single_keys.on_kafka;
        if it.is_covered() { tenant } else { tenant + keys }
    };
    let fills_part = |it: &&Part| {
        it.is_tenant
            && it.has_healthy
            && (it.keys * parts.len()) as f64 > LIMITS.passed_single_keys.on_kafka * MARGIN
    };
    // The consumer cannot know that a tenant has no healthy keys, so it gives the stuck ones cursors too.
    let covered = parts.iter().filter(|it| it.is_covered() && !it.is_paused);
    let split = covered.map(|it| it.long_keys as f64).sum::<f64>().min(LIMITS.passed_keys.on_kafka);
    parts.iter().map(used).sum::<f64>() + split / (2.0 * LIMITS.passed_keys.on_kafka) > MARGIN
        || parts.iter().any(fills_part)
}

/// Whether such a key moves to the park log as soon as it is in the way.
fn is_parked(case: &Case, condition: Condition) -> bool {
    let when_full = case.has(Setting::ParkWhenFull);
    match condition {
        Condition::Rejected => when_full || case.policy == OnFailure::Park,
        Condition::Failing | Condition::Unavailable => when_full && !case.has(Setting::Breaker),
        _ => false,
    }
}
