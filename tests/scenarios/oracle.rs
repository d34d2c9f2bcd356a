//! Judges a history by what the callers were told. It does no I/O and knows no internals.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use procession::{ErrorKind, Offset};

use crate::history::{Event, Fault, Listed, Member, Place, Replays, Reply, Version};
use crate::scenario::{Feature, Id, Key, Keys, OnFailure, Scenario};

const SKIPPED: Need = Need::Never("ran after a skip");
const LETTER_SKIPPED: Need = Need::Never("ran after its letter was skipped");

/// What is still owed to the callers after a history.
pub(crate) struct Model<'a> {
    scenario: &'a Scenario,
    places: BTreeMap<Id, Place>,
    records: BTreeMap<Id, Record>,
    members: BTreeSet<Member>,
    running: BTreeMap<Key, Member>,
    /// The member that started each key's last turn.
    owners: BTreeMap<Key, Member>,
    /// Each pause, with the keys that have started a turn since.
    pauses: BTreeMap<(Member, Option<Key>), BTreeSet<Key>>,
    /// The stored pauses that a member must obey, or all that start later, and whether no turn may start: on
    /// real threads, a worker may have taken one before the pause.
    stored_pauses: BTreeMap<(Option<Member>, Key), bool>,
    released: BTreeSet<Key>,
    /// Their letters were discarded. Until the consumer has read that command, it may write more.
    discarded: BTreeSet<Key>,
    resized: bool,
    /// A seek has asked for a record that precedes a parked one whose source is gone.
    replay_is_blocked: bool,
    /// A call to the controls has failed, so even a member that stops cleanly may have lost the result of a handover.
    is_troubled: bool,
    /// The names of the stored entries of handovers. Their results may not be committed yet.
    entries: BTreeSet<String>,
    refused: bool,
}

#[derive(Default)]
struct Record {
    key: Key,
    need: Need,
    /// It has begun a turn since the last seek. A turn that was handed over can outlast a seek.
    has_begun: bool,
    /// The handler has succeeded since the last seek.
    succeeded: bool,
    /// It failed permanently, and no operator has asked for it since.
    failed: bool,
    /// It is a plain or released dead letter, so its key continues without it.
    detached: bool,
    /// It was only waiting during a release, so it may have become no letter at all.
    may_be_in_source: bool,
    /// A crash, a handoff or a live skip may have ended the claim between its failure and the write of its letter.
    /// `keep_newest` may then replace it. If it has a letter after all, that breaks a rule at the end of the run.
    may_lack_letter: bool,
    /// Its key has continued in the claim in which it failed, which proves that its letter was written.
    has_letter: bool,
    /// `park_when_full` has reported it. A turn that was taken before can still begin.
    is_being_parked: bool,
    /// A skip reported it as finished, so only a redrive may run it.
    finished: bool,
    version: Version,
    /// Also allowed, while a supersede is in flight.
    other_version: Option<Version>,
    /// A command changed it while a consumer was redriving it. This only selects the rule's name.
    raced: bool,
    /// It has begun a redriven turn in this claim, and has neither succeeded nor failed permanently since.
    is_in_redrive: bool,
    /// A letter from before a seek. Commands on it do not affect the replay.
    stale_letter: Option<Listed>,
    /// A seek asks for its source, but its letter stays in front of one whose source is gone. If that is dropped
    /// before the next claim, the replay runs.
    awaits_claim: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Need {
    #[default]
    Must,
    /// A crash or a race leaves it open, until a later record of its key starts.
    May,
    /// It may run again only after a crash.
    Done,
    /// Running it would break this rule. Only a seek changes that.
    Never(&'static str),
}

impl<'a> Model<'a> {
    /// Checks every event against those before it.
    pub(crate) fn replay(scenario: &'a Scenario, events: &[Event]) -> Result<Self, Fault> {
        let receipts = events.iter().filter_map(|event| match event {
            Event::Receipt(id, place) => Some((*id, *place)),
            _ => None,
        });
        let mut model = Self {
            scenario,
            places: receipts.collect(),
            records: BTreeMap::new(),
            members: BTreeSet::new(),
            running: BTreeMap::new(),
            owners: BTreeMap::new(),
            pauses: BTreeMap::new(),
            stored_pauses: BTreeMap::new(),
            released: BTreeSet::new(),
            discarded: BTreeSet::new(),
            resized: false,
            replay_is_blocked: false,
            is_troubled: false,
            entries: BTreeSet::new(),
            refused: false,
        };
        let mut in_flight = None;
        for (index, event) in events.iter().enumerate() {
            if let Event::Called(_) = event {
                in_flight = events[index..].iter().find_map(|event| match event {
                    Event::Returned(reply) => Some(reply),
                    _ => None,
                });
                // Without its reply, the rest cannot be judged.
                let Some(reply) = in_flight else { break };
                if matches!(reply, Reply::Unknown) {
                    model.refused = true;
                    break;
                }
                model.called(reply);
            }
            if let Some(reply) = in_flight {
                model.in_flight(reply);
            }
            in_flight.take_if(|_| matches!(event, Event::Returned(_)));
            model.apply(event).map_err(|Fault { rule, detail }| {
                Fault::new(rule, format!("{detail} (event {index})"))
            })?;
        }
        Ok(model)
    }

    /// Whether the consumer has refused the combination of features. Nothing is owed then.
    pub(crate) const fn is_refused(&self) -> bool {
        self.refused
    }

    /// The keys that wait for an operator.
    pub(crate) fn failed_keys(&self) -> BTreeSet<Key> {
        self.records.values().filter(|it| it.failed).map(|it| it.key).collect()
    }

    /// Holds once the consumer needs an operator to continue: every record that is owed is listed,
    /// behind one that has failed since the last command for it.
    pub(crate) fn is_settled(&self, letters: &[Listed]) -> Result<(), Fault> {
        let mut heads = BTreeMap::new();
        for letter in letters {
            let head = heads.entry(letter.key).or_insert(letter.id);
            *head = letter.id.min(*head);
        }
        // After a resize, successors wait in the source log. Isolation cannot always pass them.
        let limits = [Feature::Slots, Feature::SmallBudget, Feature::Kafka];
        let all_wait =
            self.scenario.has_extractor() || limits.iter().any(|it| self.scenario.has(*it));
        if self.resized && all_wait && !letters.is_empty() {
            return Ok(());
        }
        self.none_owed(|id, key| {
            letters.iter().any(|letter| letter.id == id) || self.resized && heads.contains_key(&key)
        })?;
        // On real threads, a redrive can be heard between a handler's failure and its verdict.
        match heads.values().find(|id| !self.records[*id].failed && self.scenario.is_simulated()) {
            Some(id) => Err(Fault::new("parked without a failure", format!("record {id}"))),
            None => Ok(()),
        }
    }

    /// Holds once everything has been redriven.
    pub(crate) fn is_drained(&self, letters: &[Listed]) -> Result<(), Fault> {
        self.none_owed(|_, _| false)?;
        letters.first().map_or(Ok(()), |it| Err(Fault::new("letter stays", format!("{it:?}"))))
    }

    fn none_owed(&self, waits: impl Fn(Id, Key) -> bool) -> Result<(), Fault> {
        let owed =
            self.records.iter().filter(|(id, it)| it.need == Need::Must && !waits(**id, it.key));
        let owed: Vec<_> = owed.map(|it| it.0).filter(|id| !self.scenario.filters(**id)).collect();
        if owed.is_empty() {
            Ok(())
        } else {
            Err(Fault::new("never ran", format!("records {owed:?}")))
        }
    }

    fn apply(&mut self, event: &Event) -> Result<(), Fault> {
        match event {
            Event::Sent(id, key) => {
                self.records.insert(*id, Record { key: *key, ..Record::default() });
            }
            Event::Began { member, records, redriven } => {
                self.turn_began(*member, records[0].0)?;
                for (id, version) in records {
                    self.check_allowed(*id, *version, *redriven)?;
                    self.check_order(*id, records, *redriven)?;
                }
            }
            Event::Ended { key, done, rejected } => self.turn_ended(*key, done, *rejected),
            Event::ParkedWhenFull(place) | Event::RedriveRefused(place) => {
                if let Some((&id, _)) = self.places.iter().find(|(_, it)| *it == place) {
                    let record = self.record(id);
                    record.failed = true;
                    record.is_being_parked = matches!(event, Event::ParkedWhenFull(_));
                }
            }
            Event::Started(member) => {
                self.members.insert(*member);
                let stored = self.stored_pauses.keys().filter(|(of, _)| of.is_none());
                let keys: Vec<_> = stored.map(|(_, key)| *key).collect();
                self.stored_pauses.extend(keys.into_iter().map(|key| ((Some(*member), key), true)));
            }
            Event::Crashed(member) => {
                self.members.remove(member);
                self.running.retain(|_, owner| owner != member);
                self.change_all(Need::Done, Need::May);
                self.records.values_mut().for_each(Record::end_claim);
            }
            Event::Reclaimed | Event::Aborted | Event::Expired => {
                self.change_all(Need::Done, Need::May);
            }
            Event::Troubled(..) => self.is_troubled = true,
            Event::Stopped(member, result) => self.stopped(*member, result.as_ref().err())?,
            Event::Paused(member, key) => _ = self.pauses.entry((*member, *key)).or_default(),
            Event::Resumed(member, key) => _ = self.pauses.remove(&(*member, *key)),
            Event::StoredPause(member, key) => {
                let is_strict = self.scenario.is_simulated();
                self.stored_pauses.entry((*member, *key)).or_insert(is_strict);
            }
            Event::StoredResume(key) => self.stored_pauses.retain(|(_, it), _| it != key),
            Event::Returned(reply) => self.returned(reply),
            Event::Failed(error) => return Err(Fault::new("call failed", error)),
            Event::Entry(_, name, Some(_)) => _ = self.entries.insert(name.clone()),
            Event::Entry(_, name, None) => _ = self.entries.remove(name),
            Event::Receipt(..) | Event::Called(_) => {}
        }
        Ok(())
    }

    fn turn_began(&mut self, member: Member, first: Id) -> Result<(), Fault> {
        let key = self.record(first).key;
        self.discarded.remove(&key);
        if self.owners.insert(key, member) != Some(member) {
            self.records.values_mut().filter(|it| it.key == key).for_each(Record::end_claim);
        }
        for (id, record) in self.records.iter_mut().filter(|(_, it)| it.awaits_claim) {
            record.awaits_claim = !share_partition(&self.places, *id, first);
        }
        if self.running.insert(key, member).is_some() {
            return Err(Fault::new("overlap", format!("record {first} of key {key}")));
        }
        for target in [None, Some(key)] {
            let Some(started) = self.pauses.get_mut(&(member, target)) else { continue };
            // Another thread may have taken one turn before the pause.
            if !started.insert(key) || self.scenario.is_simulated() {
                return Err(Fault::new("ran while paused", format!("record {first} of key {key}")));
            }
        }
        if let Some(is_strict) = self.stored_pauses.get_mut(&(Some(member), key))
            && std::mem::replace(is_strict, true)
        {
            return Err(Fault::new(
                "ran despite a stored pause",
                format!("record {first} of key {key}"),
            ));
        }
        Ok(())
    }

    fn check_allowed(&mut self, id: Id, version: Version, redriven: bool) -> Result<(), Fault> {
        if self.scenario.filters(id) {
            return Err(Fault::new("ran although filtered", format!("record {id}")));
        }
        let record = self.record(id);
        record.failed &= std::mem::take(&mut record.is_being_parked) && !redriven;
        record.has_begun = true;
        record.detached &= redriven;
        (record.may_be_in_source, record.may_lack_letter) = (false, false);
        record.has_letter &= redriven;
        record.is_in_redrive = redriven;
        let rule = match record.need {
            Need::Never(rule) => rule,
            Need::Done => "ran again or late without a crash",
            _ if record.finished && !redriven => "ran after a skip called it finished",
            _ if version != record.version && Some(version) != record.other_version => {
                "wrong payload"
            }
            Need::Must | Need::May => return Ok(()),
        };
        let rule = if record.raced { "a redrive outran a later command" } else { rule };
        Err(Fault::new(rule, format!("record {id}")))
    }

    fn check_order(&mut self, id: Id, turn: &[(Id, Version)], redriven: bool) -> Result<(), Fault> {
        let Record { key, detached, .. } = *self.record(id);
        // After a release, parked successors run as redriven turns while the letters stay.
        let in_letter_order = redriven && self.scenario.policy == OnFailure::DeadLetter;
        let replaces = self.scenario.has(Feature::KeepNewest) && !redriven;
        let parks = matches!(self.scenario.policy, OnFailure::Park | OnFailure::Cascade);
        for (&other, record) in self.records.iter_mut().filter(|(_, it)| it.key == key) {
            let is_before = turn.iter().take_while(|it| it.0 != id).any(|it| it.0 == other);
            let is_ordered = match (record.detached, detached) {
                (false, false) => true,
                (true, _) => {
                    in_letter_order && other < id && share_partition(&self.places, other, id)
                }
                (false, true) => false,
            };
            let is_passed = other < id && record.detached && record.failed;
            record.has_letter |= is_passed && !record.may_lack_letter;
            let may_be_in_source = record.may_be_in_source || is_passed && record.may_lack_letter;
            match record.need {
                Need::Must if other < id && replaces && may_be_in_source => {
                    record.make_optional();
                }
                _ if is_before || !is_ordered || self.scenario.filters(other) => {}
                // It may still run, until its successor has succeeded.
                Need::Must | Need::May
                    if other < id
                        && replaces
                        && (!(parks && record.failed) || record.may_lack_letter) =>
                {
                    (record.need, record.succeeded, record.failed) = (Need::May, false, false);
                }
                Need::Must if other < id => {
                    return Err(Fault::new("overtaken", format!("record {other} by {id}")));
                }
                Need::May if other < id => record.need = Need::Done,
                // A repeat must be followed by its successors, or the key ends in an older state.
                Need::May if other > id && record.succeeded => record.need = Need::Must,
                _ => {}
            }
        }
        Ok(())
    }

    fn turn_ended(&mut self, key: Key, done: &[Id], rejected: Option<Id>) {
        self.running.remove(&key);
        let counts = |id: &Id| self.records[id].has_begun || !self.scenario.has(Feature::Handovers);
        let (done, rejected) =
            (&Vec::from_iter(done.iter().copied().filter(counts)), rejected.filter(counts));
        done.iter().chain(&rejected).for_each(|id| self.record(*id).is_in_redrive = false);
        for id in done {
            if self.scenario.has(Feature::KeepNewest) && !self.record(*id).detached {
                let older = self.records.range_mut(..id).map(|(_, record)| record);
                for record in older.filter(|it| it.key == key && it.need == Need::May) {
                    record.need = if record.detached { Need::May } else { Need::Done };
                }
            }
            let record = self.record(*id);
            (record.succeeded, record.failed) = (true, false);
            if !matches!(record.need, Need::Never(_)) {
                record.need = Need::Done;
            }
        }
        let policy = self.scenario.policy;
        let Some(record) = rejected.map(|id| self.record(id)) else { return };
        (record.failed, record.succeeded) = (true, false);
        record.detached |= policy == OnFailure::DeadLetter;
        if policy == OnFailure::Skip && record.need == Need::Must {
            record.need = Need::May;
        }
    }

    fn stopped(
        &mut self,
        member: Member,
        error: Option<&(ErrorKind, String)>,
    ) -> Result<(), Fault> {
        let scenario = self.scenario;
        let may_refuse = scenario.has(Feature::Slots) && scenario.has(Feature::Batches)
            || scenario.has_extractor() && self.resized;
        match error {
            None => {}
            Some((ErrorKind::Exhausted, _)) if scenario.policy == OnFailure::Stop => {}
            Some((ErrorKind::Config, _)) if may_refuse => self.refused = true,
            Some((ErrorKind::Trimmed, _)) if self.replay_is_blocked => self.refused = true,
            Some((_, error)) => return Err(Fault::new("consumer failed", error)),
        }
        self.members.remove(&member);
        if self.members.is_empty() && !self.is_troubled {
            self.change_all(Need::Done, Need::Never("ran again after a clean stop"));
        }
        Ok(())
    }

    /// A command that will succeed has been called.
    fn called(&mut self, reply: &Reply) {
        let is_live = self.scenario.has(Feature::Live) && self.resized;
        match reply {
            Reply::Redriven(letters) => self.update(letters, |it| it.failed = false),
            Reply::LetterSkipped(letter) => self.update(&[*letter], Record::make_optional),
            Reply::Superseded(letter, version) => {
                self.update(&[*letter], |it| it.other_version = Some(*version));
            }
            Reply::Unblocked(key) if !self.resized => {
                self.records
                    .values_mut()
                    .filter(|it| it.key == *key)
                    .for_each(|it| it.failed = false);
            }
            Reply::Resized => self.resized = true,
            // Once a live command is committed, a successor in another partition may run before the reply.
            Reply::Skipped { id, was_finished: false } if is_live => {
                self.record(*id).make_optional();
            }
            Reply::Moved { to, letters, .. } if is_live => {
                let is_passed =
                    |(at, offset): &Place| to.get(at).is_some_and(|to| *offset < to.start);
                for (id, record) in &mut self.records {
                    let keeps_letter =
                        record.stale_letter.is_some() && letters.iter().any(|it| it.id == *id);
                    if self.places.get(id).is_some_and(is_passed) && !keeps_letter {
                        record.make_optional();
                    }
                }
            }
            _ => {}
        }
    }

    /// Until it returns, a command for a key can cover any record that may have become a letter.
    fn in_flight(&mut self, reply: &Reply) {
        let (keys, letters, cover): (_, _, fn(&mut Record)) = match reply {
            Reply::Discarded { letters, count, .. } if self.is_complete(letters, *count) => {
                return self.update(letters, Record::make_optional);
            }
            Reply::Discarded { keys, letters, .. } => (*keys, letters, Record::make_optional),
            Reply::Released(key, letters) => {
                self.released.insert(*key);
                (Keys::One(*key), letters, |it| {
                    it.detached |= matches!(it.need, Need::Must | Need::May);
                })
            }
            _ => return,
        };
        let mut held = match reply {
            Reply::Discarded { count, .. } if *count > letters.len() as u64 => {
                self.discarded.clone()
            }
            _ => BTreeSet::new(),
        };
        for (id, record) in self.records.iter_mut().filter(|it| keys.contains(it.1.key)) {
            let is_listed = letters.iter().any(|it| it.id == *id && record.has(it));
            let is_letter =
                is_listed || record.failed && matches!(record.need, Need::Must | Need::May);
            if is_letter && self.scenario.policy != OnFailure::DeadLetter {
                held.insert(record.key);
            }
            if is_letter || held.contains(&record.key) {
                let was_detached = record.detached;
                cover(record);
                record.may_be_in_source |= record.detached && !was_detached && !is_letter;
            }
        }
    }

    /// Whether a command that counted `count` letters covered exactly those that were listed.
    fn is_complete(&self, letters: &[Listed], count: u64) -> bool {
        // The successors of a released key run without a redrive. If one has left the list, a new letter may have
        // taken its place in the count.
        let stays = |letter: &Listed| {
            let record = self.records.get(&letter.id);
            !letter.redriving && record.is_none_or(|it| it.has(letter) && !it.succeeded)
        };
        letters.len() as u64 == count && letters.iter().all(stays)
    }

    fn returned(&mut self, reply: &Reply) {
        match reply {
            Reply::Discarded { letters, .. } => {
                if self.scenario.policy != OnFailure::DeadLetter {
                    self.discarded.extend(letters.iter().map(|letter| letter.key));
                }
                self.change(letters, |it| {
                    (it.need, it.failed) = (Need::Never("ran after a discard"), false);
                });
            }
            Reply::LetterSkipped(letter) => self.change(&[*letter], |it| it.need = LETTER_SKIPPED),
            Reply::Superseded(letter, version) => {
                self.change(&[*letter], |it| it.version = *version);
            }
            Reply::Skipped { id, was_finished } => {
                match was_finished {
                    true => self.record(*id).finished = true,
                    false => self.record(*id).need = SKIPPED,
                }
                for (other, record) in self.records.iter_mut().filter(|_| !self.members.is_empty())
                {
                    if share_partition(&self.places, *other, *id) {
                        record.end_claim();
                    }
                }
            }
            Reply::Moved { to, letters, kept } => self.moved(to, letters, kept.as_ref()),
            _ => {}
        }
    }

    fn moved(&mut self, to: &Replays, letters: &[Listed], kept: Option<&BTreeSet<Id>>) {
        let is_below = |id: &Id, bound: fn(&Range<Offset>) -> Offset| {
            let place = self.places.get(id);
            place.is_some_and(|(at, offset)| to.get(at).is_some_and(|to| *offset < bound(to)))
        };
        let is_gone = |id: &Id| {
            let Some(kept) = kept else { return false };
            // A record that was sent during a live seek is above its end, but the read may have passed it too.
            let precedes = |other: &Id| {
                share_partition(&self.places, *id, *other)
                    && self.places.get(id) < self.places.get(other)
            };
            let was_read = is_below(id, |to| to.end) || kept.iter().any(precedes);
            was_read && !is_below(id, |to| to.start) && !kept.contains(id)
        };
        // A live seek moves only some partitions.
        let is_moved = |id: &Id| self.places.get(id).is_none_or(|(at, _)| to.contains_key(at));
        self.replay_is_blocked &= !self.records.keys().all(is_moved);
        for (id, record) in self.records.iter_mut().filter(|(id, _)| is_moved(id)) {
            let (key, letter) = (record.key, letters.iter().find(|letter| letter.id == *id));
            let is_passed = is_below(id, |to| to.start);
            // A letter whose source is gone stays, and so do the earlier ones of its key in that partition.
            let is_only_copy = letters.iter().any(|it| {
                let is_beside = share_partition(&self.places, it.id, *id);
                it.key == key && it.id >= *id && is_beside && is_gone(&it.id)
            });
            let detached =
                self.scenario.policy == OnFailure::DeadLetter || self.released.contains(&key);
            let parked = Record { key, failed: true, detached, ..Record::default() };
            // A seek does not know the results of a handover that no owner has committed.
            let unfinished = matches!(record.need, Need::Must | Need::May)
                || record.succeeded && !self.entries.is_empty();
            match (letter, record.stale_letter.filter(|_| unfinished)) {
                // Its letter is listed until the next claim.
                _ if is_passed && record.need == SKIPPED => {}
                (Some(letter), _) if is_passed || is_only_copy => {
                    let need = if letter.skipped { LETTER_SKIPPED } else { Need::Must };
                    let awaits_claim = !is_passed && !is_gone(id);
                    *record = Record { need, version: letter.version, awaits_claim, ..parked };
                }
                // The replay that retired its letter is abandoned, so the letter may come back.
                (None, Some(stale)) if is_passed => {
                    let (other_version, stale_letter) = (Some(stale.version), Some(stale));
                    *record = Record { need: Need::May, other_version, stale_letter, ..parked };
                }
                _ if is_passed => record.need = Need::Never("ran after a seek passed it"),
                (_, stale) if !is_gone(id) => {
                    self.replay_is_blocked |=
                        is_only_copy && self.scenario.policy != OnFailure::DeadLetter;
                    *record = Record {
                        key,
                        stale_letter: letter.copied().or(stale),
                        ..Record::default()
                    };
                }
                _ => record.succeeded = false,
            }
        }
    }

    /// Applies a command that has returned.
    fn change(&mut self, letters: &[Listed], change: impl Fn(&mut Record)) {
        let is_running = !self.members.is_empty();
        let redriven = Vec::from_iter(letters.iter().map(|it| self.is_being_redriven(it)));
        for (letter, is_redriven) in letters.iter().zip(redriven) {
            let raced = is_running && is_redriven;
            // Only a consumer beside the log's writer, with its own handler, knows of a command when it returns.
            let is_on_its_way = raced && !self.scenario.is_simulated();
            self.update(&[*letter], |it| {
                let (version, was_owed) = (it.version, matches!(it.need, Need::Must | Need::May));
                it.raced |= raced;
                change(it);
                if was_owed
                    && (is_on_its_way || it.awaits_claim && matches!(it.need, Need::Never(_)))
                {
                    it.other_version = Some(if is_on_its_way { version } else { 0 });
                    if matches!(it.need, Need::Never(_)) {
                        (it.need, it.succeeded) = (Need::May, false);
                    }
                }
            });
        }
    }

    /// The successors of a released key run from the dead-letter log too, until one fails. They are not listed as
    /// redriving.
    fn is_being_redriven(&self, letter: &Listed) -> bool {
        let Some(record) = self.records.get(&letter.id) else { return false };
        let parks_key = |it: &Record| it.key == letter.key && it.failed && !it.detached;
        let follows_release = self.released.contains(&letter.key)
            && (!record.detached || record.may_be_in_source)
            && !self.records.values().any(parks_key);
        letter.redriving || record.is_in_redrive || follows_release
    }

    fn update(&mut self, letters: &[Listed], change: impl Fn(&mut Record)) {
        for letter in letters {
            // A letter may have been sent after its command was called.
            if let Some(record) = self.records.get_mut(&letter.id).filter(|it| it.has(letter)) {
                change(record);
            }
        }
    }

    fn change_all(&mut self, from: Need, to: Need) {
        self.records.values_mut().filter(|it| it.need == from).for_each(|it| it.need = to);
    }

    fn record(&mut self, id: Id) -> &mut Record {
        self.records.get_mut(&id).expect("only records that were sent can appear")
    }
}

impl Record {
    fn has(&self, letter: &Listed) -> bool {
        self.stale_letter.is_none_or(|stale| stale.place != letter.place)
    }

    fn end_claim(&mut self) {
        self.may_lack_letter |= self.failed && !self.has_letter;
        self.is_in_redrive = false;
    }

    fn make_optional(&mut self) {
        if self.need == Need::Must {
            (self.need, self.succeeded) = (Need::May, false);
        }
    }
}

fn share_partition(places: &BTreeMap<Id, Place>, one: Id, other: Id) -> bool {
    let partition = |id| places.get(&id).map(|(partition, _)| *partition);
    partition(one) == partition(other)
}

#[cfg(test)]
mod tests {
    use procession::Partition;

    use super::*;
    use crate::scenario::Command;

    /// Record 0 fails and is released. Record 1 is parked behind it before the consumer has read that command, and
    /// may then fail too. It is discarded, and `late` begins just afterwards.
    fn broken_rule(features: &[Feature], fails_again: bool, late: Id) -> Option<&'static str> {
        let letter = |id: Id| {
            let place = (Partition::new(0), Offset::new(id.into()));
            Listed { id, key: 0, version: 0, skipped: false, redriving: false, place }
        };
        let began = |id, redriven| Event::Began { member: 1, records: vec![(id, 0)], redriven };
        let failed = |id| Event::Ended { key: 0, done: Vec::new(), rejected: Some(id) };
        let mut events = vec![Event::Started(1), Event::Sent(0, 0), began(0, false), failed(0)];
        let released = Reply::Released(0, vec![letter(0)]);
        events.extend([Event::Called(Command::Release(0)), Event::Returned(released)]);
        events.push(Event::Sent(1, 0));
        if fails_again {
            events.extend([began(1, true), failed(1)]);
        }
        let letters = vec![letter(0), letter(1)];
        let discarded = Reply::Discarded { keys: Keys::One(0), letters, count: 2 };
        events.extend([Event::Returned(discarded), began(late, true)]);
        let (policy, features) = (OnFailure::Park, features.iter().copied().collect());
        let scenario = Scenario { seed: 0, partitions: 1, policy, features, steps: Vec::new() };
        Model::replay(&scenario, &events).err().map(|fault| fault.rule)
    }

    #[test]
    fn only_a_redrive_on_real_threads_may_begin_just_after_a_discard() {
        let shared = [Feature::Sharing];
        assert_eq!(broken_rule(&shared, false, 1), None);
        assert_eq!(broken_rule(&[], false, 1), Some("a redrive outran a later command"));
        assert_eq!(broken_rule(&shared, false, 0), Some("ran after a discard"));
        assert_eq!(broken_rule(&shared, true, 1), Some("ran after a discard"));
    }
}
