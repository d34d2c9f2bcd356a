//! Indexes the dead letters of one source partition: held groups, unfinished letters and redrives.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;

use super::control::{ControlRecord, Whom};
use super::letter::Letter;
use crate::store::Key;
use crate::types::LetterKind;
use crate::types::{Epoch, GroupKey, Offset, Oldest, Ranges};

/// One note names so many ranges at the most, so that any log takes it.
const RANGES_MAX: usize = 10_000;

/// A group's key; `None` for records without a key.
pub(crate) type Group = Option<GroupKey>;

/// The dead letters of one partition of one subscription in one log. A state machine without I/O.
///
/// Loading takes two passes over the log. The first [applies](Self::apply) the control records,
/// which say what is finished. The second [reads](Self::see) the letters; only unfinished ones take
/// memory. [`settle`](Self::settle) then applies the operator commands. See [`Phase`] for a group's
/// states.
///
/// ```text
///  waits ──redrive──> asked ──sweep──> returning ──every letter done, and that durable──> home
///    ^                                    │ fails for good
///    └────────────────────────────────────┘
/// ```
#[derive(Clone, Debug)]
pub(crate) struct PartitionIndex {
    pub(crate) key: Arc<Key>,
    claims: Vec<(Offset, Epoch)>,
    /// Letters that are finished or are duplicates.
    finished: Set,
    repeats: Set,
    /// The source offset of the last valid letter read.
    seen: Option<Offset>,
    skips: BTreeSet<Offset>,
    payloads: BTreeMap<Offset, Option<Bytes>>,
    attempts: BTreeMap<Offset, u32>,
    /// For each group whose redrive failed, the last offset whose commands had been applied by
    /// then.
    failed: HashMap<Group, Offset>,
    /// Redrives of earlier owners that extend to this dead letter and have not failed since.
    extended: HashMap<Group, Offset>,
    orders: Vec<(Offset, Whom, Order)>,
    /// The last command for each target that was read while writes were in flight.
    early: HashMap<Whom, (Offset, Order)>,
    groups: HashMap<Group, Held>,
    /// Caches [`Self::oldest`]; `None` when it may have risen.
    oldest: Option<Oldest>,
    /// The offset of each unfinished letter, by source offset. Any other letter of that record is a
    /// duplicate.
    places: BTreeMap<Offset, Offset>,
    /// Finished and duplicate letters that no control record names yet.
    unwritten: Set,
    unwritten_repeats: Set,
    /// Redriven groups whose letters are all finished, but not yet durably.
    home: Vec<Group>,
    /// The number of groups in [`Phase::Requested`] and in [`Phase::Redriving`].
    asked: usize,
    returning: usize,
}

/// An operator command that targets whole groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Redrive,
    Discard,
    Release,
}

/// The unfinished letters of one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    pub(crate) kind: LetterKind,
    /// A lower bound for the offset of its first unfinished letter.
    pub(crate) first: Offset,
    last: Offset,
    pub(crate) letters: u64,
    /// All of its source records below this offset are handled. Only letters that hold the group
    /// raise it: they are written in source order, so a lower one is a duplicate.
    dealt: Offset,
    /// The last letter that holds the group because its own record failed.
    keeper: Offset,
    /// The offset of the command that last set the phase to `Requested`.
    asked_at: Offset,
    pub(crate) phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Waits,
    Asked(Order),
    /// The letters up to and including `upto` are being redriven or discarded. `open` of them are
    /// with the executor, and `read` is set once the scan has read them all. `next` is the command
    /// for letters added since.
    Returning {
        order: Order,
        upto: Offset,
        open: u32,
        read: bool,
        next: Option<Order>,
    },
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
            claims: Vec::new(),
            finished: Set::default(),
            repeats: Set::default(),
            seen: None,
            skips: BTreeSet::new(),
            payloads: BTreeMap::new(),
            attempts: BTreeMap::new(),
            failed: HashMap::new(),
            extended: HashMap::new(),
            orders: Vec::new(),
            early: HashMap::new(),
            groups: HashMap::new(),
            oldest: None,
            places: BTreeMap::new(),
            unwritten: Set::default(),
            unwritten_repeats: Set::default(),
            home: Vec::new(),
            asked: 0,
            returning: 0,
        }
    }

    // ---- Loading and commands ----

    /// Applies the control record at offset `at`. Commands take effect in [`settle`](Self::settle).
    pub(crate) fn apply(&mut self, at: Offset, note: ControlRecord) {
        match note {
            ControlRecord::Claimed { epoch } => self.claimed(at, epoch),
            ControlRecord::Stands { from, epoch } => {
                if self.claims.is_empty() {
                    self.claims.push((from, epoch));
                }
            }
            // The newer owner never saw this record, so every later owner must ignore it too.
            ControlRecord::Finished { epoch, .. }
            | ControlRecord::Repeats { epoch, .. }
            | ControlRecord::Extended { epoch, .. }
            | ControlRecord::Failed { epoch, .. }
                if self.is_void(at, epoch) => {}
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
                _ = self.extended.insert(group, letter)
            }
            ControlRecord::Redrive(whom) => self.orders.push((at, whom, Order::Redrive)),
            ControlRecord::Discard(whom) => self.orders.push((at, whom, Order::Discard)),
            ControlRecord::Release(whom) => self.orders.push((at, whom, Order::Release)),
            ControlRecord::Skip { letter } => drop(self.skips.insert(letter)),
            ControlRecord::Supersede { letter, payload } => {
                drop(self.payloads.insert(letter, payload))
            }
        }
    }

    /// The highest epoch that has claimed the partition.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.claims.last().map(|(_, epoch)| *epoch)
    }

    /// The offset of the latest claim.
    pub(crate) fn claimed_at(&self) -> Offset {
        self.claims.last().map_or(Offset::ZERO, |(at, _)| *at)
    }

    /// Records that `epoch` owns the partition from offset `at` on.
    pub(crate) fn claimed(&mut self, at: Offset, epoch: Epoch) {
        if self.claims.last().is_none_or(|(_, last)| *last < epoch) {
            self.claims.push((at, epoch));
        }
    }

    /// Loads the letter at offset `at`. Call it in log order, after applying all control records.
    /// Returns `false` for a letter that is fenced or whose predecessor is missing.
    pub(crate) fn see(&mut self, at: Offset, letter: &Letter) -> bool {
        if self.is_void(at, letter.epoch) {
            return false;
        }
        let (group, origin) = (letter.stored.key(), letter.stored.offset);
        let is_there = |before| self.seen.is_none_or(|seen| seen == before);
        if !letter.behind.is_none_or(is_there) {
            // The log stored this letter but not its predecessor, so both are written again.
            if !self.finished.contains(at) {
                self.repeat(at);
            }
            return false;
        }
        self.seen = Some(origin);
        if !self.finished.contains(at) {
            self.add(at, letter.kind, group.cloned(), origin, letter.class.is_some());
        } else if !self.groups.is_empty() && !self.repeats.contains(at) {
            self.finish_copy(&group.cloned(), origin);
        }
        true
    }

    /// Finishes an earlier copy of a finished letter. A write with an unknown outcome can leave
    /// such a copy, and redriving it would run the record after newer ones.
    fn finish_copy(&mut self, group: &Group, origin: Offset) {
        let Some(held) = self.groups.get_mut(group) else { return };
        let Some(copy) = self.places.remove(&origin) else { return };
        held.letters = held.letters.saturating_sub(1);
        if held.letters == 0 {
            self.remove(group);
        }
        self.finish(copy);
    }

    fn is_void(&self, at: Offset, epoch: Epoch) -> bool {
        let before = self.claims.partition_point(|(claimed, _)| *claimed < at);
        before.checked_sub(1).is_some_and(|last| self.claims[last].1 > epoch)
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
        if !self.early.is_empty() {
            // A deferred command has already been applied to groups that had letters then. A
            // release is applied again, because it concerns the letter that holds the group.
            let is_new = self.groups.get(&group).is_none_or(|held| match held.phase {
                Phase::Returning { upto, .. } => upto < at,
                Phase::Waits | Phase::Asked(_) => false,
            });
            let own = Whom::Group(group.clone());
            let heard = [&Whom::All, &own].into_iter().filter_map(|whom| self.early.get(whom));
            let meant = heard
                .filter(|(behind, order)| *behind > at && (is_new || *order == Order::Release));
            if let Some((behind, order)) = meant.max_by_key(|(behind, _)| *behind).copied() {
                self.orders.push((behind, own, order));
            }
        }
        let (first, last, keeper) = (at, at, at);
        let (dealt, asked_at) = (Offset::ZERO, Offset::ZERO);
        let new =
            Held { kind, first, last, letters: 0, dealt, keeper, asked_at, phase: Phase::Waits };
        let held = match self.groups.get_mut(&group) {
            Some(held) => held,
            None => {
                // Copy the key: it shares a buffer with many letters, and a group may wait for
                // weeks.
                let own = group.map(|key| GroupKey::from(key.as_ref()));
                self.groups.entry(own).or_insert(new)
            }
        };
        if origin < held.dealt || self.places.contains_key(&origin) {
            // Written twice, because the outcome of the first write was unknown.
            return self.repeat(at);
        }
        self.places.insert(origin, at);
        if kind.holds() {
            held.dealt = origin.after();
        }
        held.last = at;
        held.letters += 1;
        if failed && kind.holds() {
            (held.kind, held.keeper) = (held.kind.max(kind), at);
        }
        self.oldest = self.oldest.map(|oldest| oldest.with(held.first, held.kind.holds()));
    }

    /// Keeps a command that was read while writes were in flight: a letter below it may be
    /// [added](Self::add) later. Call [`settle`](Self::settle) after adding it.
    pub(crate) fn defer(&mut self, at: Offset, order: &ControlRecord) {
        let (whom, order) = match order {
            ControlRecord::Redrive(whom) => (whom, Order::Redrive),
            ControlRecord::Discard(whom) => (whom, Order::Discard),
            ControlRecord::Release(whom) => (whom, Order::Release),
            _ => return,
        };
        if *whom == Whom::All {
            self.early.clear();
        }
        self.early.insert(whom.clone(), (at, order));
    }

    /// Drops the deferred commands once no write is in flight.
    pub(crate) fn clear_deferred(&mut self) {
        self.early.clear();
    }

    /// Applies the pending commands. Returns the groups whose hold must be recomputed.
    pub(crate) fn settle(&mut self) -> Vec<Group> {
        let mut changed = Vec::new();
        let extended = std::mem::take(&mut self.extended).into_iter();
        let resumed =
            extended.map(|(group, last)| (last.after(), Whom::Group(group), Order::Redrive));
        for (at, whom, order) in resumed.chain(std::mem::take(&mut self.orders)) {
            self.oldest.take_if(|_| order == Order::Release);
            let Self { groups, failed, asked, .. } = self;
            let mut obey = |group: &Group, held: &mut Held| {
                if order == Order::Release {
                    // A failure after the release keeps the group held.
                    if held.keeper < at {
                        held.kind = LetterKind::Dead;
                        changed.push(group.clone());
                    }
                    return;
                }
                let again = failed.get(group).is_none_or(|failed| *failed < at);
                match &mut held.phase {
                    Phase::Returning { upto, next, .. } => {
                        if held.last > *upto {
                            *next = Some(order);
                        }
                    }
                    _ if held.first >= at || !again => {}
                    _ => {
                        *asked += usize::from(held.phase == Phase::Waits);
                        if !held.kind.holds() {
                            // The group continued past its dead letters. Hold it now: other groups
                            // may be redriven first, and none of its newer records may run
                            // meanwhile.
                            changed.push(group.clone());
                        }
                        (held.phase, held.asked_at) = (Phase::Asked(order), at);
                    }
                }
            };
            match whom {
                Whom::All => groups.iter_mut().for_each(|(group, held)| obey(group, held)),
                Whom::Group(group) => {
                    if let Some(held) = groups.get_mut(&group) {
                        obey(&group, held);
                    }
                }
            }
        }
        changed
    }

    // ---- Queries ----

    pub(crate) fn groups(&self) -> impl Iterator<Item = (&Group, &Held)> {
        self.groups.iter()
    }

    /// How the group's newer records are diverted; `None` if they run normally.
    pub(crate) fn holds(&self, group: &Group) -> Option<LetterKind> {
        self.groups.get(group).map(|held| held.kind).filter(|kind| kind.holds())
    }

    /// Where the unfinished dead letters start.
    pub(crate) fn oldest(&mut self) -> Oldest {
        debug_assert!(self.oldest.is_none_or(|cached| cached == oldest_of(self.groups.values())));
        *self.oldest.get_or_insert_with(|| oldest_of(self.groups.values()))
    }

    /// Where the dead letters start that a redrive has yet to read completely.
    pub(crate) fn oldest_unread(&self) -> Oldest {
        oldest_of(self.groups.values().filter(|held| held.is_redrive_unread()))
    }

    fn remove(&mut self, group: &Group) {
        self.oldest = None;
        self.groups.remove(group);
    }

    /// For a held group, the source offset below which every record has a letter or was finished
    /// before the first failure.
    pub(crate) fn handled_below(&self, group: &Group) -> Option<Offset> {
        self.groups.get(group).filter(|held| held.kind.holds()).map(|held| held.dealt)
    }

    /// Whether a redrive or discard of the group is requested or running.
    pub(crate) fn is_redriving(&self, group: &Group) -> bool {
        self.groups.get(group).is_some_and(|held| held.phase != Phase::Waits)
    }

    pub(crate) fn group(&self, group: &Group) -> Option<&Held> {
        self.groups.get(group)
    }

    /// Whether this letter is valid and unfinished, and its group is in the index.
    pub(crate) fn waits(&self, at: Offset, letter: &Letter) -> bool {
        !self.finished.contains(at)
            && !self.is_void(at, letter.epoch)
            && self.groups.contains_key(&letter.stored.key().cloned())
    }

    /// Removes the groups with a pending discard, for read-only views.
    pub(crate) fn drop_discarded(&mut self) {
        self.groups.retain(|_, held| held.phase != Phase::Asked(Order::Discard));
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
        let from = self.groups.values().map(|held| held.first).min().unwrap_or(end);
        let below = self.claims.partition_point(|(at, _)| *at < from);
        let epoch = below.checked_sub(1).map_or(Epoch::FIRST, |last| self.claims[last].1);
        ControlRecord::Stands { from, epoch }
    }

    // ---- Redrives ----

    /// Whether any redrive or discard is requested or running.
    pub(crate) fn is_busy(&self) -> bool {
        self.asked + self.returning > 0
    }

    /// Starts the requested redrives. Returns the offsets to read, and the groups whose source
    /// records must wait from now on. Only one scan may run at a time.
    pub(crate) fn begin_scan(&mut self) -> Option<(RedriveScan, Vec<Group>)> {
        if std::mem::take(&mut self.asked) == 0 {
            return None;
        }
        let mut sweep: Option<RedriveScan> = None;
        let mut groups = Vec::new();
        for (group, held) in &mut self.groups {
            let Phase::Asked(order) = held.phase else { continue };
            let upto = held.last;
            held.phase = Phase::Returning { order, upto, open: 0, read: false, next: None };
            groups.push(group.clone());
            let (from, to) = (held.first, held.last.after());
            let sweep = sweep.get_or_insert(RedriveScan { from, to });
            (sweep.from, sweep.to) = (sweep.from.min(from), sweep.to.max(to));
        }
        self.returning += groups.len();
        sweep.map(|sweep| (sweep, groups))
    }

    /// Fixes the end of the scan and returns it. Turns that were open at
    /// [`begin_scan`](Self::begin_scan) may have added letters since. Later letters need another
    /// command: records that are scopes of their own can keep failing during the redrive.
    pub(crate) fn scan_end(&mut self) -> Offset {
        let on_their_way = self.groups.values_mut().filter_map(|held| match &mut held.phase {
            Phase::Returning { upto, read: false, next, .. } => {
                (*upto, *next) = (held.last, None);
                Some(held.last.after())
            }
            _ => None,
        });
        on_their_way.max().unwrap_or_default()
    }

    /// Records for the redrives that [extend](Self::scan_end) beyond their command. Without them,
    /// the next owner would consider such a redrive complete once the older dead letters are
    /// finished.
    pub(crate) fn extensions(&self, epoch: Epoch) -> Vec<ControlRecord> {
        let extended = self
            .groups
            .iter()
            .filter(|(_, held)| held.is_redrive_unread() && held.last >= held.asked_at);
        let by_offset: BTreeMap<_, _> =
            extended.map(|(group, held)| (held.last, group.clone())).collect();
        by_offset
            .into_iter()
            .map(|(letter, group)| ControlRecord::Extended { letter, group, epoch })
            .collect()
    }

    /// Decides what to do with a letter that the scan has read.
    pub(crate) fn offer(&mut self, at: Offset, letter: &Letter) -> Offer {
        if self.finished.contains(at) || self.is_void(at, letter.epoch) {
            return Offer::Pass;
        }
        let (group, origin) = (letter.stored.key().cloned(), letter.stored.offset);
        let Some(held) = self.groups.get_mut(&group) else { return Offer::Pass };
        // Scans for other groups read this letter again.
        let Phase::Returning { order, upto, open, read: read @ false, .. } = &mut held.phase else {
            return Offer::Pass;
        };
        *read = at >= *upto;
        let counts = self.places.get(&origin).copied();
        if at > *upto || counts != Some(at) {
            if *read && *open == 0 {
                self.home.push(group);
            }
            // An unknown letter is left alone: its writer adds it when the write completes.
            if counts.is_some_and(|counts| counts != at) {
                self.repeat(at);
            }
            return Offer::Pass;
        }
        *open += 1;
        if *order == Order::Discard || self.skips.contains(&at) {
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
    pub(crate) fn end_scan(&mut self, sweep: RedriveScan) {
        for (group, held) in &mut self.groups {
            if let Phase::Returning { open, read, upto, .. } = &mut held.phase
                && *upto < sweep.to
                && !std::mem::replace(read, true)
                && *open == 0
            {
                self.home.push(group.clone());
            }
        }
    }

    /// Finishes an offered letter whose source offset is `origin`.
    pub(crate) fn done(&mut self, at: Offset, group: &Group, origin: Offset) {
        self.finish(at);
        self.places.remove(&origin);
        let Some(held) = self.groups.get_mut(group) else { return };
        held.letters = held.letters.saturating_sub(1);
        if let Phase::Returning { open, read, .. } = &mut held.phase {
            *open = open.saturating_sub(1);
            if *open == 0 && *read {
                self.home.push(group.clone());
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

    /// An offered letter failed permanently, so its group waits again from this letter on. Commands
    /// have been applied up to offset `heard`. Returns how the group's newer records are treated,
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
        let held = self.groups.get_mut(group);
        let kind = held.map_or(LetterKind::Dead, |held| {
            if let Phase::Returning { .. } = held.phase {
                self.returning -= 1;
            }
            held.phase = Phase::Waits;
            // Its earlier letters are finished.
            held.first = at;
            held.kind
        });
        self.oldest = None;
        let (group, epoch) = (group.clone(), self.epoch().unwrap_or(Epoch::FIRST));
        (kind, ControlRecord::Failed { letter: at, group, attempts, heard, epoch })
    }

    /// Takes the control records to write, and the groups that may continue once those are durable.
    pub(crate) fn take_unwritten(&mut self) -> Option<(Vec<ControlRecord>, Vec<Group>)> {
        let epoch = self.epoch().unwrap_or(Epoch::FIRST);
        let Self { unwritten, unwritten_repeats, home, .. } = self;
        if unwritten.is_empty() && unwritten_repeats.is_empty() && home.is_empty() {
            return None;
        }
        // Duplicates go first: loaded as merely finished, a duplicate would also finish its
        // original.
        let mut notes = std::mem::take(unwritten_repeats)
            .notes(|letters| ControlRecord::Repeats { letters, epoch });
        notes.extend(
            std::mem::take(unwritten).notes(|letters| ControlRecord::Finished { letters, epoch }),
        );
        Some((notes, std::mem::take(home)))
    }

    /// Undoes [`take_unwritten`](Self::take_unwritten) after a failed write. Returns the records of
    /// other kinds, which the caller must write again.
    pub(crate) fn put_back(
        &mut self,
        mut notes: Vec<ControlRecord>,
        home: Vec<Group>,
    ) -> Vec<ControlRecord> {
        notes.retain(|note| {
            let (letters, unwritten) = match note {
                ControlRecord::Finished { letters, .. } => (letters, &mut self.unwritten),
                ControlRecord::Repeats { letters, .. } => (letters, &mut self.unwritten_repeats),
                _ => return true,
            };
            letters.iter().for_each(|(from, to)| unwritten.add(from, to));
            false
        });
        self.home.extend(home);
        notes
    }

    /// Completes the redrives of these groups, whose letters are now durably finished.
    pub(crate) fn finish_redrive(&mut self, groups: &[Group]) {
        self.returning -= groups.len();
        for group in groups {
            let Some(held) = self.groups.get_mut(group) else { continue };
            match held.phase {
                // Letters were added during the redrive.
                Phase::Returning { upto, next, .. } if held.last > upto => {
                    (held.first, held.phase) =
                        (upto.after(), next.map_or(Phase::Waits, Phase::Asked));
                    self.asked += usize::from(next.is_some());
                    self.oldest = None;
                }
                _ => self.remove(group),
            }
        }
    }
}

impl Held {
    const fn is_redrive_unread(&self) -> bool {
        matches!(self.phase, Phase::Returning { order: Order::Redrive, read: false, .. })
    }
}

fn oldest_of<'a>(groups: impl Iterator<Item = &'a Held>) -> Oldest {
    groups.fold(Oldest::default(), |oldest, held| oldest.with(held.first, held.kind.holds()))
}

/// The control records that mark the dead letters at these offsets as finished.
pub(crate) fn finished_records(letters: &[Offset], epoch: Epoch) -> Vec<ControlRecord> {
    let mut set = Set::default();
    letters.iter().for_each(|at| set.add(*at, at.after()));
    set.notes(|letters| ControlRecord::Finished { letters, epoch })
}

/// A set of offsets, stored as disjoint, non-adjacent ranges.
#[derive(Clone, Debug, Default)]
struct Set(BTreeMap<Offset, Offset>);

impl Set {
    fn add(&mut self, mut from: Offset, mut to: Offset) {
        while let Some((start, end)) = self.0.range(..=to).next_back().map(|(s, e)| (*s, *e)) {
            if end < from {
                break;
            }
            self.0.remove(&start);
            (from, to) = (from.min(start), to.max(end));
        }
        self.0.insert(from, to);
    }

    fn contains(&self, at: Offset) -> bool {
        self.0.range(..=at).next_back().is_some_and(|(_, end)| at < *end)
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg(test)]
    fn iter(&self) -> impl Iterator<Item = (Offset, Offset)> + '_ {
        self.0.iter().map(|(from, to)| (*from, *to))
    }

    /// Encodes the set as control records of bounded size.
    fn notes(&self, note: impl Fn(Ranges) -> ControlRecord) -> Vec<ControlRecord> {
        let all: Vec<_> = self.0.iter().collect();
        let notes = all.chunks(RANGES_MAX).map(|some| {
            let mut letters = Ranges::default();
            some.iter().for_each(|(from, to)| letters.push(**from, **to));
            note(letters)
        });
        notes.collect()
    }
}

#[cfg(test)]
mod tests;
