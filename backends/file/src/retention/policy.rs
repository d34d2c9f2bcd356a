//! The retention policy: pure functions over segments and subscription progress.
//!
//! ```text
//!  oldest                                        active
//!  +------+------+------+------+------+------+------+
//!  | free | PIN  | free | free | kept | kept | kept |
//!  +------+------+------+------+------+------+------+
//!  '---- eligible for removal -'  within the size and age limits
//! ```
//!
//! A segment is eligible if the newer ones reach the size limit, or if it is old enough. It is
//! removed unless a subscription has an unfinished record in it. An older pinned segment does not
//! prevent that, which leaves a gap in the offsets. While a subscription has cursors, the records
//! that its next claim checks stay too.
//!
//! A log of dead letters gets no gaps: a letter would be unfinished again without the later record that finishes it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use procession_core::{CleanupPolicy, LETTERS_SUBSCRIPTION, Offset, Partition, Progress};

use crate::retention::report::Pin;
use crate::segment::file::Segment;
use crate::segment::trims::Trims;

/// The retention options of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetentionRules {
    pub(crate) bytes: Option<u64>,
    pub(crate) age: Option<Duration>,
    /// Whether unfinished records are removed too.
    pub(crate) unfinished: bool,
    pub(crate) expire: Option<Duration>,
}

impl RetentionRules {
    /// Whether anything is ever removed or forgotten.
    pub(crate) const fn is_enabled(&self) -> bool {
        self.bytes.is_some() || self.age.is_some() || self.expire.is_some()
    }

    /// Whether there is a limit, which spares unfinished records.
    pub(crate) const fn removes_only_finished(&self) -> bool {
        (self.bytes.is_some() || self.age.is_some()) && !self.unfinished
    }

    /// The age in ms at which the active segment of a dead-letter log is sealed.
    pub(crate) fn roll_after(&self) -> Option<i64> {
        self.age.filter(|_| !self.unfinished).map(|age| millis(age) / 4)
    }

    pub(crate) fn cleanup_policy(&self) -> CleanupPolicy {
        let mut policy = CleanupPolicy::default();
        (policy.retain_bytes, policy.retain_for) = (self.bytes, self.age);
        policy.keeps_unfinished = self.is_enabled() && !self.unfinished;
        policy
    }

    /// Bytes of segment files, the spare included, that must fit before one can be removed; `None`
    /// if none ever is.
    pub(crate) fn space_needed(&self, segment_bytes: u64) -> Option<u64> {
        let retained = match (self.bytes, self.age) {
            (None, None) => return None,
            (Some(bytes), None) if bytes > segment_bytes => bytes,
            _ => 0,
        };
        Some(retained.saturating_add(2 * segment_bytes))
    }

    /// The idle time after which a subscription expires. A live one is refreshed every eighth of
    /// the period, so its timestamp may be that much older than its last activity.
    fn expire_after(&self) -> Option<i64> {
        self.expire.map(|expire| millis(expire).saturating_add(millis(expire) / 8))
    }

    /// The interval at which a live subscription's timestamp is refreshed.
    fn refresh_after(&self) -> Option<i64> {
        self.expire.map(|expire| millis(expire) / 8)
    }
}

/// The progress of a subscription in every partition that it has claimed or that a resize has added.
#[derive(Clone, Debug)]
pub(crate) struct SubscriptionProgress {
    pub(crate) name: Arc<str>,
    /// Its last claim or commit, wall time in ms.
    pub(crate) moved: i64,
    pub(crate) live: bool,
    pub(crate) partitions: Vec<(u32, Finished)>,
}

/// Progress in a form that is quick to search.
#[derive(Clone, Debug)]
pub(crate) struct Finished {
    pub(crate) next: u64,
    done: Vec<(u64, u64)>,
    /// See [`Progress::checked_records`].
    checked: Range<u64>,
}

impl Finished {
    pub(crate) fn of(progress: &Progress) -> Self {
        let done = progress.done.iter().map(|(from, to)| (from.get(), to.get())).collect();
        let checked = progress.checked_records().map_or(0..0, |it| it.start.get()..it.end.get());
        Self { next: progress.next.get(), done, checked }
    }

    /// The lowest offset in `from..to` that is not finished.
    fn first_unfinished(&self, from: u64, to: u64) -> Option<u64> {
        let mut at = from.max(self.next);
        let next = self.done.partition_point(|(_, end)| *end <= at);
        if let Some((begin, end)) = self.done.get(next)
            && *begin <= at
        {
            // Ranges never touch: behind one there is something unfinished.
            at = *end;
        }
        (at < to).then_some(at)
    }

    /// How many offsets below `end` are not finished.
    pub(crate) fn unfinished(&self, end: u64) -> u64 {
        let done: u64 =
            self.done.iter().map(|(from, to)| (*to).min(end).saturating_sub(*from)).sum();
        end.saturating_sub(self.next).saturating_sub(done)
    }
}

impl SubscriptionProgress {
    /// Its lowest unfinished record in a sealed segment; `next` is the segment after it.
    pub(crate) fn pin(&self, segment: &Segment, next: &Segment) -> Option<(Partition, Offset)> {
        self.partitions.iter().find_map(|(partition, finished)| {
            let (from, to) = (segment.header.base_of(*partition), next.header.base_of(*partition));
            let offset = finished.first_unfinished(from, to)?;
            Some((Partition::new(*partition), Offset::new(offset)))
        })
    }

    /// The first unfinished record of a partition whose next claim checks records in that segment.
    fn checks(&self, segment: &Segment, next: &Segment) -> Option<(Partition, Offset)> {
        let (partition, finished) = self.partitions.iter().find(|(partition, finished)| {
            let (from, to) = (segment.header.base_of(*partition), next.header.base_of(*partition));
            from.max(finished.checked.start) < to.min(finished.checked.end)
        })?;
        Some((Partition::new(*partition), Offset::new(finished.next)))
    }

    fn last_active(&self, rules: &RetentionRules, now: i64) -> i64 {
        if self.live && rules.expire.is_some() { now } else { self.moved }
    }
}

/// Pins the letters of the partitions in which no consumer has moved [`LETTERS_SUBSCRIPTION`] yet.
pub(crate) fn pin_letters(
    subscriptions: &mut Vec<SubscriptionProgress>,
    partitions: usize,
    now: i64,
) {
    let stored = subscriptions.iter().position(|it| &*it.name == LETTERS_SUBSCRIPTION);
    let mut letters = stored.map_or_else(
        || SubscriptionProgress {
            name: LETTERS_SUBSCRIPTION.into(),
            moved: now,
            live: false,
            partitions: Vec::new(),
        },
        |at| subscriptions.remove(at),
    );
    let list = &mut letters.partitions;
    list.extend((0..partitions as u32).map(|number| (number, Finished::of(&Progress::default()))));
    // The sort is stable, so stored progress comes first and stays.
    list.sort_by_key(|(partition, _)| *partition);
    list.dedup_by_key(|(partition, _)| *partition);
    subscriptions.push(letters);
}

/// The subscriptions that have expired.
pub(crate) fn expired(
    subscriptions: &[SubscriptionProgress],
    rules: &RetentionRules,
    now: i64,
) -> Vec<Arc<str>> {
    let Some(after) = rules.expire_after() else { return Vec::new() };
    let over = |s: &&SubscriptionProgress| now.saturating_sub(s.last_active(rules, now)) >= after;
    subscriptions.iter().filter(over).map(|s| Arc::clone(&s.name)).collect()
}

/// The live subscriptions whose timestamp must be refreshed.
pub(crate) fn to_refresh(
    subscriptions: &[SubscriptionProgress],
    rules: &RetentionRules,
    now: i64,
) -> Vec<Arc<str>> {
    let Some(after) = rules.refresh_after() else { return Vec::new() };
    let due = |s: &&SubscriptionProgress| s.live && now.saturating_sub(s.moved) >= after;
    subscriptions.iter().filter(due).map(|s| Arc::clone(&s.name)).collect()
}

/// The segments to remove, and the subscriptions that pin others.
#[derive(Clone, Debug, Default)]
pub(crate) struct Decision {
    /// Ids, ascending.
    pub(crate) segments: Vec<u64>,
    /// The list of removed segments, including these.
    pub(crate) trims: Trims,
    /// The lowest offsets that are left.
    pub(crate) earliest: Vec<u64>,
    pub(crate) pins: Vec<Pin>,
    /// The subscriptions without members, with their last claim or commit.
    pub(crate) stopped: BTreeMap<Arc<str>, i64>,
    /// Subscriptions that lose unfinished records, with one of them.
    pub(crate) overtaken: Vec<(Arc<str>, Partition, Offset)>,
    /// A consumer has used the log for its letters.
    pub(crate) has_letters: bool,
    /// When the decision may change with time alone, as wall time in ms.
    pub(crate) due: Option<i64>,
}

/// Decides which segments to remove. The last segment is the active one; `now` is log time.
pub(crate) fn decide(
    segments: &[Arc<Segment>],
    rules: &RetentionRules,
    subscriptions: &[SubscriptionProgress],
    trims: &Trims,
    now: i64,
) -> Decision {
    let mut decision = Decision { trims: trims.clone(), ..Decision::default() };
    let mut newer: u64 = segments.iter().map(|segment| segment.size()).sum();
    let mut first_left = None;
    let allows_gaps = subscriptions.iter().all(|it| &*it.name != LETTERS_SUBSCRIPTION);
    for pair in segments.windows(2) {
        let (segment, next) = (&pair[0], &pair[1]);
        newer -= segment.size();
        // Its records are no newer than the start of the next segment.
        let old_at = rules.age.map(|age| next.header.log_time.saturating_add(millis(age)));
        let wanted = rules.bytes.is_some_and(|bytes| newer >= bytes)
            || old_at.is_some_and(|old_at| old_at <= now);
        if !wanted {
            first_left.get_or_insert(segment);
            decision.wake_at(old_at);
            continue;
        }
        let pinned = !rules.unfinished && decision.pin(subscriptions, segment, next);
        let is_next = allows_gaps || first_left.is_none();
        if !pinned && is_next && decision.trims.add(segment.id(), segment.header.previous_end) {
            decision.segments.push(segment.id());
        } else {
            first_left.get_or_insert(segment);
        }
    }
    let first = first_left.or_else(|| segments.last());
    decision.earliest = first.map(|segment| segment.header.base.clone()).unwrap_or_default();
    for subscription in subscriptions {
        let removed =
            |pair: &&[Arc<Segment>]| decision.segments.binary_search(&pair[0].id()).is_ok();
        if rules.unfinished
            && let Some((partition, offset)) = segments
                .windows(2)
                .filter(removed)
                .find_map(|pair| subscription.pin(&pair[0], &pair[1]))
        {
            decision.overtaken.push((Arc::clone(&subscription.name), partition, offset));
        }
        if !subscription.live {
            decision.stopped.insert(Arc::clone(&subscription.name), subscription.moved);
        }
        let after = if subscription.live { rules.refresh_after() } else { rules.expire_after() };
        decision.wake_at(after.map(|after| subscription.moved.saturating_add(after.max(1))));
    }
    decision
}

impl Decision {
    pub(crate) fn wake_at(&mut self, at: Option<i64>) {
        self.due = match (self.due, at) {
            (Some(due), Some(at)) => Some(due.min(at)),
            (due, at) => due.or(at),
        };
    }

    /// Records the subscriptions that need records in a segment. Returns whether there are any.
    fn pin(
        &mut self,
        subscriptions: &[SubscriptionProgress],
        segment: &Segment,
        next: &Segment,
    ) -> bool {
        let before: u64 = self.pins.iter().map(|pin| pin.bytes).sum();
        for subscription in subscriptions {
            let pin =
                subscription.pin(segment, next).or_else(|| subscription.checks(segment, next));
            let Some((partition, offset)) = pin else { continue };
            match self.pins.iter_mut().find(|pin| pin.subscription == subscription.name) {
                Some(pin) => pin.bytes += segment.size(),
                None => self.pins.push(Pin {
                    subscription: Arc::clone(&subscription.name),
                    partition,
                    offset,
                    bytes: segment.size(),
                }),
            }
        }
        self.pins.iter().map(|pin| pin.bytes).sum::<u64>() > before
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use procession_core::Ranges;

    use super::*;
    use crate::format::segment::SegmentHeader;
    use crate::segment::file::Cached;

    /// Segments of 100 bytes and ten records of one partition, one a second.
    fn segments(count: u64) -> Vec<Arc<Segment>> {
        let one = |id: u64| {
            let header = SegmentHeader {
                is_recycled: false,
                log: 1,
                codecs: 0,
                id,
                open_count: 1,
                log_number: 10 * (id - 1),
                log_time: 1000 * (id as i64 - 1),
                previous_end: 90,
                base: vec![10 * (id - 1)],
            };
            Arc::new(Segment::new(header, "/".into(), 90, 100, Cached::default()))
        };
        (1..=count).map(one).collect()
    }

    fn subscription(name: &str, next: u64, done: &[(u64, u64)]) -> SubscriptionProgress {
        let mut ranges = Ranges::default();
        done.iter().for_each(|(from, to)| ranges.push(Offset::new(*from), Offset::new(*to)));
        let finished = Finished::of(&Progress::with_done(Offset::new(next), ranges));
        SubscriptionProgress {
            name: name.into(),
            moved: 0,
            live: false,
            partitions: vec![(0, finished)],
        }
    }

    fn bytes(bytes: u64) -> RetentionRules {
        RetentionRules { bytes: Some(bytes), ..RetentionRules::default() }
    }

    fn goes(rules: &RetentionRules, subscriptions: &[SubscriptionProgress], now: i64) -> Vec<u64> {
        decide(&segments(5), rules, subscriptions, &Trims::default(), now).segments
    }

    #[test]
    fn the_newest_bytes_and_the_active_segment_always_stay() {
        assert_eq!(goes(&bytes(250), &[], 0), [1, 2]);
        assert_eq!(goes(&bytes(0), &[], 0), [1, 2, 3, 4]);
        assert_eq!(goes(&bytes(400), &[], 0), [1]);
        assert_eq!(goes(&bytes(401), &[], 0), [0; 0]);
        assert_eq!(goes(&RetentionRules::default(), &[], i64::MAX), [0; 0]);
    }

    #[test]
    fn a_segment_is_old_when_its_newest_record_must_be_and_that_moment_is_known() {
        let rules =
            RetentionRules { age: Some(Duration::from_secs(10)), ..RetentionRules::default() };
        assert_eq!(goes(&rules, &[], 12_999), [1, 2]);
        let decision = decide(&segments(5), &rules, &[], &Trims::default(), 12_999);
        assert_eq!(decision.due, Some(13_000));
        assert_eq!(decision.earliest, [20]);
        assert_eq!(goes(&rules, &[], 13_000), [1, 2, 3]);
    }

    #[test]
    fn what_a_subscription_has_not_finished_stays_and_what_is_finished_behind_it_goes() {
        let stuck = subscription("stuck", 7, &[(8, 31), (32, 50)]);
        let decision = decide(&segments(5), &bytes(0), &[stuck], &Trims::default(), 0);
        assert_eq!(decision.segments, [2, 3]);
        assert_eq!(decision.earliest, [0]);
        let pin = &decision.pins[0];
        assert_eq!((&*pin.subscription, pin.offset.get(), pin.bytes), ("stuck", 7, 200));
    }

    #[test]
    fn a_range_that_ends_inside_a_segment_leaves_the_rest_of_it_unfinished() {
        let done = subscription("s", 0, &[(1, 19), (25, 40)]);
        assert_eq!(goes(&bytes(0), &[done], 0), [4]);
    }

    #[test]
    fn unfinished_records_go_only_where_that_was_chosen() {
        let rules = RetentionRules { unfinished: true, ..bytes(250) };
        assert_eq!(goes(&rules, &[subscription("s", 0, &[])], 0), [1, 2]);
    }

    #[test]
    fn a_live_subscription_never_expires_and_a_quiet_one_does() {
        let rules =
            RetentionRules { expire: Some(Duration::from_secs(8)), ..RetentionRules::default() };
        let mut subscription = subscription("s", 0, &[]);
        let over = |subscription: &SubscriptionProgress, now| {
            (
                expired(std::slice::from_ref(subscription), &rules, now).len(),
                to_refresh(std::slice::from_ref(subscription), &rules, now).len(),
            )
        };
        assert_eq!(over(&subscription, 8999), (0, 0));
        assert_eq!(over(&subscription, 9000), (1, 0));
        subscription.live = true;
        assert_eq!(over(&subscription, 999), (0, 0));
        assert_eq!(over(&subscription, 90_000), (0, 1));
    }

    #[test]
    fn finished_ranges_do_not_count_as_lag() {
        let SubscriptionProgress { partitions, .. } = subscription("s", 5, &[(10, 20), (30, 40)]);
        assert_eq!(partitions[0].1.unfinished(35), 35 - 5 - 10 - 5);
    }
}
