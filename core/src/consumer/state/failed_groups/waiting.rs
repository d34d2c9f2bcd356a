//! Counts the records that wait behind failed records, without rescanning their groups.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use crate::executor::{Explain, GroupState};
use crate::log::Chunk;
use crate::types::{GroupKey, Offset};

type Key = Option<GroupKey>;

/// Up to this many groups are recounted after every chunk, whatever its keys. That saves a hash per
/// record, and covers an order per partition, where all keys wait behind the one that failed.
const FEW: usize = 4;
/// Once this many groups are stale, and a sixteenth of all, recounting all is cheaper than marking more.
const STALE_MANY: usize = 64;

/// The blocked and retrying groups of one partition.
///
/// A group's count changes only when it gets a record or runs a turn. Those events mark it stale, and
/// [`refresh`](Self::refresh) looks up only the stale groups.
#[derive(Default)]
pub(super) struct WaitingGroups {
    groups: HashMap<Key, Group>,
    stale: Vec<Key>,
    /// Every group is stale, whatever its own mark says.
    all_stale: bool,
    records: u64,
    near_retry_limit: usize,
    retrying: usize,
    held_back: bool,
    /// How many groups there were when the progress was reported as full.
    full_with: Option<usize>,
}

struct Group {
    /// The group waits until this record is terminal.
    failed: Offset,
    records: u32,
    stale: bool,
    near_retry_limit: bool,
    error: Option<Arc<str>>,
    /// The number of its last failure among those of all groups, while that record is being retried.
    retrying: Option<NonZeroU64>,
}

impl WaitingGroups {
    /// The record at `failed` has failed, and stays in its group.
    pub(super) fn insert(&mut self, key: Key, failed: Offset) {
        let group = Group {
            failed,
            records: 0,
            stale: false,
            near_retry_limit: false,
            error: None,
            retrying: None,
        };
        // The key outlives the record until the next refresh, so it must not share its buffer.
        let group = self.groups.entry(key.as_ref().map(GroupKey::detached)).or_insert(group);
        if std::mem::replace(&mut group.failed, failed) != failed {
            self.near_retry_limit -= usize::from(std::mem::take(&mut group.near_retry_limit));
            group.error = None;
        }
        self.retrying -= usize::from(group.retrying.take().is_some());
        self.touch(&key);
    }

    /// Notes why the record of a waiting group has failed. A later failure has a higher `number`.
    pub(super) fn set_failure(
        &mut self,
        key: &Key,
        number: NonZeroU64,
        error: Arc<str>,
        near_retry_limit: bool,
    ) {
        let Some(group) = self.groups.get_mut(key) else { return };
        self.retrying += usize::from(group.retrying.replace(number).is_none());
        self.near_retry_limit += usize::from(near_retry_limit);
        self.near_retry_limit -= usize::from(group.near_retry_limit);
        (group.error, group.near_retry_limit) = (Some(error), near_retry_limit);
    }

    pub(super) fn stop_retrying(&mut self, key: &Key) {
        let number = self.groups.get_mut(key).and_then(|group| group.retrying.take());
        self.retrying -= usize::from(number.is_some());
    }

    pub(super) const fn retrying_count(&self) -> usize {
        self.retrying
    }

    /// The retrying groups, each with the number of its last failure.
    pub(super) fn retrying(&self) -> impl Iterator<Item = (NonZeroU64, &Key)> {
        let all = self.groups.iter().filter_map(|(key, group)| Some((group.retrying?, key)));
        all.take(self.retrying)
    }

    pub(super) fn error(&self, key: &Key, head: Offset) -> Option<&str> {
        self.groups.get(key).filter(|group| group.failed >= head)?.error.as_deref()
    }

    pub(super) const fn near_retry_limit(&self) -> usize {
        self.near_retry_limit
    }

    pub(super) fn remove(&mut self, key: &Key) {
        let Some(group) = self.groups.remove(key) else { return };
        self.records -= u64::from(group.records);
        self.near_retry_limit -= usize::from(group.near_retry_limit);
        self.retrying -= usize::from(group.retrying.is_some());
    }

    /// Marks the group stale, if it is waiting.
    pub(super) fn touch(&mut self, key: &Key) {
        if !self.all_stale
            && let Some(group) = self.groups.get_mut(key)
            && !std::mem::replace(&mut group.stale, true)
        {
            self.stale.push(key.as_ref().map(GroupKey::detached));
            self.all_stale = self.stale.len() >= STALE_MANY.max(self.groups.len() / 16);
        }
    }

    pub(super) fn admitted(&mut self, chunk: &Chunk) {
        if self.groups.len() <= FEW {
            self.touch_all();
        } else if !self.all_stale {
            chunk.records.iter().for_each(|stored| self.touch(&stored.key().cloned()));
        }
    }

    pub(super) const fn touch_all(&mut self) {
        self.all_stale = true;
    }

    /// Recounts the stale groups, and forgets those for which `explain` has no answer.
    pub(super) fn refresh(&mut self, mut explain: impl FnMut(&Key) -> Option<Explain>) {
        let stale = std::mem::take(&mut self.stale);
        let mut recount = |key: &Key, group: &mut Group| {
            self.records -= u64::from(group.records);
            let Some(now) = explain(key).filter(|now| now.head <= group.failed) else {
                self.near_retry_limit -= usize::from(group.near_retry_limit);
                self.retrying -= usize::from(group.retrying.is_some());
                return false;
            };
            group.records = now.records.try_into().unwrap_or(u32::MAX);
            self.records += u64::from(group.records);
            // The end of a turn does not touch its group.
            group.stale = now.state == GroupState::Running;
            if group.stale {
                self.stale.push(key.as_ref().map(GroupKey::detached));
            }
            true
        };
        if std::mem::take(&mut self.all_stale) {
            return self.groups.retain(recount);
        }
        for key in stale {
            if self.groups.get_mut(&key).is_some_and(|group| !recount(&key, group)) {
                self.groups.remove(&key);
            }
        }
    }

    /// Records whether the groups hold too much. Returns true when they begin to.
    pub(super) const fn note_held_back(&mut self, held_back: bool) -> bool {
        !std::mem::replace(&mut self.held_back, held_back) && held_back
    }

    /// Records whether the progress is full. Returns true the first time, and again only after half of
    /// the groups have continued.
    pub(super) fn note_full(&mut self, full: bool) -> bool {
        let groups = self.len();
        self.full_with.take_if(|before| groups <= *before / 2);
        let new = full && groups > 0 && self.full_with.is_none();
        if new {
            self.full_with = Some(groups);
        }
        new
    }

    /// Whether there are groups to count, or a warning to reset.
    pub(super) fn is_active(&self) -> bool {
        !self.groups.is_empty() || self.held_back || self.full_with.is_some()
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.groups.contains_key(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.groups.keys()
    }

    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }

    /// The records of all groups, as of the last refresh.
    pub(super) const fn records(&self) -> u64 {
        self.records
    }
}
