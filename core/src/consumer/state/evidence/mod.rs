//! Decides whether a record is to blame for its failures. It exists only with a circuit breaker.
//!
//! A record is to blame if it fails, then another turn of its tenant starts and succeeds, and then it starts and fails
//! again. Failures are numbered, and each turn notes the latest number when it starts.

mod history;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use self::history::{Distinct, History};
use super::running::{IdMap, Stamp};
use crate::consumer::config::Options;
use crate::failure::Failure;
use crate::runtime::later;
use crate::types::{GroupCursor, GroupKey, PartitionId};

/// How long a last attempt waits for a success, unless there is an outage.
const WAIT_MAX: Duration = Duration::from_secs(15 * 60);
/// A tenant may have too few keys for any other evidence, so each that fails lets it wait for this long.
const TENANT_WAIT_PER_GROUP: Duration = Duration::from_secs(60);
/// How often a last attempt is repeated while turns fail at random. If half of them do, that makes 2^-32.
const REPEATS_MAX: u32 = 32;
/// Behind a gateway, a record that crashes the dependency makes the others fail like itself. So among several calls
/// without an answer, a record must have failed this often right after a success.
const FRESH_FAILURES_MIN: u32 = 4;
/// Tenants or records that were failing before the last success are reported as an outage only after this long.
const REPORT_AFTER: Duration = Duration::from_secs(120);
/// An outage without any failure for this long is no longer reported.
const STALE_AFTER: Duration = Duration::from_secs(300);
/// Records and tenants that have not failed for this long may be forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(3600);

pub(super) struct Evidence {
    min_groups: usize,
    give_up_after: Duration,
    /// Under `until_end`, no new record will come that could succeed.
    awaits_records: bool,
    failures: u64,
    /// The number of that failure.
    last_unavailable: u64,
    /// The same, or of the last of `min_groups` failures in a row.
    last_outage: u64,
    failures_in_a_row: usize,
    all: History,
    /// Those that have failed, each with the time of its last failure.
    tenants: HashMap<GroupKey, (History, Instant)>,
    /// The failed record of each group, by the group's hash.
    records: IdMap<u64, Failing>,
    /// The number of entries at which old ones are removed.
    prune_at: usize,
}

struct Failing {
    partition: PartitionId,
    tenant: Option<GroupKey>,
    failed_at: Instant,
    /// Against the turns of its tenant, and against all. They are equal without tenants.
    own: Comparison,
    all: Comparison,
    /// When it was first to blame, and how often it was.
    blamed: Option<(Instant, u32)>,
    /// The streak in which it failed although it had started right after a success.
    failed_in: Option<u64>,
    /// How often it has.
    fresh_failures: u32,
    was_unanswered_with_others: bool,
    /// The number of that failure.
    last_unanswered: u64,
    /// When its last attempt failed for the first time.
    waits_since: Option<Instant>,
    repeats: u32,
}

/// What a [`History`] said about a record when its latest turn started.
#[derive(Clone, Copy)]
struct Comparison {
    /// The number of the failure that a success must follow.
    failure: u64,
    has_success: bool,
    were_several_failing: bool,
}

/// A turn with a transient failure.
#[derive(Clone, Copy)]
pub(super) struct Failed<'a> {
    pub(super) partition: PartitionId,
    pub(super) group: u64,
    pub(super) tenant: Option<&'a GroupKey>,
    pub(super) stamp: Stamp,
    pub(super) failure: &'a Failure,
    /// If it counts as an attempt, the policy applies.
    pub(super) is_last: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Finding {
    /// It is an attempt, unless a breaker is open.
    #[default]
    Ordinary,
    /// It is an attempt even then. The record has been to blame this often.
    Blamed { since: Instant, times: u32 },
    /// The last attempt waits for a success.
    InDoubt,
    /// The last attempt is repeated, because good records fail too.
    Random,
}

impl Evidence {
    pub(super) fn new(options: &Options) -> Option<Self> {
        let breaker = options.circuit_breaker?;
        Some(Self {
            min_groups: breaker.min_groups,
            give_up_after: breaker.give_up_after.unwrap_or(Duration::MAX),
            awaits_records: !options.until_end,
            failures: 0,
            last_unavailable: 0,
            last_outage: 0,
            failures_in_a_row: 0,
            all: History::default(),
            tenants: HashMap::new(),
            records: IdMap::default(),
            prune_at: 0,
        })
    }

    /// A turn starts. `group` returns the hash of its group.
    #[inline]
    pub(super) fn started(&mut self, stamp: &mut Stamp, group: impl FnOnce() -> u64) {
        (stamp.failures, stamp.follows_success) = (self.failures, self.all.streak().is_none());
        if !self.records.is_empty()
            && let Some(record) = self.records.get_mut(&group())
        {
            let tenant = record.tenant.as_ref().and_then(|name| self.tenants.get(name));
            record.own.started(tenant.map_or(&self.all, |it| &it.0));
            record.all.started(&self.all);
            stamp.is_first = false;
        }
    }

    #[inline]
    pub(super) fn succeeded(
        &mut self,
        stamp: Stamp,
        group: impl FnOnce() -> u64,
        tenant: Option<&GroupKey>,
    ) {
        let record = if self.records.is_empty() { None } else { self.records.remove(&group()) };
        // A failure that an outage has followed was not random.
        let failed_in = record.and_then(|it| it.failed_in).filter(|it| *it > self.last_outage);
        self.failures_in_a_row = 0;
        self.all.succeeded(stamp.failures, failed_in);
        if let Some((history, _)) = tenant.and_then(|name| self.tenants.get_mut(name)) {
            history.succeeded(stamp.failures, failed_in);
        }
    }

    pub(super) fn failed(&mut self, failed: Failed<'_>, now: Instant) -> Finding {
        self.prune(now);
        self.count(failed.failure);
        let Failed { group, stamp, failure, is_last, .. } = failed;
        let mut record =
            self.records.remove(&group).unwrap_or_else(|| Failing::new(failed, self.failures, now));
        let is_unanswered = failure.symptoms().is_unanswered;
        let was_refused = is_unanswered
            && std::mem::replace(&mut record.last_unanswered, self.failures)
                < self.last_unavailable;
        let breaks_again = is_unanswered && self.breaks_again(&record, group, was_refused);
        let is_blamed = breaks_again || record.own.has_success && !failure.is_unavailable();
        if is_blamed {
            record.blamed.get_or_insert((now, 0)).1 += 1;
        }
        // The errors of a record that is known to be bad say nothing about the others.
        let adds_doubt = record.blamed.is_none() || is_unanswered || failure.is_unavailable();
        self.add_to_histories(failed, adds_doubt, now);
        if stamp.follows_success && !failure.is_unavailable() {
            record.failed_in = Some(self.all.streak().map_or(self.failures, |it| it.first));
            record.fresh_failures += 1;
        }
        if is_last {
            record.waits_since.get_or_insert(now);
        }
        record.was_unanswered_with_others |= is_unanswered
            && self.all.streak().is_some_and(|it| it.unanswered_groups == Distinct::Several);
        let may_be_affected = is_last
            && record.was_unanswered_with_others
            && record.fresh_failures < FRESH_FAILURES_MIN
            && (self.awaits_records || !stamp.follows_success)
            && record.waited(now) < WAIT_MAX.min(self.give_up_after);
        let finding =
            if may_be_affected && !was_refused || !is_blamed && self.is_in_doubt(&record, now) {
                Finding::InDoubt
            } else if self.fails_at_random(failed.tenant)
                && record.repeats < REPEATS_MAX
                && record.waited(now) < WAIT_MAX
            {
                record.repeats += u32::from(is_last);
                Finding::Random
            } else {
                // A turn that starts after another has failed may only have met the start of an outage.
                let blamed =
                    record.blamed.filter(|_| breaks_again || is_blamed && stamp.follows_success);
                blamed.map_or(Finding::Ordinary, |(since, times)| Finding::Blamed { since, times })
            };
        record.own.failed(self.failures);
        record.all.failed(self.failures);
        record.failed_at = now;
        self.records.insert(group, record);
        finding
    }

    /// Whether the last calls for several groups of this tenant have got no answer.
    pub(super) fn is_unreachable(&self, tenant: Option<&GroupKey>) -> bool {
        let streak = self.history(tenant).streak();
        streak.is_some_and(|it| it.unanswered_groups == Distinct::Several)
            && !self.fails_at_random(tenant)
    }

    /// Whether records wait for an outage that is not that of one tenant.
    pub(super) fn is_outage(&self, now: Instant) -> bool {
        self.all.streak().is_some_and(|streak| {
            let is_sudden = streak.new_tenants == Distinct::Several && !self.all.fails_at_random();
            streak.is_outage
                && !matches!(streak.tenants, Distinct::One(_))
                && (is_sudden || later(streak.since, REPORT_AFTER) <= now)
                && now < later(streak.last_at, STALE_AFTER)
                && !self.records.is_empty()
        })
    }

    /// The group's failed record will not be retried.
    pub(super) fn forget(&mut self, group: u64) {
        self.records.remove(&group);
    }

    pub(super) fn release(&mut self, partition: PartitionId) {
        self.records.retain(|_, record| record.partition != partition);
    }

    const fn count(&mut self, failure: &Failure) {
        (self.failures, self.failures_in_a_row) = (self.failures + 1, self.failures_in_a_row + 1);
        if failure.is_unavailable() {
            self.last_unavailable = self.failures;
        }
        if failure.is_unavailable() || self.failures_in_a_row >= self.min_groups {
            self.last_outage = self.failures;
        }
    }

    /// Whether a call without an answer shows that its record crashes the dependency, although nothing has succeeded.
    /// `was_refused`: the dependency has been unavailable since the record's previous such call.
    fn breaks_again(&self, record: &Failing, group: u64, was_refused: bool) -> bool {
        let is_only =
            self.all.streak().is_some_and(|it| it.unanswered_groups == Distinct::One(group));
        match record.blamed {
            None => was_refused && is_only,
            Some((_, 1)) => was_refused,
            // The backoff can be longer than a restart, so that no call is refused.
            Some(_) => was_refused || is_only,
        }
    }

    fn history(&self, tenant: Option<&GroupKey>) -> &History {
        tenant.and_then(|name| self.tenants.get(name)).map_or(&self.all, |it| &it.0)
    }

    fn fails_at_random(&self, tenant: Option<&GroupKey>) -> bool {
        self.all.fails_at_random() || self.history(tenant).fails_at_random()
    }

    fn add_to_histories(
        &mut self,
        Failed { group, tenant, failure, .. }: Failed<'_>,
        adds_doubt: bool,
        now: Instant,
    ) {
        let own = tenant.map(|name| {
            let (history, failed_at) =
                self.tenants.entry(name.clone()).or_insert_with(|| (History::default(), now));
            *failed_at = now;
            history
        });
        if !adds_doubt {
            return;
        }
        let is_new_tenant = own.as_ref().is_some_and(|it| it.streak().is_none());
        for history in own.into_iter().chain([&mut self.all]) {
            let streak = history.failed(self.failures, now);
            if streak.groups.len() < self.min_groups && !streak.groups.contains(&group) {
                streak.groups.push(group);
            }
            if failure.symptoms().is_unanswered {
                streak.unanswered_groups.add(group);
            }
            if tenant.is_some() {
                streak.tenants.add(GroupCursor::hash_of(tenant));
            }
            if is_new_tenant {
                streak.new_tenants.add(GroupCursor::hash_of(tenant));
            }
            streak.is_outage |= failure.is_unavailable()
                || streak.groups.len() >= self.min_groups
                || streak.unanswered_groups == Distinct::Several;
        }
    }

    fn is_in_doubt(&self, record: &Failing, now: Instant) -> bool {
        let (own, waited) = (self.history(record.tenant.as_ref()), record.waited(now));
        let doubts = |comparison: Comparison, history: &History| {
            let do_several_fail = comparison.were_several_failing || history.failing_groups() > 1;
            // A turn that began in an outage can fail after its end.
            let is_outage = history.has_passed(comparison.failure)
                || history.streak().is_some_and(|it| it.is_outage);
            !comparison.has_success
                && do_several_fail
                && (is_outage || self.awaits_records && waited < WAIT_MAX)
        };
        let is_small_tenant = record.tenant.is_some()
            && own.streak().is_some_and(|it| {
                now < later(it.since, TENANT_WAIT_PER_GROUP * it.groups.len() as u32)
            });
        is_small_tenant
            || waited < self.give_up_after
                && (doubts(record.own, own) || doubts(record.all, &self.all))
    }

    /// A tenant's history outlives its records, and a record can leave without a turn.
    fn prune(&mut self, now: Instant) {
        if self.records.len() + self.tenants.len() > self.prune_at {
            self.records.retain(|_, record| now < later(record.failed_at, FORGET_AFTER));
            self.tenants.retain(|_, (_, failed_at)| now < later(*failed_at, FORGET_AFTER));
            self.prune_at = 2 * (self.records.len() + self.tenants.len()).max(512);
        }
    }
}

impl Failing {
    fn new(failed: Failed<'_>, number: u64, now: Instant) -> Self {
        let comparison =
            Comparison { failure: number, has_success: false, were_several_failing: false };
        Self {
            partition: failed.partition,
            tenant: failed.tenant.cloned(),
            failed_at: now,
            own: comparison,
            all: comparison,
            blamed: None,
            failed_in: None,
            fresh_failures: 0,
            was_unanswered_with_others: false,
            last_unanswered: number,
            waits_since: None,
            repeats: 0,
        }
    }

    fn waited(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.waits_since.unwrap_or(now))
    }
}

impl Comparison {
    fn started(&mut self, history: &History) {
        self.has_success = history.has_passed(self.failure);
        self.were_several_failing = history.failing_groups() > 1;
    }

    /// A success counts against one failure.
    const fn failed(&mut self, number: u64) {
        if self.has_success {
            (self.failure, self.has_success) = (number, false);
        }
    }
}
