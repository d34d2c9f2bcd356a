//! Indexes the dead letters of one source partition: held groups, unfinished letters and redrives.

mod claims;
mod group;
mod offset_set;
mod postponed;

pub(super) use offset_set::OffsetSet;
pub(crate) use postponed::Earlier;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;

use self::claims::ClaimHistory;
use self::group::{Command, Fate, GroupEntry, Phase, Request};
use self::postponed::{Following, Postponed};
use super::control::{ControlRecord, Target};
use super::letter::Letter;
use crate::store::Key;
use crate::types::{Epoch, GroupKey, LetterKind, Offset, Oldest, Ranges, Replay};

/// A group's key; `None` for records without a key.
pub(crate) type Group = Option<GroupKey>;

/// The dead letters of one partition of one subscription in one log. A state machine without I/O.
///
/// Loading takes two passes over the log. The first [applies](Self::apply) the control records,
/// which say what is finished. The second [reads](Self::see) the letters; only unfinished ones take
/// memory. [`settle`](Self::settle) then applies the operator commands. See [`Phase`] for a group's
/// states.
#[derive(Clone, Debug)]
pub(crate) struct PartitionIndex {
    pub(crate) key: Arc<Key>,
    /// Set by the claim, for its checkpoints.
    pub(crate) replay: Option<Replay>,
    claims: ClaimHistory,
    /// Letters that are finished or are duplicates.
    finished: OffsetSet,
    repeats: OffsetSet,
    /// The source offset of the last valid letter read.
    last_source: Option<Offset>,
    skips: BTreeSet<Offset>,
    payloads: BTreeMap<Offset, Option<Bytes>>,
    attempts: BTreeMap<Offset, u32>,
    /// For each group whose redrive failed, the last offset whose commands had been applied by
    /// then.
    failed: HashMap<Group, Offset>,
    /// Redrives of earlier owners that extend beyond their command and have not failed since.
    extended: HashMap<Group, Request>,
    commands: Vec<(Target, Request)>,
    /// The last command of each kind and target that was read while writes were in flight.
    deferred: HashMap<(Target, Command), Request>,
    /// How many owners in a row have resumed a redrive and ended without a result or a clean stop.
    crashes: u32,
    groups: HashMap<Group, GroupEntry>,
    /// Caches [`Self::bounds`]; `None` after a group was removed or changed.
    bounds: Option<Bounds>,
    /// The offset of each unfinished letter, by source offset. Any other letter of that record is a
    /// duplicate.
    by_source: BTreeMap<Offset, Offset>,
    /// Finished and duplicate letters that no control record names yet.
    unwritten: OffsetSet,
    unwritten_repeats: OffsetSet,
    /// Redriven groups whose letters are all finished, but not yet durably.
    completed: Vec<Group>,
    postponed: HashMap<Group, Postponed>,
    following: HashMap<Group, Following>,
    /// The groups whose hold must be recomputed.
    changed: Vec<Group>,
    counts: Counts,
}

/// The number of groups in [`Phase::Requested`], in [`Phase::Redriving`], and parked or cascading.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    requested: usize,
    redriving: usize,
    held: usize,
}

/// The offsets `from..to` of the dead-letter log that a redrive must read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RedriveScan {
    pub(crate) from: Offset,
    pub(crate) to: Offset,
}

/// What to do with a letter that a redrive scan has read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Offer {
    /// Nothing: it is not part of the redrive, or is finished or fenced.
    Pass,
    /// Run it, with a replacement payload if there is one.
    Run { payload: Option<Option<Bytes>> },
    /// It was discarded or skipped, and is now finished.
    Dropped,
}

impl PartitionIndex {
    pub(crate) fn new(key: Arc<Key>) -> Self {
        Self {
            key,
            replay: None,
            claims: ClaimHistory::default(),
            finished: OffsetSet::default(),
            repeats: OffsetSet::default(),
            last_source: None,
            skips: BTreeSet::new(),
            payloads: BTreeMap::new(),
            attempts: BTreeMap::new(),
            failed: HashMap::new(),
            extended: HashMap::new(),
            commands: Vec::new(),
            deferred: HashMap::new(),
            crashes: 0,
            groups: HashMap::new(),
            bounds: None,
            by_source: BTreeMap::new(),
            unwritten: OffsetSet::default(),
            unwritten_repeats: OffsetSet::default(),
            completed: Vec::new(),
            postponed: HashMap::new(),
            following: HashMap::new(),
            changed: Vec::new(),
            counts: Counts::default(),
        }
    }

    // ---- Loading and commands ----

    /// Applies the control record at offset `at`. Commands take effect in [`settle`](Self::settle).
    pub(crate) fn apply(&mut self, at: Offset, control: ControlRecord) {
        if control.is_command()
            || matches!(control, ControlRecord::Finished { .. } | ControlRecord::Failed { .. })
        {
            self.crashes = 0;
        }
        match control {
            ControlRecord::Resumed => self.crashes = self.crashes.saturating_add(1),
            ControlRecord::Retired { .. } => {}
            ControlRecord::Claimed { epoch } => self.claimed(at, epoch),
            ControlRecord::Snapshot { from, epoch } => {
                if self.claims.last().is_none() {
                    self.claims.push(from, epoch);
                }
            }
            // The newer owner never saw this record, so every later owner must ignore it too.
            ControlRecord::Finished { epoch, .. }
            | ControlRecord::Repeats { epoch, .. }
            | ControlRecord::Extended { epoch, .. }
            | ControlRecord::Failed { epoch, .. }
                if self.claims.is_fenced(at, epoch) => {}
            ControlRecord::Finished { letters, .. } => {
                letters.iter().for_each(|(from, to)| self.finished.add(from, to));
            }
            ControlRecord::Repeats { letters, .. } => letters.iter().for_each(|(from, to)| {
                self.finished.add(from, to);
                self.repeats.add(from, to);
            }),
            ControlRecord::Failed { letter, group, attempts, heard, .. } => {
                self.attempts.insert(letter, attempts);
                self.extended.remove(&group);
                self.failed.insert(group, heard);
            }
            ControlRecord::Extended { letter, group, .. } => {
                let request = Request { command: Command::Redrive, at, below: letter.after() };
                self.extended.insert(group, request);
            }
            ControlRecord::Redrive(..)
            | ControlRecord::Discard(..)
            | ControlRecord::Release(..) => {
                self.commands.extend(request_of(at, &control));
            }
            ControlRecord::Skip { letter } => drop(self.skips.insert(letter)),
            ControlRecord::Supersede { letter, payload } => {
                self.payloads.insert(letter, payload);
            }
        }
    }

    /// The highest epoch that has claimed the partition.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.claims.last().map(|(_, epoch)| epoch)
    }

    /// The offset of the latest claim.
    pub(crate) fn claimed_at(&self) -> Offset {
        self.claims.last().map_or(Offset::ZERO, |(at, _)| at)
    }

    /// Records that `epoch` owns the partition from offset `at` on.
    pub(crate) fn claimed(&mut self, at: Offset, epoch: Epoch) {
        self.claims.push(at, epoch);
    }

    /// Loads the letter at offset `at`. Call it in log order, after applying all control records.
    /// Returns `false` for a letter that is fenced or whose predecessor is missing.
    pub(crate) fn see(&mut self, at: Offset, letter: &Letter) -> bool {
        if self.claims.is_fenced(at, letter.epoch) {
            return false;
        }
        let (group, origin) = (letter.stored.key(), letter.stored.offset);
        let is_stored = |before| self.last_source.is_none_or(|last| last == before);
        if !letter.behind.is_none_or(is_stored) {
            // The log stored this letter but not its predecessor, so both are written again.
            if !self.finished.contains(at) {
                self.repeat(at);
            }
            return false;
        }
        self.last_source = Some(origin);
        if !self.finished.contains(at) {
            self.add(at, letter.kind, group.cloned(), origin, letter.class.is_some());
        } else if !self.groups.is_empty() && !self.repeats.contains(at) {
            self.finish_copy(&group.cloned(), origin);
        }
        if letter.follows && !self.finished.contains(at) && !self.attempts.contains_key(&at) {
            self.follow(at, group, letter.stored.routing);
        }
        true
    }

    /// Finishes an earlier copy of a finished letter. A write with an unknown outcome can leave
    /// such a copy, and redriving it would run the record after newer ones.
    fn finish_copy(&mut self, group: &Group, origin: Offset) {
        let Some(entry) = self.groups.get_mut(group) else { return };
        let Some(copy) = self.by_source.remove(&origin) else { return };
        entry.letters = entry.letters.saturating_sub(1);
        if entry.letters == 0 {
            self.remove(group);
        }
        self.finish(copy);
    }

    /// Adds a valid letter. `failed` is set if its own record failed, and not just a predecessor.
    pub(crate) fn add(
        &mut self,
        at: Offset,
        kind: LetterKind,
        group: Group,
        origin: Offset,
        failed: bool,
    ) {
        let handled_below = self.groups.get(&group).map_or(Offset::ZERO, |it| it.handled_below);
        match self.by_source.entry(origin) {
            Entry::Vacant(source) if origin >= handled_below => source.insert(at),
            // Written twice, because the outcome of the first write was unknown.
            _ => return self.repeat(at),
        };
        if !self.groups.contains_key(&group) {
            // Copy the key: it shares a buffer with many letters, and a group may wait for weeks.
            let own = group.as_ref().map(GroupKey::detached);
            self.groups.insert(own, GroupEntry::new(at, origin));
        }
        let failed = failed || self.attempts.contains_key(&at);
        let Some(entry) = self.groups.get_mut(&group) else { return };
        let (may_start, was_idle) =
            (!self.postponed.contains_key(&group), entry.phase == Phase::Idle);
        self.counts.update(entry, may_start, |entry| entry.add(at, kind, origin, failed));
        self.bounds = self.bounds.map(|bounds| bounds.with(entry));
        if was_idle && entry.phase != Phase::Idle {
            self.changed.push(group.clone());
        }
        if !self.deferred.is_empty() {
            let own = Target::Group(group);
            let keys = [Command::Discard, Command::Release, Command::Redrive]
                .into_iter()
                .flat_map(|command| [(Target::All, command), (own.clone(), command)]);
            let requests = keys.filter_map(|key| self.deferred.get(&key));
            let requests = requests.filter(|request| at < request.below);
            self.commands.extend(requests.map(|request| (own.clone(), *request)));
            self.commands.sort_by_key(|(_, request)| request.at);
        }
    }

    /// Keeps a command that was read while writes were in flight: a letter below it may be
    /// [added](Self::add) later. Call [`settle`](Self::settle) after adding it.
    pub(crate) fn defer(&mut self, at: Offset, command: &ControlRecord) {
        let Some((target, request)) = request_of(at, command) else { return };
        let known = self.deferred.entry((target, request.command)).or_insert(request);
        *known = Request { below: known.below.max(request.below), ..request };
    }

    /// Drops the deferred commands once no write is in flight.
    pub(crate) fn clear_deferred(&mut self) {
        self.deferred.clear();
    }

    /// Applies the pending commands. Returns the groups whose hold must be recomputed.
    pub(crate) fn settle(&mut self) -> Vec<Group> {
        let extended = std::mem::take(&mut self.extended).into_iter();
        let resumed = extended.map(|(group, request)| (Target::Group(group), request));
        for (target, request) in resumed.chain(std::mem::take(&mut self.commands)) {
            let groups = match target {
                Target::All => self.groups.keys().cloned().collect(),
                Target::Group(group) => vec![group],
            };
            for group in groups {
                let has_failed = self.failed.get(&group).is_some_and(|heard| request.at <= *heard);
                if self.groups.get(&group).is_some_and(|entry| entry.phase == Phase::Idle) {
                    // The command may cover letters in front of the one that waits.
                    self.postponed.remove(&group);
                }
                // A group that continued past its dead letters is held from now on: other groups may be
                // redriven first, and none of its newer records may run meanwhile.
                if !(has_failed && request.command == Command::Redrive)
                    && self.update(&group, |entry| entry.request(request))
                {
                    self.changed.push(group);
                }
            }
        }
        std::mem::take(&mut self.changed)
    }

    /// Changes a group, and requests a scan if one is due. Returns whether its hold may have changed.
    fn update(&mut self, group: &Group, change: impl FnOnce(&mut GroupEntry)) -> bool {
        let Some(entry) = self.groups.get_mut(group) else { return false };
        let before = *entry;
        self.counts.update(entry, !self.postponed.contains_key(group), change);
        let is_other_kind = before.kind() != entry.kind();
        self.bounds.take_if(|_| is_other_kind || before.first != entry.first);
        is_other_kind || (before.phase == Phase::Idle) != (entry.phase == Phase::Idle)
    }

    // ---- Queries ----

    pub(crate) fn groups(&self) -> impl Iterator<Item = (&Group, &GroupEntry)> {
        self.groups.iter()
    }

    /// The number of unfinished letters, and of groups that are parked or cascading.
    pub(crate) fn counts(&self) -> (u64, usize) {
        let held = self.counts.held;
        debug_assert_eq!(held, self.groups.values().filter(|it| it.kind().holds()).count());
        (self.by_source.len() as u64, held)
    }

    /// How the group's newer records are diverted; `None` if they run normally.
    pub(crate) fn holds(&self, group: &Group) -> Option<LetterKind> {
        self.groups.get(group).map(GroupEntry::kind).filter(|kind| kind.holds())
    }

    /// Where the unfinished letters start, and the [newest](crate::types::Checkpoint::newest) one.
    pub(crate) fn bounds(&mut self) -> (Oldest, Option<Offset>) {
        let scan = || self.groups.values().fold(Bounds::default(), Bounds::with);
        debug_assert!(self.bounds.is_none_or(|cached| cached == scan()));
        let Bounds { oldest, newest } = *self.bounds.get_or_insert_with(scan);
        (oldest, newest.map(|(_, offset)| offset))
    }

    /// Where the dead letters start that a redrive has yet to read completely.
    pub(crate) fn oldest_unread(&self) -> Oldest {
        let unread = self.groups.values().filter(|entry| entry.is_redrive_unread());
        unread.fold(Bounds::default(), Bounds::with).oldest
    }

    fn remove(&mut self, group: &Group) {
        self.bounds = None;
        self.postponed.remove(group);
        self.following.remove(group);
        if let Some(entry) = self.groups.remove(group) {
            self.counts.subtract(&entry);
        }
    }

    /// For a held group, the source offset below which every record has a letter or was finished
    /// before the first failure.
    pub(crate) fn handled_below(&self, group: &Group) -> Option<Offset> {
        self.groups.get(group).filter(|entry| entry.kind().holds()).map(|entry| entry.handled_below)
    }

    /// Whether a further letter of this source record would be a duplicate.
    pub(super) fn has_letter(&self, group: &Group, source: Offset) -> bool {
        self.by_source.contains_key(&source)
            || self.groups.get(group).is_some_and(|entry| source < entry.handled_below)
    }

    /// Whether a redrive or discard of the group is requested or running.
    pub(crate) fn is_redriving(&self, group: &Group) -> bool {
        self.groups.get(group).is_some_and(|entry| entry.phase != Phase::Idle)
    }

    pub(crate) fn group(&self, group: &Group) -> Option<&GroupEntry> {
        self.groups.get(group)
    }

    /// Whether this letter is valid and unfinished, and its group is in the index.
    pub(crate) fn waits(&self, at: Offset, letter: &Letter) -> bool {
        !self.finished.contains(at)
            && !self.claims.is_fenced(at, letter.epoch)
            && self.groups.contains_key(&letter.stored.key().cloned())
    }

    /// Whether a discard covers unfinished letters.
    pub(crate) fn has_discards(&self) -> bool {
        self.groups.values().any(|entry| entry.is_discarded(entry.first))
    }

    /// Finishes the letter if a discard covers it, for read-only views.
    pub(crate) fn drop_if_discarded(&mut self, at: Offset, letter: &Letter) {
        let (group, origin) = (letter.stored.key().cloned(), letter.stored.offset);
        let Some(entry) = self.groups.get(&group).filter(|it| it.is_discarded(at)) else { return };
        if self.by_source.get(&origin) == Some(&at) {
            let is_last = entry.letters == 1;
            self.done(at, &group, origin);
            if is_last {
                self.remove(&group);
            }
        }
    }

    /// Whether a command has requested that this unfinished letter runs.
    pub(crate) fn is_requested(&self, at: Offset, letter: &Letter) -> bool {
        let entry = self.groups.get(&letter.stored.key().cloned());
        entry.is_some_and(|entry| entry.fate(at, letter.kind) == Fate::Run)
    }

    /// Whether a redrive must finish this letter without running it.
    pub(crate) fn is_dropped(&self, at: Offset, group: &Group) -> bool {
        self.skips(at) || self.groups.get(group).is_some_and(|entry| entry.is_discarded(at))
    }

    pub(crate) fn is_finished(&self, at: Offset) -> bool {
        self.finished.contains(at)
    }

    /// The letter's total attempts, including those of redrives.
    pub(crate) fn attempts(&self, at: Offset) -> Option<u32> {
        self.attempts.get(&at).copied()
    }

    /// Whether a redrive skips this letter.
    pub(crate) fn skips(&self, at: Offset) -> bool {
        self.skips.contains(&at)
    }

    pub(crate) fn payload(&self, at: Offset) -> Option<&Option<Bytes>> {
        self.payloads.get(&at)
    }

    /// A record that tells later owners where to start reading.
    pub(crate) fn snapshot(&self, end: Offset) -> ControlRecord {
        let from = self.groups.values().map(|entry| entry.first).min().unwrap_or(end);
        let epoch = self.claims.epoch_below(from).unwrap_or(Epoch::FIRST);
        ControlRecord::Snapshot { from, epoch }
    }

    // ---- Redrives ----

    /// Whether any redrive or discard is requested or running.
    pub(crate) fn is_busy(&self) -> bool {
        self.counts.requested + self.counts.redriving > 0
    }

    pub(crate) const fn has_requests(&self) -> bool {
        self.counts.requested > 0
    }

    /// Takes a group out of a scan that has read nothing yet, and leaves it to the next one.
    pub(crate) fn leave_scan(&mut self, group: &Group) {
        self.update(group, |entry| entry.interrupt(entry.first));
    }

    /// Starts the requested redrives. Returns the offsets to read, and the groups whose source
    /// records must wait from now on. Only one scan may run at a time.
    pub(crate) fn begin_scan(&mut self) -> Option<(RedriveScan, Vec<Group>)> {
        if self.counts.requested == 0 {
            return None;
        }
        let mut scan: Option<RedriveScan> = None;
        let mut groups = Vec::new();
        for (group, entry) in &mut self.groups {
            if entry.phase != Phase::Requested {
                continue;
            }
            let phase = Phase::Redriving { upto: entry.last, open: 0, read: false, kept: None };
            self.counts.update(entry, false, |entry| entry.phase = phase);
            groups.push(group.clone());
            let (from, to) = (entry.first, entry.last.after());
            let scan = scan.get_or_insert(RedriveScan { from, to });
            (scan.from, scan.to) = (scan.from.min(from), scan.to.max(to));
        }
        scan.map(|scan| (scan, groups))
    }

    /// Fixes the end of the scan and returns it. Turns that were open at
    /// [`begin_scan`](Self::begin_scan) may have added letters since.
    pub(crate) fn scan_end(&mut self) -> Offset {
        let scanning = self.groups.values_mut().filter_map(|entry| match &mut entry.phase {
            Phase::Redriving { upto, read: false, .. } => {
                *upto = entry.last;
                Some(entry.last.after())
            }
            _ => None,
        });
        scanning.max().unwrap_or_default()
    }

    /// Records for the redrives that [extend](Self::scan_end) beyond their command. Without them,
    /// the next owner would consider such a redrive complete once the older dead letters are
    /// finished.
    pub(crate) fn extensions(&self, epoch: Epoch) -> Vec<ControlRecord> {
        let is_unread = |it: &GroupEntry| matches!(it.phase, Phase::Redriving { read: false, .. });
        let unread = self.groups.iter().filter(|(_, entry)| is_unread(entry));
        let by_offset: BTreeMap<_, _> =
            unread.filter_map(|(group, entry)| Some((entry.extension()?, group.clone()))).collect();
        by_offset
            .into_iter()
            .map(|(letter, group)| ControlRecord::Extended { letter, group, epoch })
            .collect()
    }

    /// The number of owners in a row that ended uncleanly while they made no progress with their redrives.
    pub(crate) const fn crashes(&self) -> u32 {
        self.crashes
    }

    /// Records that end the requested redrives after these [`crashes`](Self::crashes), each with its group and the
    /// source offset at which it waits.
    pub(crate) fn give_up(&self, epoch: Epoch) -> Vec<(Offset, Group, ControlRecord)> {
        let heard = self.claimed_at();
        let running = self.groups.iter().filter_map(|(group, entry)| {
            let (letter, group) = (entry.running_letter()?, group.clone());
            let attempts = self.attempts(letter).unwrap_or(0).saturating_add(self.crashes);
            let failed =
                ControlRecord::Failed { letter, group: group.clone(), attempts, heard, epoch };
            Some((entry.source, group, failed))
        });
        let mut records: Vec<_> = running.collect();
        records.sort_unstable_by_key(|(source, ..)| *source);
        records
    }

    /// Decides what to do with a letter that the scan has read.
    pub(crate) fn offer(&mut self, at: Offset, letter: &Letter) -> Offer {
        if self.finished.contains(at) || self.claims.is_fenced(at, letter.epoch) {
            return Offer::Pass;
        }
        let (group, origin) = (letter.stored.key().cloned(), letter.stored.offset);
        let Some(entry) = self.groups.get_mut(&group) else { return Offer::Pass };
        let fate = entry.fate(at, letter.kind);
        // Scans for other groups read this letter again.
        let Phase::Redriving { upto, open, read: read @ false, .. } = &mut entry.phase else {
            return Offer::Pass;
        };
        *read = at >= *upto;
        let valid = self.by_source.get(&origin).copied();
        let is_scanned = at <= *upto && valid == Some(at);
        if !is_scanned || fate == Fate::Keep {
            if *read && *open == 0 {
                self.completed.push(group);
            }
            if is_scanned {
                entry.keep(at, letter.kind);
            }
            // An unknown letter is left alone: its writer adds it when the write completes.
            if valid.is_some_and(|valid| valid != at) {
                self.repeat(at);
            }
            return Offer::Pass;
        }
        *open += 1;
        if fate == Fate::Drop || self.skips.contains(&at) {
            self.done(at, &group, origin);
            return Offer::Dropped;
        }
        if letter.attempts > 0 {
            // Attempts of the redrive are added to these.
            self.attempts.entry(at).or_insert(letter.attempts);
        }
        Offer::Run { payload: self.payloads.get(&at).cloned() }
    }

    /// Ends the scan. Groups stop waiting for letters that the log no longer has.
    pub(crate) fn end_scan(&mut self, scan: RedriveScan) {
        for (group, entry) in &mut self.groups {
            if let Phase::Redriving { open, read, upto, .. } = &mut entry.phase
                && *upto < scan.to
                && !std::mem::replace(read, true)
                && *open == 0
            {
                self.completed.push(group.clone());
            }
        }
    }

    /// Finishes an offered letter whose source offset is `origin`.
    pub(crate) fn done(&mut self, at: Offset, group: &Group, origin: Offset) {
        self.finish(at);
        self.by_source.remove(&origin);
        let Some(entry) = self.groups.get_mut(group) else { return };
        entry.letters = entry.letters.saturating_sub(1);
        if let Phase::Redriving { open, read, kept, .. } = &mut entry.phase {
            if kept.is_none() {
                entry.source = entry.source.max(origin.after());
            }
            *open = open.saturating_sub(1);
            if *open == 0 && *read {
                self.completed.push(group.clone());
            }
        }
    }

    fn finish(&mut self, at: Offset) {
        self.unwritten.add(at, at.after());
        self.forget(at);
    }

    fn repeat(&mut self, at: Offset) {
        self.repeats.add(at, at.after());
        self.unwritten_repeats.add(at, at.after());
        self.forget(at);
    }

    fn forget(&mut self, at: Offset) {
        self.finished.add(at, at.after());
        self.skips.remove(&at);
        self.payloads.remove(&at);
        self.attempts.remove(&at);
    }

    /// An offered letter failed permanently, so its group waits again from this letter on. Its last
    /// attempt began after the commands up to offset `heard`. Returns how the group's newer records are treated,
    /// and the record to write.
    pub(crate) fn fail(
        &mut self,
        at: Offset,
        group: &Group,
        attempts: u32,
        heard: Offset,
    ) -> (LetterKind, ControlRecord) {
        let attempts = self.attempts.get(&at).copied().unwrap_or(0).saturating_add(attempts);
        self.attempts.insert(at, attempts);
        self.postponed.remove(group);
        self.following.remove(group);
        self.update(group, |entry| entry.fail(at, heard));
        let kind = self.groups.get(group).map_or(LetterKind::Dead, GroupEntry::kind);
        let (group, epoch) = (group.clone(), self.epoch().unwrap_or(Epoch::FIRST));
        (kind, ControlRecord::Failed { letter: at, group, attempts, heard, epoch })
    }

    /// Reads the group's letters again, from this offered one on.
    pub(crate) fn restart(&mut self, at: Offset, group: &Group) {
        self.postponed.remove(group);
        self.update(group, |entry| entry.interrupt(at));
    }

    /// Takes the control records to write, and the groups that may continue once those are durable.
    pub(crate) fn take_unwritten(&mut self) -> Option<(Vec<ControlRecord>, Vec<Group>)> {
        let epoch = self.epoch().unwrap_or(Epoch::FIRST);
        let Self { unwritten, unwritten_repeats, completed, .. } = self;
        if unwritten.is_empty() && unwritten_repeats.is_empty() && completed.is_empty() {
            return None;
        }
        // Duplicates go first: loaded as merely finished, a duplicate would also finish its
        // original.
        let (repeats, finished) = (std::mem::take(unwritten_repeats), std::mem::take(unwritten));
        let repeats = repeats.chunks().map(|letters| ControlRecord::Repeats { letters, epoch });
        let finished = finished.chunks().map(|letters| ControlRecord::Finished { letters, epoch });
        Some((repeats.chain(finished).collect(), std::mem::take(completed)))
    }

    /// Undoes [`take_unwritten`](Self::take_unwritten) after a failed write. Returns the records of
    /// other kinds, which the caller must write again.
    pub(crate) fn put_back(
        &mut self,
        mut records: Vec<ControlRecord>,
        completed: Vec<Group>,
    ) -> Vec<ControlRecord> {
        records.retain(|control| {
            let (letters, unwritten) = match control {
                ControlRecord::Finished { letters, .. } => (letters, &mut self.unwritten),
                ControlRecord::Repeats { letters, .. } => (letters, &mut self.unwritten_repeats),
                _ => return true,
            };
            letters.iter().for_each(|(from, to)| unwritten.add(from, to));
            false
        });
        self.completed.extend(completed);
        records
    }

    /// Completes the redrives of these groups, whose letters are now durably finished.
    pub(crate) fn finish_redrive(&mut self, groups: &[Group]) {
        for group in groups {
            let mut remains = true;
            self.update(group, |entry| remains = entry.complete());
            if !remains {
                self.remove(group);
            }
        }
    }
}

impl Counts {
    /// Changes a group. If it `may_start`, requests a scan that is due.
    fn update(
        &mut self,
        entry: &mut GroupEntry,
        may_start: bool,
        change: impl FnOnce(&mut GroupEntry),
    ) {
        self.subtract(entry);
        change(entry);
        if may_start && entry.phase == Phase::Idle && entry.is_due() {
            entry.phase = Phase::Requested;
        }
        self.requested += usize::from(entry.phase == Phase::Requested);
        self.redriving += usize::from(matches!(entry.phase, Phase::Redriving { .. }));
        self.held += usize::from(entry.kind().holds());
    }

    fn subtract(&mut self, entry: &GroupEntry) {
        self.requested -= usize::from(entry.phase == Phase::Requested);
        self.redriving -= usize::from(matches!(entry.phase, Phase::Redriving { .. }));
        self.held -= usize::from(entry.kind().holds());
    }
}

/// The command in the control record at `at`, if it targets whole groups.
fn request_of(at: Offset, control: &ControlRecord) -> Option<(Target, Request)> {
    let (command, target, below) = match control {
        ControlRecord::Redrive(target, below) => (Command::Redrive, target, below),
        ControlRecord::Discard(target, below) => (Command::Discard, target, below),
        ControlRecord::Release(target, below) => (Command::Release, target, below),
        _ => return None,
    };
    Some((target.clone(), Request { command, at, below: below.map_or(at, |below| below.min(at)) }))
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Bounds {
    oldest: Oldest,
    /// Whether its group is held, which takes precedence, and its offset.
    newest: Option<(bool, Offset)>,
}

impl Bounds {
    fn with(self, group: &GroupEntry) -> Self {
        let is_held = group.kind().holds();
        let newest = self.newest.max(Some((is_held, group.last)));
        Self { oldest: self.oldest.with(group.first, is_held), newest }
    }
}

/// The control records that mark the dead letters at these offsets as finished.
pub(crate) fn finished_records(letters: &[Offset], epoch: Epoch) -> Vec<ControlRecord> {
    ranges_of(letters)
        .into_iter()
        .map(|letters| ControlRecord::Finished { letters, epoch })
        .collect()
}

/// Encodes offsets as lists of ranges that each fit into one record.
pub(super) fn ranges_of(letters: &[Offset]) -> Vec<Ranges> {
    let mut set = OffsetSet::default();
    letters.iter().for_each(|at| set.add(*at, at.after()));
    set.chunks().collect()
}

#[cfg(test)]
mod tests;
