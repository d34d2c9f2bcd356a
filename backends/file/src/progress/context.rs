//! What the store knows of the log's own subscriptions: who pins what, who is forgotten.

use std::collections::BTreeMap;
use std::sync::Arc;

use procession_core::{
    Error, ErrorKind, Key, LocalMembership, LogUuid, Offset, Partition, Progress, Timestamp,
};

use super::file::Contents;
use super::staged::Staged;
use crate::disk::Clock;
use crate::requests::maintenance::MaintenanceQueue;
use crate::retention::policy::{self, Decision, Finished, RetentionRules, SubscriptionProgress};
use crate::retention::report::{PartitionState, SubscriptionState};
use crate::segment::file::Segment;
use crate::segment::trims::Trims;

/// What decisions need beside the progress itself.
pub(crate) struct RetentionContext {
    pub(crate) log: LogUuid,
    pub(crate) rules: RetentionRules,
    pub(crate) clock: Arc<dyn Clock>,
    /// Who has joined through `FileLog::subscribe`.
    pub(crate) membership: LocalMembership,
    pub(crate) maintenance: Arc<MaintenanceQueue>,
    /// The lowest offsets that can be read, as far as it was decided.
    pub(crate) earliest: Vec<u64>,
}

impl RetentionContext {
    /// A new subscription cannot begin below what is left: what its owner looked up may have been
    /// removed meanwhile.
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
            let known = staged.entries.get(key).or_else(|| contents.entries.get(key));
            let here = key.log == self.log && *key.subscription == *name;
            if here && known.is_some_and(|known| known.progress.is_some()) {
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
                "it has no progress in this log; `subscriptions()` lists those that do",
            ));
        }
        if !force && self.membership.members(name) > 0 {
            return Err(error(ErrorKind::Locked).with_hint(
                "it has a live member in this process; shut that one down first, or remove it by \
                 force with `remove_subscription_by_force`",
            ));
        }
        Ok(())
    }

    /// How far every subscription of this log got, by name. One whose progress cannot be decoded
    /// counts as one that has finished nothing.
    pub(super) fn subscriptions(
        &self,
        contents: &Contents,
        staged: &Staged,
    ) -> Vec<SubscriptionProgress> {
        let mut subscriptions: BTreeMap<Arc<str>, SubscriptionProgress> = BTreeMap::new();
        let new = staged.entries.keys().filter(|key| !contents.entries.contains_key(*key));
        for key in contents.entries.keys().chain(new).filter(|key| key.log == self.log) {
            let known = staged.entries.get(key).or_else(|| contents.entries.get(key));
            let Some((known, bytes)) = known.and_then(|k| Some((k, k.progress.as_ref()?))) else {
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
            subscription.moved = subscription.moved.max(known.moved);
            subscription.partitions.push((key.partition.get(), Finished::of(&progress)));
        }
        let mut subscriptions: Vec<_> = subscriptions.into_values().collect();
        subscriptions
            .iter_mut()
            .for_each(|s| s.partitions.sort_by_key(|(partition, _)| *partition));
        subscriptions
    }

    /// Who is forgotten now, and whose life must be noted.
    pub(super) fn signs_of_life(
        &self,
        contents: &Contents,
        staged: &Staged,
        now: i64,
    ) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
        if self.rules.expire.is_none() {
            return (Vec::new(), Vec::new());
        }
        let subscriptions = self.subscriptions(contents, staged);
        let expired = policy::expired(&subscriptions, &self.rules, now);
        (expired, policy::to_note(&subscriptions, &self.rules, now))
    }

    pub(super) fn decide(
        &self,
        contents: &Contents,
        staged: &Staged,
        segments: &[Arc<Segment>],
        trims: &Trims,
        now: i64,
    ) -> Decision {
        let subscriptions = self.subscriptions(contents, staged);
        // The log's time never falls, even if the clock does.
        let now = segments.last().map_or(now, |active| now.max(active.header.log_time));
        policy::decide(segments, &self.rules, &subscriptions, trims, now)
    }
}

/// What people want to know of the subscriptions.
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
            pinned_bytes: pins.iter().map(|pair| pair[0].size).sum(),
            pins_oldest: pins
                .first()
                .is_some_and(|pair| segments.first().is_some_and(|s| s.id() == pair[0].id())),
            last_moved: Timestamp::from_millis(subscription.moved),
            live: subscription.live,
        }
    };
    subscriptions.iter().map(describe).collect()
}
