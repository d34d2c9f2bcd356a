//! What lies in a lane: which groups are held there, which letters are left, what is to be done.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;

use super::letter::Letter;
use super::note::{ControlRecord, Whom};
use crate::store::Key;
use crate::types::LetterKind;
use crate::types::{Epoch, GroupKey, Offset, Oldest, Ranges};

/// One note names so many ranges at the most, so that any log takes it.
const RANGES_MAX: usize = 10_000;

/// A group by the key of its records; `None` is that of those without one.
pub(crate) type Group = Option<GroupKey>;

/// The letters of one partition of one subscription in one log: a state machine without I/O.
///
/// Read twice: first the [notes](Self::apply), which say what is finished, then the
/// [letters](Self::see), of which only those that are left take memory, by group. Then it
/// [settles](Self::settle) what people have ordered.
///
/// ```text
///  waits ──redrive──> asked ──sweep──> returning ──every letter done, and that durable──> home
///    ^                                    │ fails for good
///    └────────────────────────────────────┘
/// ```
#[derive(Clone, Debug)]
pub(crate) struct PartitionIndex {
    pub(crate) key: Arc<Key>,
    /// Where each member began, ascending in both.
    claims: Vec<(Offset, Epoch)>,
    /// Done with, or a repeat of another one.
    finished: Set,
    repeats: Set,
    /// The record of the last letter that was seen, of those that count.
    seen: Option<Offset>,
    skips: BTreeSet<Offset>,
    payloads: BTreeMap<Offset, Option<Bytes>>,
    attempts: BTreeMap<Offset, u32>,
    /// Orders up to here were heard when a group last failed on its way back.
    failed: HashMap<Group, Offset>,
    /// Redrives of earlier owners that extend to this dead letter and have not failed since.
    extended: HashMap<Group, Offset>,
    orders: Vec<(Offset, Whom, Order)>,
    /// Orders that were heard while letters were on their way; of each group the last.
    early: HashMap<Whom, (Offset, Order)>,
    groups: HashMap<Group, Held>,
    /// Caches [`Self::oldest`]; `None` when it may have risen.
    oldest: Option<Oldest>,
    /// Where the letter of a record lies that is not finished, by the place of that: any other one is a copy.
    places: BTreeMap<Offset, Offset>,
    /// Finished or a repeat, and that is not written yet.
    unwritten: Set,
    unwritten_repeats: Set,
    /// Groups of which every letter is finished.
    home: Vec<Group>,
    /// Groups that are asked for, and those on their way.
    asked: usize,
    returning: usize,
}

/// What a person has ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Redrive,
    Discard,
    Release,
}

/// The letters of one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    pub(crate) kind: LetterKind,
    /// Before the one place it has no letter any more, and at the other one lies its last.
    pub(crate) first: Offset,
    last: Offset,
    pub(crate) letters: u64,
    /// Every record below this place of its own log is dealt with, as far as letters say that hold the
    /// group: those come in its order, so what does not is a copy.
    dealt: Offset,
    /// Where the last one lies that keeps the group: those that only follow it do not.
    keeper: Offset,
    /// The offset of the request that last set the phase to `Asked`.
    asked_at: Offset,
    pub(crate) phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Waits,
    Asked(Order),
    /// On its way back, with the letters up to a place. So many of them are with the executor; whether all
    /// were read; and what was ordered of those that have come since.
    Returning {
        order: Order,
        upto: Offset,
        open: u32,
        read: bool,
        next: Option<Order>,
    },
}

/// Letters that are to be read, up to a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RedriveScan {
    pub(crate) from: Offset,
    pub(crate) to: Offset,
}

/// What to do with a letter that a sweep has come to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Offer {
    /// Nothing: it waits on, or is finished, or void.
    Pass,
    /// Run it, perhaps with another payload.
    Run { payload: Option<Option<Bytes>> },
    /// It was to be thrown away, and is finished by that.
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

    // ---- Reading it ------------------------------------------------------------------------

    /// A note at this place. Orders wait for [`settle`](Self::settle).
    pub(crate) fn apply(&mut self, at: Offset, note: ControlRecord) {
        match note {
            ControlRecord::Claimed { epoch } => self.claimed(at, epoch),
            ControlRecord::Stands { from, epoch } => {
                if self.claims.is_empty() {
                    self.claims.push((from, epoch));
                }
            }
            // A newer owner has not known of it, and did as if it had never been written. So does the next.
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

    /// The highest epoch that has claimed the lane.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.claims.last().map(|(_, epoch)| *epoch)
    }

    /// Where the last member that claimed it began.
    pub(crate) fn claimed_at(&self) -> Offset {
        self.claims.last().map_or(Offset::ZERO, |(at, _)| *at)
    }

    /// A member of this epoch owns the lane from here on.
    pub(crate) fn claimed(&mut self, at: Offset, epoch: Epoch) {
        if self.claims.last().is_none_or(|(_, last)| *last < epoch) {
            self.claims.push((at, epoch));
        }
    }

    /// A letter at this place, after all notes and those before it. Says whether it counts: one that its writer
    /// had no right to any more does not.
    pub(crate) fn see(&mut self, at: Offset, letter: &Letter) -> bool {
        if self.is_void(at, letter.epoch) {
            return false;
        }
        let (group, origin) = (letter.stored.key(), letter.stored.offset);
        let is_there = |before| self.seen.is_none_or(|seen| seen == before);
        if !letter.behind.is_none_or(is_there) {
            // The log took it and not the one before it, so both were written once more, or are yet to be.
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

    /// A letter of this record is finished. Whoever wrote it may have tried before, and not known that it
    /// went well: that one would bring the record back behind newer ones.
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

    /// A letter was written, and counts. `failed`: its record has, and does not only follow another one.
    pub(crate) fn add(
        &mut self,
        at: Offset,
        kind: LetterKind,
        group: Group,
        origin: Offset,
        failed: bool,
    ) {
        if !self.early.is_empty() {
            // The others had letters when it was heard, and it was obeyed. To be released is another matter: it
            // is about the letter that keeps the group.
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
                // Its bytes lie in a block with many letters, and a group may wait for weeks.
                let own = group.map(|key| GroupKey::from(key.as_ref()));
                self.groups.entry(own).or_insert(new)
            }
        };
        if origin < held.dealt || self.places.contains_key(&origin) {
            // Written twice, since nobody knew whether it was written.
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

    /// This order was heard while letters are on their way: one may lie before it, and be
    /// [added](Self::add) after it. What is added then is to be [settled](Self::settle).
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

    /// Nothing is on its way any more.
    pub(crate) fn clear_deferred(&mut self) {
        self.early.clear();
    }

    /// Applies what was ordered to the groups that are here. Returns those that are kept in another way
    /// from now on.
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
                    // What has failed since keeps it.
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
                            // It went on without them. Many may come back before, and nothing newer of
                            // it may run meanwhile.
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

    // ---- What lies here --------------------------------------------------------------------

    pub(crate) fn groups(&self) -> impl Iterator<Item = (&Group, &Held)> {
        self.groups.iter()
    }

    /// Where the later records of the group go, if not to its handler.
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

    /// Every record of a held group below this place is dealt with: its letter is here, or it was done
    /// before the first of them failed.
    pub(crate) fn handled_below(&self, group: &Group) -> Option<Offset> {
        self.groups.get(group).filter(|held| held.kind.holds()).map(|held| held.dealt)
    }

    /// Whether letters of the group come back, or are asked for.
    pub(crate) fn is_redriving(&self, group: &Group) -> bool {
        self.groups.get(group).is_some_and(|held| held.phase != Phase::Waits)
    }

    pub(crate) fn group(&self, group: &Group) -> Option<&Held> {
        self.groups.get(group)
    }

    /// Whether this letter is here, counts, and is not to be thrown away.
    pub(crate) fn waits(&self, at: Offset, letter: &Letter) -> bool {
        !self.finished.contains(at)
            && !self.is_void(at, letter.epoch)
            && self.groups.contains_key(&letter.stored.key().cloned())
    }

    /// For who only looks: what is to be thrown away counts as gone.
    pub(crate) fn drop_discarded(&mut self) {
        self.groups.retain(|_, held| held.phase != Phase::Asked(Order::Discard));
    }

    pub(crate) fn is_finished(&self, at: Offset) -> bool {
        self.finished.contains(at)
    }

    /// Attempts that a letter had on its way back, with those before.
    pub(crate) fn attempts(&self, at: Offset) -> Option<u32> {
        self.attempts.get(&at).copied()
    }

    /// Whether this letter is left out on its way back.
    pub(crate) fn skips(&self, at: Offset) -> bool {
        self.skips.contains(&at)
    }

    pub(crate) fn payload(&self, at: Offset) -> Option<&Option<Bytes>> {
        self.payloads.get(&at)
    }

    /// The note after which nothing below its `from` needs to be read again.
    pub(crate) fn snapshot(&self, end: Offset) -> ControlRecord {
        let from = self.groups.values().map(|held| held.first).min().unwrap_or(end);
        let below = self.claims.partition_point(|(at, _)| *at < from);
        let epoch = below.checked_sub(1).map_or(Epoch::FIRST, |last| self.claims[last].1);
        ControlRecord::Stands { from, epoch }
    }

    // ---- Coming back -----------------------------------------------------------------------

    /// Whether a group is asked for, or on its way.
    pub(crate) fn is_busy(&self) -> bool {
        self.asked + self.returning > 0
    }

    /// Begins to bring back what was asked for: the letters to be read, and the groups whose own
    /// records must wait from now on. Not while another sweep reads.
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

    /// How far the letters of the groups on their way reach. More may have been written after
    /// [`begin`](Self::begin_scan), as long as a turn of theirs was open. What comes from now on waits for another
    /// order: records that are groups by themselves go on failing meanwhile.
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

    /// Notes for the redrives that [reach](Self::scan_end) beyond their request. Without them, the next owner
    /// would consider such a redrive complete once the older dead letters are finished.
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

    /// The sweep has come to this letter.
    pub(crate) fn offer(&mut self, at: Offset, letter: &Letter) -> Offer {
        if self.finished.contains(at) || self.is_void(at, letter.epoch) {
            return Offer::Pass;
        }
        let (group, origin) = (letter.stored.key().cloned(), letter.stored.offset);
        let Some(held) = self.groups.get_mut(&group) else { return Offer::Pass };
        // Sweeps for other groups come by here again.
        let Phase::Returning { order, upto, open, read: read @ false, .. } = &mut held.phase else {
            return Offer::Pass;
        };
        *read = at >= *upto;
        let counts = self.places.get(&origin).copied();
        if at > *upto || counts != Some(at) {
            if *read && *open == 0 {
                self.home.push(group);
            }
            // Of one that is not known at all its writer will hear.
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
            // Those that it has from here on are added.
            self.attempts.entry(at).or_insert(letter.attempts);
        }
        Offer::Run { payload: self.payloads.get(&at).cloned() }
    }

    /// The sweep has read everything. Letters that are not there any more, nobody waits for.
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

    /// A letter that was offered, of the record at `origin`, is finished.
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

    /// A letter that was offered has failed for good: the group waits on, from this one. Orders were heard up
    /// to `heard`. Returns how its later records are kept, and what is to be written.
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
            // What lies before it is finished.
            held.first = at;
            held.kind
        });
        self.oldest = None;
        let (group, epoch) = (group.clone(), self.epoch().unwrap_or(Epoch::FIRST));
        (kind, ControlRecord::Failed { letter: at, group, attempts, heard, epoch })
    }

    /// What is finished and not written yet, and the groups that can go on once it is.
    pub(crate) fn take_unwritten(&mut self) -> Option<(Vec<ControlRecord>, Vec<Group>)> {
        let epoch = self.epoch().unwrap_or(Epoch::FIRST);
        let Self { unwritten, unwritten_repeats, home, .. } = self;
        if unwritten.is_empty() && unwritten_repeats.is_empty() && home.is_empty() {
            return None;
        }
        // Repeats first: without that note, a finished one would take the other one with it.
        let mut notes = std::mem::take(unwritten_repeats)
            .notes(|letters| ControlRecord::Repeats { letters, epoch });
        notes.extend(
            std::mem::take(unwritten).notes(|letters| ControlRecord::Finished { letters, epoch }),
        );
        Some((notes, std::mem::take(home)))
    }

    /// It could not be written. Returns the notes that say something else.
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

    /// That every letter of these groups is finished is durable.
    pub(crate) fn finish_redrive(&mut self, groups: &[Group]) {
        self.returning -= groups.len();
        for group in groups {
            let Some(held) = self.groups.get_mut(group) else { continue };
            match held.phase {
                // Others have come since.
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

/// The notes that mark the dead letters at these offsets as finished.
pub(crate) fn finished_records(letters: &[Offset], epoch: Epoch) -> Vec<ControlRecord> {
    let mut set = Set::default();
    letters.iter().for_each(|at| set.add(*at, at.after()));
    set.notes(|letters| ControlRecord::Finished { letters, epoch })
}

/// Offsets, kept as ranges that neither touch nor overlap.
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

    /// As notes that any log takes.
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
