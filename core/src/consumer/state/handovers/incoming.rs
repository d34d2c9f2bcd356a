//! The member that owns a partition whose earlier owners still run turns. Every member does this, whatever its settings.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::RETRY_AFTER;
use super::notes::{Noted, notes_in};
use crate::controls::handover::{Entry, Group, LEASE, Name, Note, Place, TurnState};
use crate::runtime::later;
use crate::sorted_map::SortedMap;
use crate::types::{
    Claim, Epoch, HandoverMarks, LogUuid, Offset, PartitionId, Progress, TenantRule, Timestamp,
};

/// Any member removes the entry of a log that it does not read after this long, because that log may be gone.
const ORPHANED_AFTER: Duration = Duration::from_secs(3600);
/// An entry that a load still shows this long after its removal is removed again.
const REMOVE_AGAIN_AFTER: Duration = Duration::from_secs(5);

pub(in crate::consumer::state) struct Incoming {
    /// The rule that assigns records to groups here. `None` with another order or a custom executor.
    ordering: Option<u32>,
    tenants: Option<TenantRule>,
    entries: BTreeMap<Name, Seen>,
    claims: SortedMap<PartitionId, Claimed>,
    /// The results of an expired entry outlast it.
    claims_with_results: usize,
    /// When the last load began.
    loaded_at: Option<Instant>,
    /// No load for an expiry begins earlier. `None` while one is in flight.
    load_at: Option<Option<Instant>>,
    /// The notes in owned partitions that have outlasted their entries.
    spent_notes: Vec<Name>,
}

struct Seen {
    entry: Entry,
    /// The renewal that the last load showed. After a late write, it is lower than that of `entry`.
    loaded: u64,
    /// When a load first showed that renewal, here or, by its note, to an earlier owner.
    since: Instant,
    noted: Noted,
    /// A load that began a whole lease later has shown no newer one.
    is_expired: bool,
    removed_at: Option<Instant>,
}

struct Claimed {
    epoch: Epoch,
    place: Place,
    /// The marks of the next commit.
    marks: HandoverMarks,
    /// The marks of the last commit, or of the claim.
    durable_marks: HandoverMarks,
    /// The progress with those marks, if there are any.
    durable: Progress,
    /// The last offset of each group that an earlier owner has finished, until a commit covers it.
    results: BTreeMap<Group, Offset>,
}

/// What becomes of a group's next turn.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::consumer::state) enum Passage {
    Run,
    Hold,
    /// Its records up to this offset are finished.
    Finished(Offset),
}

/// A turn that an earlier owner runs.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::consumer::state) struct Elsewhere<'a> {
    pub(in crate::consumer::state) group: &'a Group,
    pub(in crate::consumer::state) member: &'a str,
    pub(in crate::consumer::state) head: Offset,
    pub(in crate::consumer::state) age: Duration,
    /// If that member has cancelled the turn, how long its key still waits.
    pub(in crate::consumer::state) held_for: Option<Duration>,
}

/// What a load or a commit has changed.
#[derive(Debug, Default)]
pub(in crate::consumer::state) struct Changes {
    /// A held turn may now run or finish.
    pub(in crate::consumer::state) frees_keys: bool,
    pub(in crate::consumer::state) changes_marks: bool,
    pub(in crate::consumer::state) changes_timers: bool,
    /// The owned partitions with an entry that has just expired, and that entry's member.
    pub(in crate::consumer::state) expired: Vec<(PartitionId, String)>,
    /// All entries that have just expired with a running turn, including those of other members' partitions.
    pub(in crate::consumer::state) expired_names: Vec<Name>,
}

impl Incoming {
    pub(in crate::consumer::state) fn new(
        ordering: Option<u32>,
        tenants: Option<TenantRule>,
    ) -> Self {
        let (entries, claims) = (BTreeMap::new(), SortedMap::new());
        Self {
            ordering,
            tenants,
            entries,
            claims,
            claims_with_results: 0,
            loaded_at: None,
            load_at: Some(None),
            spent_notes: Vec::new(),
        }
    }

    /// Whether every turn may run, and no entry needs a timer.
    #[inline]
    pub(in crate::consumer::state) fn is_idle(&self) -> bool {
        self.entries.is_empty() && self.claims_with_results == 0 && self.spent_notes.is_empty()
    }

    /// Applies a load of the stored controls that `began` then.
    pub(in crate::consumer::state) fn load(
        &mut self,
        stored: &BTreeMap<String, String>,
        began: Instant,
        now: Instant,
    ) -> Changes {
        let mut loaded = Changes::default();
        self.loaded_at = Some(began);
        let notes = notes_in(stored);
        let stored: BTreeMap<_, _> =
            stored.iter().filter_map(|(name, value)| Some((Name::parse(name)?, value))).collect();
        let before = self.entries.len();
        // An entry that is lost while a claim relies on it holds its keys until it returns or expires.
        self.entries.retain(|name, _| {
            stored.contains_key(name) || self.claims.values().any(|it| it.relies_on(*name))
        });
        loaded.frees_keys = self.entries.len() < before;
        for (name, value) in stored {
            let entry = Entry::parse(value);
            let renewal = entry.renewal;
            match self.entries.get_mut(&name).filter(|old| renewal <= old.entry.renewal) {
                // A write that had failed has arrived late. It may have replaced a renewal that no load has shown.
                Some(old) if renewal != old.loaded && !old.is_expired => {
                    (old.loaded, old.since) = (renewal, now);
                }
                Some(_) => {}
                None => {
                    let (since, is_expired, removed_at) = (now, false, None);
                    let noted = Noted::new(value);
                    let seen =
                        Seen { entry, loaded: renewal, since, noted, is_expired, removed_at };
                    self.entries.insert(name, seen);
                    loaded.frees_keys = true;
                }
            }
        }
        loaded.changes_timers = self.load_notes(notes, now);
        for (name, seen) in &mut self.entries {
            if !seen.is_expired && seen.expires_at() <= began {
                seen.is_expired = true;
                loaded.frees_keys = true;
                loaded.expired_names.extend(seen.entry.is_running().then_some(*name));
                let owner = self.claims.iter().find(|(_, it)| it.place == name.place);
                if let Some((id, _)) = owner.filter(|_| seen.entry.is_running()) {
                    loaded.expired.push((*id, seen.entry.member.clone()));
                }
            }
        }
        for id in self.claims.keys().copied().collect::<Vec<_>>() {
            loaded.changes_marks |= self.settle(id);
        }
        loaded
    }

    /// Shortens the waits by those of earlier owners. Returns whether something is now due sooner.
    fn load_notes(&mut self, notes: BTreeMap<Name, Note>, now: Instant) -> bool {
        self.spent_notes.clear();
        let mut is_sooner = false;
        for (name, note) in notes {
            let is_owned = self.owns(name.place);
            match self.entries.get_mut(&name) {
                // After a late write, the lease has started again.
                Some(seen) if seen.loaded != seen.entry.renewal => {}
                Some(seen) => {
                    if let Some(since) = seen.noted.load(note, now).filter(|at| *at < seen.since) {
                        seen.since = since;
                        is_sooner = true;
                    }
                }
                None if is_owned => self.spent_notes.push(name),
                None => {}
            }
        }
        is_sooner || !self.spent_notes.is_empty()
    }

    /// The notes to store now, and with `None` those to remove.
    pub(in crate::consumer::state) fn take_notes(
        &mut self,
        now: Instant,
    ) -> Vec<(Name, Option<Note>)> {
        let mut notes = Vec::from_iter(self.spent_notes.drain(..).map(|name| (name, None)));
        for (name, seen) in &mut self.entries {
            if seen.needs_notes()
                && self.claims.values().any(|claimed| claimed.place == name.place)
                && let Some(note) = seen.noted.take(seen.since, now)
            {
                notes.push((*name, Some(note)));
            }
        }
        notes
    }

    fn owns(&self, place: Place) -> bool {
        self.claims.values().any(|claimed| claimed.place == place)
    }

    /// Why a claim with these marks must hold its whole partition, if it must. The claim first loaded the controls at
    /// `since`.
    pub(in crate::consumer::state) fn obstacle(
        &self,
        place: Place,
        marks: &HandoverMarks,
        since: Instant,
    ) -> Option<String> {
        let is_missing = |epoch: &Epoch| !self.entries.contains_key(&Name { place, epoch: *epoch });
        // A member that still runs turns writes its entry again within that time.
        if marks.keys().any(is_missing) && self.loaded_at < Some(later(since, LEASE)) {
            return Some(format!(
                "an earlier owner has handed turns over, but the stored controls do not list them; waiting up to \
                 {LEASE:?} for that member; check that all members have the same log for `controls`"
            ));
        }
        let mut foreign = self.of(place).filter(|(_, it)| !self.is_usable(&it.entry) && it.holds());
        foreign.next().map(|(_, it)| {
            format!(
                "member {:?} still runs turns under another ordering key, order or executor; waiting for all of them",
                it.entry.member
            )
        })
    }

    /// Takes over a partition with its committed progress.
    pub(in crate::consumer::state) fn own(
        &mut self,
        claim: Claim,
        place: Place,
        progress: &Progress,
    ) {
        let marks = progress.handovers();
        let claimed = Claimed {
            epoch: claim.epoch,
            place,
            durable: if marks.is_empty() { Progress::default() } else { progress.clone() },
            durable_marks: marks.clone(),
            marks,
            results: BTreeMap::new(),
        };
        self.release(claim.partition);
        self.claims.insert(claim.partition, claimed);
        self.settle(claim.partition);
    }

    pub(in crate::consumer::state) fn release(&mut self, partition: PartitionId) {
        let claimed = self.claims.remove(&partition);
        self.claims_with_results -= usize::from(claimed.is_some_and(|it| !it.results.is_empty()));
    }

    /// Adds the mark of this claim's own handover. Returns false if the claim has ended.
    pub(in crate::consumer::state) fn mark(&mut self, claim: Claim, ends_at: Timestamp) -> bool {
        let claimed = self.claims.get_mut(&claim.partition).filter(|it| it.epoch == claim.epoch);
        claimed.map(|it| it.marks.insert(claim.epoch, ends_at)).is_some()
    }

    /// The marks for the partition's next commit.
    pub(in crate::consumer::state) fn marks(&self, partition: PartitionId) -> HandoverMarks {
        self.claims.get(&partition).map(|it| it.marks.clone()).unwrap_or_default()
    }

    /// Whether the partition has marks or results, or had marks at its last commit.
    pub(in crate::consumer::state) fn is_marked(&self, partition: PartitionId) -> bool {
        let claimed = self.claims.get(&partition);
        claimed.is_some_and(|it| {
            !(it.marks.is_empty() && it.durable_marks.is_empty() && it.results.is_empty())
        })
    }

    /// This progress is durable.
    pub(in crate::consumer::state) fn committed(
        &mut self,
        claim: Claim,
        progress: &Progress,
    ) -> Changes {
        let claimed = self.claims.get_mut(&claim.partition).filter(|it| it.epoch == claim.epoch);
        let Some(claimed) = claimed else { return Changes::default() };
        let before = std::mem::replace(&mut claimed.durable_marks, progress.handovers());
        let frees_keys = !before.keys().eq(claimed.durable_marks.keys());
        claimed.durable = progress.clone();
        Changes { frees_keys, changes_marks: self.settle(claim.partition), ..Changes::default() }
    }

    /// Decides about the group's turn that begins at `head`.
    pub(in crate::consumer::state) fn passage(
        &self,
        partition: PartitionId,
        group: &Group,
        head: Offset,
    ) -> Passage {
        let Some(claimed) = self.claims.get(&partition) else { return Passage::Run };
        let finished = claimed.results.get(group).copied();
        let holds = |(epoch, seen): (Epoch, &Seen)| {
            // Until the mark is gone, the next owner would apply a late result to records that have run again here.
            let is_being_voided =
                claimed.durable_marks.contains_key(&epoch) && !claimed.marks.contains_key(&epoch);
            match seen.entry.turns.get(group) {
                Some(TurnState::Running { .. }) => !seen.is_expired || is_being_voided,
                Some(TurnState::Finished { through }) => {
                    is_being_voided && head <= *through && finished < Some(*through)
                }
                None => false,
            }
        };
        match finished {
            _ if self.of(claimed.place).any(holds) => Passage::Hold,
            Some(through) if head <= through => Passage::Finished(through),
            _ => Passage::Run,
        }
    }

    /// The turns of a partition that still run on other members, or under an earlier claim of this one.
    pub(in crate::consumer::state) fn elsewhere(
        &self,
        place: Place,
        now: Instant,
    ) -> impl Iterator<Item = Elsewhere<'_>> {
        self.of(place).filter(|(_, seen)| !seen.is_expired).flat_map(move |(_, seen)| {
            seen.entry.turns.iter().filter_map(move |(group, state)| {
                let TurnState::Running { head, age } = *state else { return None };
                let age = age.saturating_add(now.saturating_duration_since(seen.since));
                let left = seen.expires_at().saturating_duration_since(now);
                let held_for = seen.entry.is_cancelled().then_some(left);
                Some(Elsewhere { group, member: &seen.entry.member, head, age, held_for })
            })
        })
    }

    /// The groups with a result of an earlier owner that no commit covers yet.
    pub(in crate::consumer::state) fn uncommitted(
        &self,
        partition: PartitionId,
    ) -> impl Iterator<Item = &Group> {
        self.claims.get(&partition).into_iter().flat_map(|it| it.results.keys())
    }

    /// The renewal of the entry with this name, or 0.
    pub(in crate::consumer::state) fn renewal(&self, name: Name) -> u64 {
        self.entries.get(&name).map_or(0, |it| it.entry.renewal)
    }

    /// The entries to remove now. `reads` says whether a log is one of this member's.
    pub(in crate::consumer::state) fn take_removals(
        &mut self,
        reads: impl Fn(LogUuid) -> bool,
        now: Instant,
    ) -> Vec<Name> {
        let names = self.entries.keys().copied();
        let is_due = |name: &Name| self.removes_at(*name, &reads).is_some_and(|at| at <= now);
        let due: Vec<_> = names.filter(is_due).collect();
        for (_, seen) in self.entries.iter_mut().filter(|(name, _)| due.contains(name)) {
            seen.removed_at = Some(now);
        }
        due
    }

    /// Whether to load the controls now, because only a load can show an expiry. If so, a call of
    /// [`load_ended`](Self::load_ended) must follow.
    pub(in crate::consumer::state) fn take_load(&mut self, now: Instant) -> bool {
        let is_due = self.loads_at().is_some_and(|at| at <= now);
        if is_due {
            self.load_at = None;
        }
        is_due
    }

    pub(in crate::consumer::state) fn load_ended(&mut self, now: Instant) {
        self.load_at = Some(Some(later(now, RETRY_AFTER)));
    }

    /// The first time after `now` at which something is due.
    pub(in crate::consumer::state) fn next_at(
        &self,
        reads: impl Fn(LogUuid) -> bool,
        now: Instant,
    ) -> Option<Instant> {
        let removals = self.entries.keys().filter_map(|name| self.removes_at(*name, &reads));
        let awaited =
            self.entries.iter().filter(|(name, seen)| seen.needs_notes() && self.owns(name.place));
        let notes = awaited.map(|(_, seen)| seen.noted.due_at(seen.since));
        removals.chain(notes).chain(self.loads_at()).filter(|at| *at > now).min()
    }

    fn loads_at(&self) -> Option<Instant> {
        let not_before = self.load_at?;
        let expiry =
            self.entries.values().filter(|it| !it.is_expired).map(Seen::expires_at).min()?;
        Some(not_before.map_or(expiry, |at| at.max(expiry)))
    }

    /// An owner removes an entry once its mark is durably gone, so a mark without an entry means that the entry is lost.
    fn removes_at(&self, name: Name, reads: impl Fn(LogUuid) -> bool) -> Option<Instant> {
        let seen = self.entries.get(&name)?;
        let at = match self.claims.values().find(|it| it.place == name.place) {
            Some(claimed) if claimed.relies_on(name) => return None,
            Some(claimed) if name.epoch < claimed.epoch && !seen.entry.is_running() => seen.since,
            // Epochs start again when the progress is deleted, so an expired entry may have a higher one.
            Some(_) if seen.is_expired => seen.since,
            None if seen.is_expired && !reads(name.place.log) => later(seen.since, ORPHANED_AFTER),
            _ => return None,
        };
        Some(seen.removed_at.map_or(at, |last| later(last, REMOVE_AGAIN_AFTER)))
    }

    /// Takes the results that count, and drops the marks that are spent or void. Returns whether it has dropped one.
    fn settle(&mut self, partition: PartitionId) -> bool {
        let Some(claimed) = self.claims.get_mut(&partition) else { return false };
        let Claimed { epoch: own, place, marks, durable, results, .. } = claimed;
        // A skipped record is covered although earlier ones of its group may not be.
        let skipped = durable.skipped();
        let is_committed = |group: &Group, through: Offset| {
            let progress = durable.of_group(group.key(), self.tenants.as_ref());
            through < progress.next || progress.covers(through) && !skipped.contains(&through)
        };
        let before = marks.len();
        self.claims_with_results -= usize::from(!results.is_empty());
        marks.retain(|epoch, _| {
            if epoch == own {
                return true;
            }
            let seen = self.entries.get(&Name { place: *place, epoch: *epoch });
            let Some(seen) = seen.filter(|it| is_usable(self.ordering, &it.entry)) else {
                return false;
            };
            let mut has_uncommitted = false;
            for (group, state) in &seen.entry.turns {
                if let TurnState::Finished { through } = *state
                    && !is_committed(group, through)
                {
                    has_uncommitted = true;
                    let known = results.entry(group.clone()).or_default();
                    *known = through.max(*known);
                }
            }
            // An expiry is final, because the records of the keys that were running now run here.
            if seen.entry.is_running() { !seen.is_expired } else { has_uncommitted }
        });
        results.retain(|group, through| !is_committed(group, *through));
        self.claims_with_results += usize::from(!results.is_empty());
        marks.len() < before
    }

    fn of(&self, place: Place) -> impl Iterator<Item = (Epoch, &Seen)> {
        let names = Name { place, epoch: Epoch::FIRST }..=Name { place, epoch: Epoch::LAST };
        self.entries.range(names).map(|(name, seen)| (name.epoch, seen))
    }

    fn is_usable(&self, entry: &Entry) -> bool {
        is_usable(self.ordering, entry)
    }
}

/// Whether the entry's groups are those of a member with this ordering.
fn is_usable(ordering: Option<u32>, entry: &Entry) -> bool {
    ordering.is_some() && ordering == entry.ordering
}

impl Seen {
    fn expires_at(&self) -> Instant {
        later(self.since, self.entry.lease)
    }

    fn needs_notes(&self) -> bool {
        self.holds() && self.loaded == self.entry.renewal
    }

    fn holds(&self) -> bool {
        !self.is_expired && self.entry.is_running()
    }
}

impl Claimed {
    fn relies_on(&self, name: Name) -> bool {
        name.place == self.place
            && (self.marks.contains_key(&name.epoch)
                || self.durable_marks.contains_key(&name.epoch))
    }
}
