//! Which settings a subscription's own topic needs, given its sources.

use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use procession_core::production::{PROGRESS_RETAIN_FOR, Role};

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
const PROGRESS_RETAIN_MS_MIN: i64 = PROGRESS_RETAIN_FOR.as_millis() as i64;

/// The properties that a topic sets itself.
pub(super) type Properties = Vec<(&'static str, String)>;

/// Takes the highest settings among the sources, so that a parked record is as durable as it was in its source.
#[derive(Clone)]
pub(super) struct Needs {
    role: Role,
    partitions: NonZeroU32,
    /// `None` if that of a source is unknown.
    replicas: Option<u16>,
    in_sync: i64,
    /// A source sets `min.insync.replicas` itself. An inherited value is not copied, because some services forbid that.
    overrides_in_sync: bool,
    record_bytes: i64,
    /// The size limit of a source cannot be read.
    guesses_size: bool,
    /// The longest time limit among the sources.
    source_retain_ms: Option<i64>,
    /// The time limit that the user accepts for the park topic.
    park_retain_ms: i64,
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
    /// The topic was created like this because the brokers refused more.
    Adapted,
}

impl Needs {
    pub(super) fn new(role: Role, sources: &[Facts], park_retention: Option<Duration>) -> Self {
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let mut needs = Self {
            role,
            partitions: NonZeroU32::MIN,
            replicas: Some(1),
            in_sync: 1,
            overrides_in_sync: false,
            record_bytes: 0,
            guesses_size: false,
            source_retain_ms: None,
            park_retain_ms: park_retention
                .map(millis)
                .filter(|ms| *ms < i64::MAX)
                .unwrap_or(UNLIMITED),
        };
        for Facts { partitions, replicas, config, .. } in sources {
            needs.partitions = needs.partitions.max(*partitions);
            needs.replicas = needs.replicas.zip(*replicas).map(|(most, count)| most.max(count));
            needs.in_sync = needs.in_sync.max(config.number(IN_SYNC).unwrap_or(1));
            needs.overrides_in_sync |= config.overrides(IN_SYNC);
            needs.record_bytes =
                needs.record_bytes.max(config.number(SIZE).unwrap_or(SIZE_DEFAULT));
            needs.guesses_size |= config.number(SIZE).is_none();
            let retain_ms = config.cleanup_policy().retain_for.map(millis);
            needs.source_retain_ms = needs.source_retain_ms.max(retain_ms);
        }
        if let Some(replicas) = needs.replicas {
            needs.in_sync = needs.in_sync.min(replicas.into());
        }
        needs
    }

    /// For a pattern that has no topic yet.
    pub(super) const fn assume_default_source(&mut self) {
        self.replicas = None;
        self.record_bytes = SIZE_DEFAULT;
        self.guesses_size = true;
    }

    pub(super) fn partitions(&self) -> NonZeroU32 {
        match self.role {
            Role::Parked => self.partitions.min(PARK_PARTITIONS_MAX),
            Role::Controls | Role::Progress => NonZeroU32::MIN,
        }
    }

    pub(super) const fn replicas(&self) -> Option<u16> {
        self.replicas
    }

    /// The properties of a new topic.
    pub(super) fn properties(&self) -> Properties {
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

    /// The properties to try in turn, while the brokers refuse them. The first are [`properties`](Self::properties).
    /// None of them loses records.
    pub(super) fn attempts(&self) -> Vec<Properties> {
        let best = self.properties();
        let mut attempts = vec![best.clone()];
        match self.role {
            Role::Parked if self.guesses_size => attempts.push(without(&best, &[SIZE])),
            Role::Parked => attempts.push(with(&best, SIZE, self.record_bytes)),
            Role::Controls => {}
            Role::Progress => {
                attempts.extend(self.source_retain_ms.map(|time| with(&best, RETAIN_MS, time)));
                attempts.push(without(&best, &[RETAIN_MS, RETAIN_BYTES]));
            }
        }
        attempts.dedup();
        attempts
    }

    /// What an administrator's command asks for. Brokers that limit the park topic's retention would refuse the best one
    /// of the progress topic too.
    pub(super) fn for_command(&self) -> Properties {
        let is_capped = (0..PROGRESS_RETAIN_MS_MIN).contains(&self.park_retain_ms);
        let attempt = usize::from(self.role == Role::Progress && is_capped);
        self.attempts().swap_remove(attempt)
    }

    /// The properties in which these differ from the best ones.
    pub(super) fn given_up(&self, attempt: &Properties) -> Vec<&'static str> {
        let missing = self.properties().into_iter().filter(|property| !attempt.contains(property));
        missing.map(|(name, _)| name).collect()
    }

    /// The properties that were given up, if the topic has exactly those of one of the [`attempts`](Self::attempts).
    fn given_up_by(&self, topic: &Facts) -> Vec<&'static str> {
        let config = &topic.config;
        let own = self.properties().into_iter().filter(|(name, _)| config.overrides(name));
        let own: Properties =
            own.filter_map(|(name, _)| Some((name, config.get(name)?.to_owned()))).collect();
        if self.attempts().contains(&own) { self.given_up(&own) } else { Vec::new() }
    }

    /// What follows if the topic has less than it needs.
    pub(super) const fn cost_of_less(&self) -> &'static str {
        match self.role {
            Role::Parked => {
                "a failed record near the source's size limit may block its key instead of being parked; keep records \
                 64 KiB below that limit"
            }
            Role::Controls | Role::Progress => {
                "a consumer that is stopped for longer than that retention may repeat records"
            }
        }
    }

    /// What to say if the brokers do not keep parked records for long enough.
    pub(super) fn retention_remedy(&self) -> Option<&'static str> {
        (self.role == Role::Parked).then_some(match self.park_retain_ms {
            UNLIMITED => {
                "if the brokers limit retention, give their limit to `KafkaOptions::park_retention`, or run \
                 `procession init` with `--park-retention`; a parked record is then lost unless you redrive it within \
                 that time"
            }
            _ => "if the brokers allow only a shorter retention, lower `park_retention`",
        })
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
        let given_up = self.given_up_by(topic);
        let config = &topic.config;
        let is_unlimited = |name| config.number(name).is_some_and(|it| it < 0 || it == i64::MAX);
        let mut misfits = Vec::new();
        let mut check = |name, wanted: String, fits: bool, severity| {
            if let Some(found) = config.get(name).filter(|_| !fits) {
                let severity = if given_up.contains(&name) { Severity::Adapted } else { severity };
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
            Role::Parked => vec![(RETAIN_MS, self.park_retain_ms), (RETAIN_BYTES, UNLIMITED)],
            Role::Controls => Vec::new(),
            Role::Progress => {
                let retain_ms = self.source_retain_ms.unwrap_or(0).max(PROGRESS_RETAIN_MS_MIN);
                vec![(RETAIN_MS, retain_ms), (RETAIN_BYTES, UNLIMITED)]
            }
        }
    }

    fn size(&self) -> i64 {
        match self.role {
            Role::Parked => (self.record_bytes + HEADROOM).min(i32::MAX.into()),
            Role::Controls | Role::Progress => HEADROOM,
        }
    }
}

impl Misfit {
    /// Whether the topic deletes records too soon.
    pub(super) fn is_time_limit(&self) -> bool {
        self.name == RETAIN_MS
    }
}

/// Such as `cleanup.policy=delete, retention.ms=-1`.
pub(super) fn list(properties: &Properties) -> String {
    let pairs: Vec<_> = properties.iter().map(|(name, value)| format!("{name}={value}")).collect();
    pairs.join(", ")
}

fn with(properties: &Properties, changed: &str, value: i64) -> Properties {
    let mut properties = properties.clone();
    for (_, old) in properties.iter_mut().filter(|(name, _)| *name == changed) {
        *old = value.to_string();
    }
    properties
}

fn without(properties: &Properties, removed: &[&str]) -> Properties {
    properties.iter().filter(|(name, _)| !removed.contains(name)).cloned().collect()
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
        Facts { partitions: NonZeroU32::MIN, replicas: Some(3), config, denied: Vec::new() }
    }

    fn property(role: Role, source: Facts, name: &str) -> Option<String> {
        let properties = Needs::new(role, &[source], None).properties();
        properties.into_iter().find(|it| it.0 == name).map(|it| it.1)
    }

    fn created_with(properties: &Properties, inherited: &[(&str, &str)]) -> Facts {
        let own: Vec<_> = properties.iter().map(|(name, value)| (*name, value.as_str())).collect();
        topic(inherited, &own)
    }

    fn severities(needs: &Needs, topic: &Facts) -> Vec<Severity> {
        needs.misfits(topic).iter().map(|misfit| misfit.severity).collect()
    }

    #[test]
    fn an_unknown_replication_factor_does_not_lower_the_in_sync_count() {
        let unknown = || Facts { replicas: None, ..topic(&[], &[(IN_SYNC, "2")]) };
        assert_eq!(property(Role::Parked, unknown(), IN_SYNC).unwrap(), "2");
        assert_eq!(Needs::new(Role::Parked, &[unknown(), topic(&[], &[])], None).replicas(), None);
    }

    #[test]
    fn a_park_retention_accepts_that_time_or_more_and_no_limit_in_bytes() {
        let week = Duration::from_millis(7 * DAY_MS as u64);
        let needs = Needs::new(Role::Parked, &[topic(&[], &[])], Some(week));
        let check = |retain_ms: i64, bytes: &str| {
            severities(
                &needs,
                &topic(&[(RETAIN_MS, &retain_ms.to_string()), (RETAIN_BYTES, bytes)], &[]),
            )
        };
        for fitting in [7 * DAY_MS, 8 * DAY_MS, -1] {
            assert_eq!(check(fitting, "-1"), []);
        }
        assert_eq!(check(7 * DAY_MS - 1, "-1"), [Severity::Refuse]);
        assert_eq!(check(7 * DAY_MS, "1000000000"), [Severity::Refuse]);
        let longest = Needs::new(Role::Parked, &[], Some(Duration::MAX)).properties();
        assert!(longest.contains(&(RETAIN_MS, UNLIMITED.to_string())));
    }

    #[test]
    fn under_a_limited_retention_a_command_asks_for_a_progress_topic_that_the_check_accepts() {
        let source = || [topic(&[(RETAIN_MS, "5000")], &[])];
        let needs = Needs::new(Role::Progress, &source(), Some(Duration::from_secs(5)));
        let asked = needs.for_command();
        assert_eq!(list(&asked), "cleanup.policy=delete, retention.ms=5000, retention.bytes=-1");
        assert_eq!(severities(&needs, &created_with(&asked, &[])), [Severity::Adapted]);
        let unlimited = Needs::new(Role::Progress, &source(), None);
        assert_eq!(unlimited.for_command(), unlimited.properties());
    }

    #[test]
    fn a_park_topic_gives_up_only_its_headroom() {
        let needs = Needs::new(Role::Parked, &[topic(&[], &[(SIZE, "8388608")])], None);
        let [best, least] = &needs.attempts()[..] else { panic!() };
        assert_eq!(
            list(least),
            "cleanup.policy=delete, retention.ms=-1, retention.bytes=-1, max.message.bytes=8388608"
        );
        assert_eq!(severities(&needs, &created_with(best, &[])), []);
        assert_eq!(severities(&needs, &created_with(least, &[])), [Severity::Adapted]);
        assert_eq!(
            severities(&needs, &created_with(&with(least, SIZE, 1000), &[])),
            [Severity::Warn]
        );

        let unknown = Needs::new(Role::Parked, &[topic(&[], &[])], None).attempts();
        assert_eq!(list(&unknown[1]), "cleanup.policy=delete, retention.ms=-1, retention.bytes=-1");
    }

    #[test]
    fn a_progress_topic_tries_the_retention_of_the_source_and_then_that_of_the_brokers() {
        let needs = Needs::new(Role::Progress, &[topic(&[(RETAIN_MS, "5000")], &[])], None);
        let [_, of_source, of_brokers] = &needs.attempts()[..] else { panic!() };
        assert_eq!(list(of_source), "cleanup.policy=delete, retention.ms=5000, retention.bytes=-1");
        assert_eq!(list(of_brokers), "cleanup.policy=delete");
        for attempt in [of_source, of_brokers] {
            let existing = created_with(attempt, &[(RETAIN_MS, "9000")]);
            assert_eq!(severities(&needs, &existing), [Severity::Adapted]);
        }
        let unlimited = Needs::new(Role::Progress, &[topic(&[(RETAIN_MS, "-1")], &[])], None);
        assert_eq!(unlimited.attempts().len(), 2);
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
            let misfits = Needs::new(role, &[topic(&[], &[])], None).misfits(&existing);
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
