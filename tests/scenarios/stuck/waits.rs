//! The rule of progress: a healthy record starts within [`START_WITHIN`], not counting the time of an [`Excuse`].
//!
//! It knows the settings, the sends and the handler's calls. From the consumer it takes only what an operator would
//! see: its health, its warnings and `explain`.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::capacity::hung_bytes_max;
use super::case::{Case, Condition, GIVE_UP_AFTER, Key, Setting, TURN_TIMEOUT};
use super::ledger::Ledger;

pub(super) const START_WITHIN: Duration = Duration::from_secs(30);
/// Beyond the documented limits, a record starts or health reports the stall within this time.
const REPORT_WITHIN: Duration = Duration::from_secs(90);
/// An open breaker that has tried no new key for this long is not searching.
const PROBE_GAP: Duration = Duration::from_secs(2);
/// The same for a tenant that shares its probes with all others that are down.
const SHARED_PROBE_GAP: Duration = Duration::from_secs(62);
/// The documented intervals of probes while a key has not been tried: without tenants, and with them.
const PROBE_EVERY: Duration = Duration::from_millis(200);
const TENANT_PROBE_EVERY: Duration = Duration::from_millis(800);
/// Longer than the default retries of a record.
const RETRY_GAP: Duration = Duration::from_secs(15);

/// The only reasons for which a healthy record may wait longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    /// Hung turns have every worker. With tenants, so many hang that each halving has used up the reserve.
    WorkersHung,
    /// Hung turns of its own tenant have all the workers that this tenant may use.
    OwnTenantHung,
    /// The record is a suspect after five kills, and waits for its turn among hung suspects.
    Suspect,
    /// The breaker of its own tenant, or of a consumer without tenants, still finds failing keys that it had not tried.
    /// This ends when the breaker has had the time to probe each stuck key once.
    BreakerSearches,
    /// The stuck keys exceed the documented limits. Health lists the stall, or a warning has said that the record's
    /// own tenant is down.
    LimitReported,
    /// The stuck keys exceed the documented limits, and the consumer still reaches new ones as others are parked.
    LimitDrains,
}

/// A healthy record that has waited too long.
pub(super) struct Overdue {
    pub(super) key: usize,
    pub(super) number: u32,
    pub(super) rule: &'static str,
}

/// What holds at a tick.
#[derive(Clone, Copy)]
pub(super) struct Facts {
    pub(super) has_tenants: bool,
    pub(super) exceeds_limits: bool,
    pub(super) health_reports: bool,
    /// The crash guard is active. Its suspects count as running while they wait.
    pub(super) is_guarded: bool,
    /// The consumer's breaker is open.
    pub(super) is_outage: bool,
}

/// Times are measured from the start of the run.
pub(super) struct Waits {
    case: Case,
    tenants: Vec<Tenant>,
    /// The keys that the current member has called the handler for.
    tried: Vec<bool>,
    /// When it last began a stuck key for the first time, and one whose failure a breaker counts.
    reached_at: Option<Duration>,
    probed_at: Option<Duration>,
    succeeded_at: Duration,
    /// The records in the current member's hung turns, and whether their payloads have exceeded the documented limit.
    hung_records: usize,
    exceeds_hung_bytes: bool,
    /// The keys that have gone to the policy with the backlog of an outage.
    given_up: Vec<bool>,
    excuses: BTreeSet<Excuse>,
    /// Whether the last tick excused every waiting record for a reason that does not pass.
    is_lasting: bool,
    /// Whether the last tick excused a record with [`Excuse::BreakerSearches`].
    is_searching: bool,
    longest: Duration,
}

#[derive(Clone, Default)]
struct Tenant {
    /// Advances while its records wait without an excuse.
    clock: Duration,
    /// Its healthy records that may not have started, in the order of their sends.
    owed: VecDeque<Owed>,
    hung: usize,
    hung_keys: usize,
    /// The time that its breaker needs to probe each stuck key once, and how much of it the current member has used.
    search_max: Duration,
    searched: Duration,
    is_reported_down: bool,
    probed_at: Option<Duration>,
    succeeded_at: Duration,
}

#[derive(Clone, Copy)]
struct Owed {
    key: usize,
    number: u32,
    since: Duration,
}

impl Waits {
    pub(super) fn new(case: &Case, keys: &[Key]) -> Self {
        let mut tenants = vec![Tenant::default(); case.tenants()];
        let every = if case.has(Setting::Tenants) { TENANT_PROBE_EVERY } else { PROBE_EVERY };
        for key in keys.iter().filter(|it| it.condition != Condition::Healthy) {
            let is_hung = key.condition == Condition::Hung;
            tenants[key.tenant].hung_keys += usize::from(is_hung);
            tenants[key.tenant].search_max += if is_hung { TURN_TIMEOUT } else { every };
        }
        Self {
            case: case.clone(),
            tenants,
            tried: vec![false; keys.len()],
            reached_at: None,
            probed_at: None,
            succeeded_at: Duration::ZERO,
            hung_records: 0,
            exceeds_hung_bytes: false,
            given_up: vec![false; keys.len()],
            excuses: BTreeSet::new(),
            is_lasting: false,
            is_searching: false,
            longest: Duration::ZERO,
        }
    }

    pub(super) fn owe(&mut self, tenant: usize, key: usize, number: u32) {
        let tenant = &mut self.tenants[tenant];
        tenant.owed.push_back(Owed { key, number, since: tenant.clock });
    }

    /// A new member has the full time for each record.
    pub(super) fn member_started(&mut self) {
        self.tried.fill(false);
        (self.hung_records, self.exceeds_hung_bytes) = (0, false);
        for tenant in &mut self.tenants {
            (tenant.hung, tenant.is_reported_down) = (0, false);
            tenant.searched = Duration::ZERO;
            tenant.owed.iter_mut().for_each(|it| it.since = tenant.clock);
        }
    }

    /// A turn of a stuck key has begun.
    pub(super) fn began(&mut self, index: usize, key: Key, records: usize, now: Duration) {
        let tenant = &mut self.tenants[key.tenant];
        if key.condition == Condition::Hung {
            tenant.hung += 1;
            self.hung_records += records;
            self.exceeds_hung_bytes |=
                self.hung_records * self.case.record_bytes > hung_bytes_max();
        }
        if std::mem::replace(&mut self.tried[index], true) {
            return;
        }
        self.reached_at = Some(now);
        // A probe cannot know how its key will fail.
        if self.case.has(Setting::Breaker) {
            (tenant.probed_at, self.probed_at) = (Some(now), Some(now));
        }
    }

    pub(super) fn succeeded(&mut self, tenant: usize, now: Duration) {
        (self.tenants[tenant].succeeded_at, self.succeeded_at) = (now, now);
    }

    /// The key's records are no longer owed. Returns whether its own breaker has had an outage that allows this.
    pub(super) fn give_up(&mut self, key: usize, tenant: usize, now: Duration) -> bool {
        self.given_up[key] = true;
        let has_tenants = self.case.has(Setting::Tenants);
        let since = if has_tenants { self.tenants[tenant].succeeded_at } else { self.succeeded_at };
        now >= since + GIVE_UP_AFTER && self.can_open_breaker(tenant, has_tenants)
    }

    /// A warning has said that the tenant's breaker is open.
    pub(super) fn reported_down(&mut self, tenant: usize) {
        self.tenants[tenant].is_reported_down = true;
    }

    /// The tenant's first waiting record is a suspect, so its records have the full time again.
    pub(super) fn excuse_suspect(&mut self, tenant: usize) {
        let tenant = &mut self.tenants[tenant];
        tenant.owed.iter_mut().for_each(|it| it.since = tenant.clock);
        self.excuses.insert(Excuse::Suspect);
    }

    pub(super) fn hang_ended(&mut self, tenant: usize, records: usize) {
        self.tenants[tenant].hung -= 1;
        self.hung_records -= records;
    }

    /// Counts the time `passed`, in which a member ran.
    pub(super) fn tick(
        &mut self,
        (now, passed): (Duration, Duration),
        mut facts: Facts,
        ledger: &Ledger,
    ) -> Result<(), Overdue> {
        facts.exceeds_limits |= self.exceeds_hung_bytes;
        facts.exceeds_limits &= !self.case.has(Setting::NoExcuses);
        let all_hung = || self.tenants.iter().map(|it| self.hung(it, facts));
        let (hung, hung_tenants) = (all_hung().sum(), all_hung().filter(|it| *it > 0).count());
        (self.is_lasting, self.is_searching) = (true, false);
        for index in 0..self.tenants.len() {
            let owed = &mut self.tenants[index].owed;
            while owed
                .front()
                .is_some_and(|it| self.given_up[it.key] || ledger.has_started(it.key, it.number))
            {
                owed.pop_front();
            }
            let Some(&Owed { key, number, since }) = owed.front() else { continue };
            let excuse = self
                .excuse_by_workers(index, (hung, hung_tenants), facts)
                .or_else(|| self.excuse_by_failures(index, now, facts))
                .filter(|_| !self.case.has(Setting::NoExcuses));
            if excuse == Some(Excuse::BreakerSearches) {
                self.is_searching = true;
                let slowdown = self.probe_gap(index, facts).div_duration_f64(PROBE_GAP);
                self.tenants[index].searched += passed.div_f64(slowdown);
            }
            self.excuses.extend(excuse);
            self.is_lasting &=
                !matches!(excuse, None | Some(Excuse::BreakerSearches | Excuse::LimitDrains));
            let clock = &mut self.tenants[index].clock;
            *clock += if excuse.is_some() { Duration::ZERO } else { passed };
            let waited = *clock - since;
            if facts.exceeds_limits && waited > REPORT_WITHIN {
                return Err(Overdue { key, number, rule: "a stall is not reported" });
            } else if !facts.exceeds_limits && waited > START_WITHIN {
                return Err(Overdue { key, number, rule: "a healthy record waits" });
            }
            self.longest = self.longest.max(waited);
        }
        Ok(())
    }

    /// How many healthy records have not started.
    pub(super) fn waiting(&self, ledger: &Ledger) -> usize {
        let owed = self.tenants.iter().flat_map(|it| &it.owed);
        owed.filter(|it| !ledger.has_started(it.key, it.number)).count()
    }

    /// Whether nothing waited at the last tick.
    pub(super) fn is_settled(&self) -> bool {
        self.tenants.iter().all(|it| it.owed.is_empty())
    }

    pub(super) const fn is_lasting(&self) -> bool {
        self.is_lasting
    }

    pub(super) const fn is_searching(&self) -> bool {
        self.is_searching
    }

    pub(super) const fn excuses(&self) -> &BTreeSet<Excuse> {
        &self.excuses
    }

    /// The longest wait without an excuse.
    pub(super) const fn longest(&self) -> Duration {
        self.longest
    }

    /// The workers that the tenant's hung keys take.
    fn hung(&self, tenant: &Tenant, facts: Facts) -> usize {
        match (facts.is_guarded, facts.has_tenants) {
            (false, _) => tenant.hung,
            (true, false) => tenant.hung_keys,
            (true, true) => tenant.hung_keys.min(self.tenant_limit()),
        }
    }

    fn tenant_limit(&self) -> usize {
        let workers = self.case.concurrency;
        self.case.tenant_concurrency.unwrap_or(workers - workers / 16)
    }

    fn excuse_by_workers(
        &self,
        tenant: usize,
        (hung, hung_tenants): (usize, usize),
        facts: Facts,
    ) -> Option<Excuse> {
        let workers = self.case.concurrency;
        if !facts.has_tenants {
            return (hung >= workers).then_some(Excuse::WorkersHung);
        }
        let (reserve, limit) = (workers / 16, self.tenant_limit());
        let own = self.hung(&self.tenants[tenant], facts);
        if own >= limit || own > 0 && hung >= workers - reserve {
            return Some(Excuse::OwnTenantHung);
        }
        let survived = (workers - reserve).div_ceil(limit) + reserve.ilog2() as usize;
        (hung >= workers && hung_tenants > survived).then_some(Excuse::WorkersHung)
    }

    fn excuse_by_failures(&self, tenant: usize, now: Duration, facts: Facts) -> Option<Excuse> {
        let within = |at: Option<Duration>, gap| at.is_some_and(|at| now <= at + gap);
        let probed_at =
            if facts.has_tenants { self.tenants[tenant].probed_at } else { self.probed_at };
        let search_max = match facts.has_tenants {
            true => self.tenants[tenant].search_max,
            false => self.tenants.iter().map(|it| it.search_max).sum(),
        };
        if facts.exceeds_limits && (facts.health_reports || self.tenants[tenant].is_reported_down) {
            Some(Excuse::LimitReported)
        } else if within(probed_at, self.probe_gap(tenant, facts))
            && self.tenants[tenant].searched < search_max
            && self.can_open_breaker(tenant, facts.has_tenants)
        {
            Some(Excuse::BreakerSearches)
        } else {
            (facts.exceeds_limits && within(self.reached_at, RETRY_GAP))
                .then_some(Excuse::LimitDrains)
        }
    }

    fn probe_gap(&self, tenant: usize, facts: Facts) -> Duration {
        let shares_probes = facts.is_outage && self.tenants[tenant].is_reported_down;
        if shares_probes { SHARED_PROBE_GAP } else { PROBE_GAP }
    }

    /// Whether keys that share a breaker with this tenant fail in a way that it counts.
    fn can_open_breaker(&self, tenant: usize, has_tenants: bool) -> bool {
        let mut sets = self.case.sets.iter();
        sets.any(|set| {
            self.case.fails(set.condition) && (!has_tenants || set.tenants.contains(&tenant))
        })
    }
}
