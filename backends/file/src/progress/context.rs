//! Derives retention's inputs from the stored progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use procession_core::{
    Error, ErrorKind, Key, LETTERS_SUBSCRIPTION, LocalMembership, LogUuid, Offset, Partition,
    Progress, Timestamp,
};

use super::file::Contents;
use super::staged::Staged;
use crate::disk::Clock;
use crate::requests::maintenance::MaintenanceQueue;
use crate::retention::policy::{self, Decision, Finished, SubscriptionProgress};
use crate::retention::report::{PartitionState, SubscriptionState};
use crate::segment::file::Segment;
use crate::segment::trims::Trims;

/// The inputs of retention other than progress.
pub(crate) struct RetentionContext {
    pub(crate) log: LogUuid,
    pub(crate) clock: Arc<dyn Clock>,
    /// The members that joined through `FileLog::subscribe`.
    pub(crate) membership: LocalMembership,
    pub(crate) maintenance: Arc<MaintenanceQueue>,
    /// The earliest offsets after the last retention decision.
    pub(crate) earliest: Vec<u64>,
    /// The count that the log was created with. Resizes have added the partitions from here on.
    pub(crate) first_added: u32,
}

impl RetentionContext {
    /// Fails if the subscription of one of `keys` has members.
    pub(super) fn check_no_members(&self, keys: &[&Key]) -> Result<(), Error> {
        let mut names = keys.iter().map(|key| &key.subscription);
        let Some(name) = names.find(|name| self.membership.members(name) > 0) else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::Locked, format!("change the progress of subscription \"{name}\""))
            .with_hint("the subscription has active members, which would overwrite the change; stop them first"))
    }

    /// Raises a start offset to the earliest one: retention may have run since it was looked up.
    pub(super) fn raise(&self, key: &Key, start: Offset, earliest: &[u64]) -> Offset {
        match earliest.get(key.partition.get() as usize) {
            Some(low) if key.log == self.log => start.max(Offset::new(*low)),
            _ => start,
        }
    }

    /// The keys of a subscription that have progress in this log.
    pub(super) fn keys_of(&self, contents: &Contents, staged: &Staged, name: &str) -> Vec<Key> {
        let mut keys: Vec<Key> = Vec::new();
        let new = staged.entries.keys().filter(|key| !contents.entries.contains_key(*key));
        for key in contents.entries.keys().chain(new) {
            let entry = staged.entries.get(key).or_else(|| contents.entries.get(key));
            let here = key.log == self.log && *key.subscription == *name;
            if here && entry.is_some_and(|entry| entry.progress.is_some()) {
                keys.push(key.clone());
            }
        }
        keys
    }

    /// Whether a subscription may be removed now.
    pub(super) fn may_remove(&self, name: &str, force: bool, unknown: bool) -> Result<(), Error> {
        let error = |kind| Error::new(kind, format!("remove subscription \"{name}\""));
        if unknown {
            return Err(error(ErrorKind::NotFound).with_hint(
                "the subscription has no progress in this log; `procession status` lists those that \
                 do",
            ));
        }
        if !force && self.membership.members(name) > 0 {
            return Err(error(ErrorKind::Locked).with_hint(
                "the subscription has a live member in this process; shut it down first, or in Rust call \
                 `remove_subscription_by_force`",
            ));
        }
        Ok(())
    }

    /// The progress of every subscription of this log, by name. Undecodable progress counts as
    /// nothing finished. So does missing progress in a partition below `partitions` that a resize
    /// has added: the subscription may have been stopped since.
    pub(super) fn subscriptions(
        &self,
        contents: &Contents,
        staged: &Staged,
        partitions: usize,
    ) -> Vec<SubscriptionProgress> {
        let mut subscriptions: BTreeMap<Arc<str>, SubscriptionProgress> = BTreeMap::new();
        let new = staged.entries.keys().filter(|key| !contents.entries.contains_key(*key));
        for key in contents.entries.keys().chain(new).filter(|key| key.log == self.log) {
            let entry = staged.entries.get(key).or_else(|| contents.entries.get(key));
            let Some((entry, bytes)) = entry.and_then(|k| Some((k, k.progress.as_ref()?))) else {
                continue;
            };
            let progress = Progress::from_bytes(bytes).unwrap_or_default();
            let subscription =
                subscriptions.entry(Arc::clone(&key.subscription)).or_insert_with(|| {
                    SubscriptionProgress {
                        name: Arc::clone(&key.subscription),
                        moved: i64::MIN,
                        live: self.membership.members(&key.subscription) > 0,
                        partitions: Vec::new(),
                    }
                });
            subscription.moved = subscription.moved.max(entry.moved);
            subscription.partitions.push((key.partition.get(), Finished::of(&progress)));
        }
        let mut subscriptions: Vec<_> = subscriptions.into_values().collect();
        for subscription in &mut subscriptions {
            let list = &mut subscription.partitions;
            list.extend((self.first_added..partitions as u32).map(|added| {
                let earliest = self.earliest.get(added as usize).copied().unwrap_or(0);
                (added, Finished::of(&Progress::at(Offset::new(earliest))))
            }));
            // The sort is stable, so stored progress comes first and stays.
            list.sort_by_key(|(partition, _)| *partition);
            list.dedup_by_key(|(partition, _)| *partition);
        }
        subscriptions
    }

    /// The subscriptions that have expired, and the live ones whose timestamp must be refreshed.
    pub(super) fn expired_and_stale(
        &self,
        contents: &Contents,
        staged: &Staged,
        now: i64,
    ) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
        let rules = self.maintenance.rules();
        if rules.expire.is_none() {
            return (Vec::new(), Vec::new());
        }
        let subscriptions = self.subscriptions(contents, staged, 0);
        let expired = policy::expired(&subscriptions, &rules, now);
        (expired, policy::to_refresh(&subscriptions, &rules, now))
    }

    pub(super) fn decide(
        &self,
        contents: &Contents,
        staged: &Staged,
        segments: &[Arc<Segment>],
        trims: &Trims,
        now: i64,
    ) -> Decision {
        let partitions = segments.last().map_or(0, |active| active.header.base.len());
        let mut subscriptions = self.subscriptions(contents, staged, partitions);
        // The entry stays if the subscription is removed or expires.
        let mut keys = contents.entries.keys().chain(staged.entries.keys());
        let has_letters =
            keys.any(|key| key.log == self.log && &*key.subscription == LETTERS_SUBSCRIPTION);
        if has_letters || self.maintenance.keeps_letters() {
            policy::pin_letters(&mut subscriptions, partitions, now);
        }
        // Log time never decreases, even if the clock does.
        let now = segments.last().map_or(now, |active| now.max(active.header.log_time));
        let rules = self.maintenance.rules();
        Decision { has_letters, ..policy::decide(segments, &rules, &subscriptions, trims, now) }
    }
}

/// Builds the result of `FileLog::subscriptions`.
pub(super) fn describe(
    subscriptions: &[SubscriptionProgress],
    segments: &[Arc<Segment>],
    ends: &[u64],
) -> Vec<SubscriptionState> {
    let describe = |subscription: &SubscriptionProgress| {
        let pins: Vec<&[Arc<Segment>]> = segments
            .windows(2)
            .filter(|pair| subscription.pin(&pair[0], &pair[1]).is_some())
            .collect();
        let partition = |(partition, finished): &(u32, Finished)| PartitionState {
            partition: Partition::new(*partition),
            next: Offset::new(finished.next),
            unfinished: finished.unfinished(ends.get(*partition as usize).copied().unwrap_or(0)),
        };
        SubscriptionState {
            name: Arc::clone(&subscription.name),
            partitions: subscription.partitions.iter().map(partition).collect(),
            pinned_bytes: pins.iter().map(|pair| pair[0].size()).sum(),
            pins_oldest: pins
                .first()
                .is_some_and(|pair| segments.first().is_some_and(|s| s.id() == pair[0].id())),
            last_moved: Timestamp::from_millis(subscription.moved),
            live: subscription.live,
        }
    };
    subscriptions.iter().map(describe).collect()
}
