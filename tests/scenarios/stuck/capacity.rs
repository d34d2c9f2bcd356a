//! Compares the stuck keys with what docs/limits.md says that a consumer can pass.

use std::collections::{BTreeMap, BTreeSet};

use super::case::{Case, Condition, Key, OnFailure, Setting};

/// The documented numbers are approximate, so this part of each must work.
const MARGIN: f64 = 0.85;
const KEYS_PER_BUDGET_RECORD: f64 = 0.75;
const LOAN_MARGIN: f64 = 0.9;
const KEYS_PER_TENANT: usize = 2;
/// Up to this many of a tenant's stuck keys in a partition may be isolated one by one, unless it is paused or down.
const TENANT_KEYS_MIN: usize = 16;
/// What fits into Kafka's commit metadata, for each partition.
const KAFKA_KEYS: f64 = 110.0;
const KAFKA_TENANTS: f64 = 30.0;
const KAFKA_TENANT_KEYS: f64 = 45.0;
const KAFKA_GAPS: f64 = 1_000.0;
/// The gaps that all isolated tenants have together, in equal parts.
const KAFKA_TENANT_GAPS: f64 = 700.0;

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
        let cursors: usize = parts.iter().map(Part::cursors).sum();
        let is_limited = case.has(Setting::KafkaLimit) && !case.has(Setting::Overflow);
        let fills_metadata = |partition| {
            fills_metadata(&parts.iter().filter(|it| it.partition == partition).collect::<Vec<_>>())
        };
        cursors as f64 > case.budget as f64 * KEYS_PER_BUDGET_RECORD * MARGIN
            || lacks_loans(&parts, case.budget)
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
            let fails = match condition {
                Condition::Failing | Condition::Unavailable => true,
                Condition::Hung => case.has(Setting::TurnTimeout),
                _ => false,
            };
            (part.partition, part.is_tenant) = (partition, has_tenants);
            part.keys += 1;
            part.records += records as usize;
            part.long_keys += usize::from(records > 1);
            part.has_healthy = !has_tenants || healthy.contains(&tenant);
            part.is_paused =
                matches!(condition, Condition::TenantPaused | Condition::TenantPostponed);
            part.is_down |= fails && case.has(Setting::Breaker);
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

    /// What it takes of the keys that the budget can isolate.
    fn cursors(&self) -> usize {
        if !self.is_tenant {
            self.keys
        } else if self.has_healthy {
            KEYS_PER_TENANT + self.keys
        } else if self.is_paused || self.is_down {
            KEYS_PER_TENANT
        } else {
            self.keys.clamp(KEYS_PER_TENANT, TENANT_KEYS_MIN)
        }
    }
}

/// Whether some tenant has more stuck keys than its part of the loans. All that are not paused ask for one.
fn lacks_loans(parts: &[Part], budget: u64) -> bool {
    let borrowers = || parts.iter().filter(|it| it.is_tenant && !it.is_paused);
    let (budget, cursors) = (budget as f64, parts.len() as f64);
    let lendable = (budget * 13.0 / 16.0 - cursors.max(budget / 8.0)) * LOAN_MARGIN;
    borrowers().filter(|it| it.has_healthy).any(|own| {
        // A tenant asks for twice what it holds, and keeps up to twice that. Those that are down get only what the others leave.
        let taken = |other: &Part| match own.is_down && !other.is_down {
            true => 4 * other.records,
            false => (2 * other.records).min(own.keys + 1),
        };
        borrowers().map(taken).sum::<usize>() as f64 > lendable
    })
}

fn fills_metadata(parts: &[&Part]) -> bool {
    let used = |it: &&Part| {
        let tenant = if it.is_tenant { 1.0 / KAFKA_TENANTS } else { 0.0 };
        let keys_max = if it.is_tenant && it.has_healthy { KAFKA_TENANT_KEYS } else { KAFKA_KEYS };
        let keys = it.long_keys as f64 / keys_max + (it.keys - it.long_keys) as f64 / KAFKA_GAPS;
        if it.is_covered() { tenant } else { tenant + keys }
    };
    let fills_part = |it: &&Part| {
        it.is_tenant
            && it.has_healthy
            && (it.keys * parts.len()) as f64 > KAFKA_TENANT_GAPS * MARGIN
    };
    // The consumer cannot know that a tenant has no healthy keys, so it gives the stuck ones cursors too.
    let covered = parts.iter().filter(|it| it.is_covered() && !it.is_paused);
    let split = covered.map(|it| it.long_keys as f64).sum::<f64>().min(KAFKA_TENANT_KEYS);
    parts.iter().map(used).sum::<f64>() + split / (2.0 * KAFKA_TENANT_KEYS) > MARGIN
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
