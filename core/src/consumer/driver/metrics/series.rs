//! Turns a status and the measured durations into updates of the metrics.

use std::mem;
use std::time::Instant;

use super::tenants::WaitingTenants;
use super::updates::Updates;
use crate::consumer::report::{HealthProblem, PartitionStatus, Status, Summary};
use crate::consumer::span::failure_name;
use crate::consumer::state::{Measured, Now, TOP_GROUPS};
use crate::metrics::names::{self, label};
use crate::metrics::{Distribution, Labels, Metric};
use crate::sorted_map::SortedMap;
use crate::types::{Offset, PartitionId};

/// The series of one member.
pub(super) struct Series {
    /// For counters and histograms, to which all members of the process add.
    shared: Labels,
    /// For gauges.
    member: Labels,
    /// The same without the log, which each partition names itself.
    partition_base: Labels,
    published: Summary,
    partitions: SortedMap<PartitionId, PartitionSeries>,
    waiting_tenants: WaitingTenants,
}

struct PartitionSeries {
    labels: Labels,
    /// The oldest unfinished record, and when it was first seen.
    oldest: Option<(Offset, Instant)>,
}

type PartitionGauge = (&'static Metric, fn(&PartitionStatus, f64) -> f64);

/// Each gets the status and the stall time.
const PARTITION_GAUGES: [PartitionGauge; 12] = [
    (names::OWNED, |_, _| 1.0),
    (names::LAG, |it, _| it.lag.unwrap_or_else(|| window_span(it)) as f64),
    (names::UNFINISHED, |it, _| it.unfinished as f64),
    (names::WINDOW_SPAN, |it, _| window_span(it) as f64),
    // A custom executor reports no age. The stall time is a lower bound.
    (names::OLDEST_AGE, |it, stalled| it.oldest_age.map_or(stalled, |age| age.as_secs_f64())),
    (names::STALL_TIME, |_, stalled| stalled),
    (names::COMMIT_AGE, |it, _| it.commit_age.as_secs_f64()),
    (names::DEAD_LETTERS, |it, _| it.dead_letters as f64),
    (names::PARK_RETENTION_USED, |partition, _| {
        f64::from(partition.park_retention_percent.unwrap_or(0)) / 100.0
    }),
    (names::OUTPUTS_UNSENT, |it, _| it.outputs_unsent as f64),
    (names::PARTITION_BLOCKED, |it, _| f64::from(it.blocked)),
    (names::PARTITION_PAUSED, |it, _| f64::from(it.paused)),
];

impl Series {
    /// `log` is set if the subscription has only one.
    pub(super) fn new(subscription: &str, log: Option<String>, member: u32) -> Self {
        let base = Labels::default().with(label::SUBSCRIPTION, subscription.to_owned());
        let shared = log.map_or_else(|| base.clone(), |log| base.with(label::LOG, log));
        Self {
            member: shared.with(label::MEMBER, member.to_string()),
            partition_base: base.with(label::MEMBER, member.to_string()),
            shared,
            published: Summary::default(),
            partitions: SortedMap::new(),
            waiting_tenants: WaitingTenants::default(),
        }
    }

    pub(super) fn add_status(&mut self, status: &Status, (now, wall): Now, updates: &mut Updates) {
        self.add_counters(&status.counters, updates);
        self.add_gauges(status, updates);
        self.add_tenants(status, updates);
        for ((tenant, state), count) in self.waiting_tenants.changes(status) {
            let labels = self.member.with(label::TENANT, tenant).with(label::STATE, state);
            updates.set(names::WAITING_TENANTS, &labels, count as f64);
        }
        self.add_partitions(&status.partitions, now, updates);
        updates.set(names::LAST_UPDATE, &self.member, wall.as_millis() as f64 / 1e3);
    }

    pub(super) fn add_measured(&self, measured: &Measured, updates: &mut Updates) {
        updates.increment(names::RETRIES, &self.shared, measured.retries);
        updates.increment(names::GROUP_FAILURES, &self.shared, measured.group_failures);
        updates.record(names::QUEUE, &self.shared, &measured.queue);
        updates.record(names::END_TO_END, &self.shared, &measured.end_to_end);
        let (process, commit) = (
            self.shared.operation("process", "process"),
            self.shared.operation("commit", "settle"),
        );
        updates.record(names::PROCESS, &process, &Distribution::default());
        updates.record(names::OPERATION, &commit, &Distribution::default());
        for (end, durations) in &measured.turns {
            let labels = match failure_name(*end) {
                None => process.clone(),
                Some(name) => process.with(label::ERROR, name),
            };
            updates.record(names::PROCESS, &labels, durations);
        }
        for (error, durations) in &measured.commits {
            let labels = match error {
                None => commit.clone(),
                Some(kind) => commit.with(label::ERROR, format!("{kind:?}")),
            };
            updates.record(names::OPERATION, &labels, durations);
        }
    }

    pub(super) fn add_workers(&self, count: usize, busy_seconds: u64, updates: &mut Updates) {
        updates.set(names::WORKERS, &self.member, count as f64);
        updates.increment(names::WORKERS_BUSY, &self.shared, busy_seconds);
    }

    fn add_counters(&mut self, now: &Summary, updates: &mut Updates) {
        let before = mem::replace(&mut self.published, now.clone());
        let mut add = |metric, labels: &Labels, count: fn(&Summary) -> u64| {
            updates.increment(metric, labels, count(now) - count(&before));
        };
        let (shared, outcome) = (&self.shared, |it| self.shared.with(label::OUTCOME, it));
        add(names::CONSUMED, &shared.operation("process", "process"), |it| it.records_done);
        add(names::TURNS, &outcome("done"), |it| it.turns_done);
        add(names::TURNS, &outcome("failed"), |it| {
            it.turns_failed - it.turns_panicked - it.turns_timed_out
        });
        add(names::TURNS, &outcome("panicked"), |it| it.turns_panicked);
        add(names::TURNS, &outcome("timed_out"), |it| it.turns_timed_out);
        add(names::TURNS, &outcome("cancelled"), |it| it.turns_cancelled - it.deliveries_abandoned);
        add(names::TURNS, &outcome("abandoned"), |it| it.deliveries_abandoned);
        add(names::TURNS, &outcome("postponed"), |it| it.turns_postponed);
        add(names::COMMITS, &outcome("done"), |it| it.commits);
        add(names::COMMITS, &outcome("failed"), |it| it.commits_failed);
        add(names::ISOLATIONS, shared, |it| it.isolations);
        add(names::SKIPPED, shared, |it| it.records_skipped);
        add(names::DEAD_LETTERED, shared, |it| it.records_dead);
        add(names::PARKED, shared, |it| it.records_parked);
        add(names::FILTERED, shared, |it| it.records_filtered);
        add(names::OUTDATED, shared, |it| it.records_outdated);
        add(names::REDRIVEN, shared, |it| it.records_redriven);
        add(names::OUTPUTS_SENT, shared, |it| it.outputs_sent);
    }

    fn add_gauges(&self, status: &Status, updates: &mut Updates) {
        let Status { health, groups, usage, hottest, .. } = status;
        let has = |problem| usize::from(health.problems.contains(&problem));
        let is_failing = |it: &_| matches!(it, HealthProblem::TurnsFailing { .. });
        for (metric, value) in [
            (names::LIVE, usize::from(health.live)),
            (names::READY, usize::from(health.ready)),
            (names::PAUSED, has(HealthProblem::Paused)),
            (names::CIRCUIT_OPEN, has(HealthProblem::CircuitOpen)),
            (names::TURNS_FAILING, usize::from(health.problems.iter().any(is_failing))),
            (names::COMMITS_FAILING, has(HealthProblem::CommitsFailing)),
            (names::ACTIVE, groups.active),
            (names::ISOLATED, groups.isolated),
            (names::OVERDUE, groups.overdue),
            (names::RETRYING, groups.retrying),
            (names::NEAR_RETRY_LIMIT, groups.near_retry_limit),
        ] {
            updates.set(metric, &self.member, value as f64);
        }
        updates.set(names::DELAY, &self.member, status.delay.unwrap_or_default().as_secs_f64());
        for (state, count) in [
            ("running", groups.running),
            ("ready", groups.ready),
            ("waiting", groups.waiting),
            ("deferred", groups.deferred),
            ("blocked", groups.blocked),
            ("parked", groups.parked),
            ("at_barrier", groups.at_barrier),
        ] {
            updates.set(names::GROUPS, &self.member.with(label::STATE, state), count as f64);
        }
        for (resource, used, limit) in [
            ("turns", usage.turns as u64, usage.turns_max as u64),
            ("records", usage.records, usage.records_max),
            ("bytes", usage.bytes, usage.bytes_max),
        ] {
            let labels = self.member.with(label::RESOURCE, resource);
            updates.set(names::USAGE, &labels, used as f64);
            updates.set(names::LIMIT, &labels, limit as f64);
        }
        for rank in 1..=TOP_GROUPS {
            let rate = hottest.get(rank - 1).and_then(|group| group.records_per_second);
            let labels = self.member.with(label::RANK, rank.to_string());
            updates.set(names::TOP_RATE, &labels, rate.unwrap_or_default());
        }
    }

    fn add_tenants(&self, status: &Status, updates: &mut Updates) {
        let counts = status.tenant_counts;
        for (state, count) in [
            ("active", counts.active),
            ("limited", counts.limited),
            ("paused", counts.paused),
            ("circuit_open", counts.circuit_open),
        ] {
            updates.set(names::TENANTS, &self.member.with(label::STATE, state), count as f64);
        }
        for rank in 1..=TOP_GROUPS {
            let groups = status.tenants.get(rank - 1).map_or(0, |tenant| tenant.groups);
            let labels = self.member.with(label::RANK, rank.to_string());
            updates.set(names::TOP_TENANTS, &labels, groups as f64);
        }
    }

    fn add_partitions(&mut self, owned: &[PartitionStatus], now: Instant, updates: &mut Updates) {
        let mut before = mem::take(&mut self.partitions);
        for status in owned {
            let mut series = before.remove(&status.partition).unwrap_or_else(|| {
                let number = status.partition.number().to_string();
                let labels = self.partition_base.with(label::LOG, status.log.clone());
                PartitionSeries { labels: labels.with(label::PARTITION, number), oldest: None }
            });
            let same = series.oldest.filter(|(offset, _)| Some(*offset) == status.oldest_offset);
            series.oldest = same.or_else(|| Some((status.oldest_offset?, now)));
            let since = series.oldest.map_or(now, |(_, since)| since);
            let stalled = now.saturating_duration_since(since).as_secs_f64();
            for (metric, value) in PARTITION_GAUGES {
                updates.set(metric, &series.labels, value(status, stalled));
            }
            self.partitions.insert(status.partition, series);
        }
        // A series cannot be removed from a recorder. Zero leaves sums and maxima over all members correct.
        for revoked in before.values() {
            PARTITION_GAUGES.iter().for_each(|(it, _)| updates.set(it, &revoked.labels, 0.0));
        }
    }
}

const fn window_span(partition: &PartitionStatus) -> u64 {
    partition.position.get().saturating_sub(partition.committed.get())
}
