//! Which settings a subscription's own topic needs, given its sources.

use std::fmt;
use std::num::NonZeroU32;

use procession_core::production::Role;

use super::facts::Facts;

const CLEANUP: &str = "cleanup.policy";
const RETAIN_MS: &str = "retention.ms";
const RETAIN_BYTES: &str = "retention.bytes";
const SIZE: &str = "max.message.bytes";
const IN_SYNC: &str = "min.insync.replicas";
const UNLIMITED: i64 = -1;
/// The brokers' default of [`SIZE`].
const SIZE_DEFAULT: i64 = 1_048_588;
/// Room for the headers of a parked record, and for a record of progress.
const HEADROOM: i64 = 64 << 10;
/// Hosted services charge for partitions, and little is parked.
const PARK_PARTITIONS_MAX: NonZeroU32 = NonZeroU32::new(8).unwrap();
/// A running member rewrites the progress that it needs, so this only has to outlast a downtime.
const PROGRESS_RETAIN_MS_MIN: i64 = 30 * 24 * 3600 * 1000;

/// Takes the highest settings among the sources, so that a parked record is as durable as it was in its source.
pub(super) struct Needs {
    role: Role,
    partitions: NonZeroU32,
    replicas: u16,
    in_sync: i64,
    /// A source sets `min.insync.replicas` itself. An inherited value is not copied, because some services forbid that.
    overrides_in_sync: bool,
    record_bytes: i64,
    /// The size limit of a source cannot be read.
    guesses_size: bool,
    progress_retain_ms: i64,
}

/// A property of an existing topic that does not fit.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Misfit {
    pub(super) name: &'static str,
    pub(super) wanted: String,
    found: String,
    pub(super) severity: Severity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Severity {
    /// Parked records or controls would be deleted, or the consumer could not run.
    Refuse,
    Warn,
}

impl Needs {
    pub(super) fn new(role: Role, sources: &[Facts]) -> Self {
        let mut needs = Self {
            role,
            partitions: NonZeroU32::MIN,
            replicas: 1,
            in_sync: 1,
            overrides_in_sync: false,
            record_bytes: 0,
            guesses_size: false,
            progress_retain_ms: PROGRESS_RETAIN_MS_MIN,
        };
        for Facts { partitions, replicas, config, .. } in sources {
            needs.partitions = needs.partitions.max(*partitions);
            needs.replicas = needs.replicas.max(*replicas);
            needs.in_sync = needs.in_sync.max(config.number(IN_SYNC).unwrap_or(1));
            needs.overrides_in_sync |= config.overrides(IN_SYNC);
            needs.record_bytes =
                needs.record_bytes.max(config.number(SIZE).unwrap_or(SIZE_DEFAULT));
            needs.guesses_size |= config.number(SIZE).is_none();
            let retain_ms =
                config.cleanup_policy().retain_for.map_or(0, |it| it.as_millis() as i64);
            needs.progress_retain_ms = needs.progress_retain_ms.max(retain_ms);
        }
        needs.in_sync = needs.in_sync.min(needs.replicas.into());
        needs
    }

    pub(super) fn partitions(&self) -> NonZeroU32 {
        match self.role {
            Role::Parked => self.partitions.min(PARK_PARTITIONS_MAX),
            Role::Controls | Role::Progress => NonZeroU32::MIN,
        }
    }

    pub(super) const fn replicas(&self) -> u16 {
        self.replicas
    }

    /// The properties of a new topic.
    pub(super) fn properties(&self) -> Vec<(&'static str, String)> {
        let mut numbers = self.limits();
        if self.role == Role::Parked {
            numbers.push((SIZE, self.size()));
        }
        if self.overrides_in_sync {
            numbers.push((IN_SYNC, self.in_sync));
        }
        let numbers = numbers.into_iter().map(|(name, value)| (name, value.to_string()));
        [(CLEANUP, self.cleanup().to_owned())].into_iter().chain(numbers).collect()
    }

    /// What to say beside the [`properties`](Self::properties), if one of them is a guess.
    pub(super) fn guess(&self) -> Option<String> {
        (self.role == Role::Parked && self.guesses_size).then(|| {
            format!(
                "{SIZE}={} is a guess, because the source's limit cannot be read; the park topic needs {HEADROOM} \
                 more than its source",
                self.size()
            )
        })
    }

    /// Checks an existing topic. A property that cannot be read passes.
    pub(super) fn misfits(&self, topic: &Facts) -> Vec<Misfit> {
        let config = &topic.config;
        let is_unlimited = |name| config.number(name).is_some_and(|it| it < 0 || it == i64::MAX);
        let mut misfits = Vec::new();
        let mut check = |name, wanted: String, fits: bool, severity| {
            if let Some(found) = config.get(name).filter(|_| !fits) {
                misfits.push(Misfit { name, wanted, found: found.to_owned(), severity });
            }
        };
        let keeps_all = is_unlimited(RETAIN_MS) && is_unlimited(RETAIN_BYTES);
        let fits =
            config.get(CLEANUP) == Some(self.cleanup()) || self.role == Role::Controls && keeps_all;
        check(CLEANUP, self.cleanup().to_owned(), fits, Severity::Refuse);
        // Lost progress only repeats records.
        let severity = if self.role == Role::Parked { Severity::Refuse } else { Severity::Warn };
        for (name, wanted) in self.limits() {
            let outlasts = wanted != UNLIMITED && config.number(name) >= Some(wanted);
            check(name, wanted.to_string(), is_unlimited(name) || outlasts, severity);
        }
        let size = if self.role == Role::Controls { 0 } else { self.size() };
        for (name, wanted) in [(SIZE, size), (IN_SYNC, self.in_sync)] {
            check(name, wanted.to_string(), config.number(name) >= Some(wanted), Severity::Warn);
        }
        misfits
    }

    const fn cleanup(&self) -> &'static str {
        match self.role {
            Role::Controls => "compact",
            Role::Parked | Role::Progress => "delete",
        }
    }

    fn limits(&self) -> Vec<(&'static str, i64)> {
        match self.role {
            Role::Parked => vec![(RETAIN_MS, UNLIMITED), (RETAIN_BYTES, UNLIMITED)],
            Role::Controls => Vec::new(),
            Role::Progress => vec![(RETAIN_MS, self.progress_retain_ms), (RETAIN_BYTES, UNLIMITED)],
        }
    }

    fn size(&self) -> i64 {
        match self.role {
            Role::Parked => (self.record_bytes + HEADROOM).min(i32::MAX.into()),
            Role::Controls | Role::Progress => HEADROOM,
        }
    }
}

impl fmt::Display for Misfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}, but needs {}", self.name, self.found, self.wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::TopicConfig;
    use crate::native::Property;

    const DAY_MS: i64 = 24 * 3600 * 1000;

    fn topic(inherited: &[(&str, &str)], overrides: &[(&str, &str)]) -> Facts {
        let property = |(name, value): &(&str, &str), is_override| {
            ((*name).to_owned(), Property { value: (*value).to_owned(), is_override })
        };
        let inherited = inherited.iter().map(|it| property(it, false));
        let config =
            TopicConfig(inherited.chain(overrides.iter().map(|it| property(it, true))).collect());
        Facts { partitions: NonZeroU32::MIN, replicas: 3, config, denied: Vec::new() }
    }

    fn property(role: Role, source: Facts, name: &str) -> Option<String> {
        let properties = Needs::new(role, &[source]).properties();
        properties.into_iter().find(|it| it.0 == name).map(|it| it.1)
    }

    #[test]
    fn only_an_overridden_in_sync_count_is_copied() {
        assert_eq!(property(Role::Parked, topic(&[(IN_SYNC, "2")], &[]), IN_SYNC), None);
        assert_eq!(property(Role::Parked, topic(&[], &[(IN_SYNC, "2")]), IN_SYNC).unwrap(), "2");
    }

    #[test]
    fn progress_is_kept_for_30_days_or_for_the_longer_limit_of_the_source() {
        for (source_ms, days) in [(7 * DAY_MS, 30), (90 * DAY_MS, 90), (-1, 30), (i64::MAX, 30)] {
            let source = topic(&[(RETAIN_MS, &source_ms.to_string())], &[]);
            let kept = property(Role::Progress, source, RETAIN_MS).unwrap();
            assert_eq!(kept, (days * DAY_MS).to_string());
        }
    }

    #[test]
    fn a_time_limit_refuses_a_park_topic_and_is_only_reported_for_progress() {
        let check = |role, retain_ms: i64| {
            let existing = topic(&[(CLEANUP, "delete"), (RETAIN_MS, &retain_ms.to_string())], &[]);
            let misfits = Needs::new(role, &[topic(&[], &[])]).misfits(&existing);
            misfits.iter().map(|it| it.severity).collect::<Vec<_>>()
        };
        assert_eq!(check(Role::Parked, 365 * DAY_MS), [Severity::Refuse]);
        assert_eq!(check(Role::Controls, 365 * DAY_MS), [Severity::Refuse]);
        assert_eq!(check(Role::Progress, 7 * DAY_MS), [Severity::Warn]);
        for fitting in [-1, 30 * DAY_MS, 365 * DAY_MS] {
            assert_eq!(check(Role::Progress, fitting), []);
        }
    }
}
