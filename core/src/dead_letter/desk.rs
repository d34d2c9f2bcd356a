//! Letters, for people: what waits, and what becomes of it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::lane::{PartitionIndex, Phase};
use super::letter::Letter;
use super::note::{ControlRecord, Whom};
use super::scan::{append_one, end_of, for_each};
use super::whose::Whose;
use crate::log::{Log, Position};
use crate::store::Key;
use crate::types::LetterKind;
use crate::types::{GroupKey, Offset, Partition};
use crate::{Error, ErrorKind};

/// The letters of a dead-letter or park log: what failed for good, and what waits behind it.
///
/// What is ordered here is written into the log, and done by the member that owns the partition from which the
/// letters came: at once if it runs, else when it runs next. Each order is safe to repeat.
///
/// ```
/// # use procession_core::*;
/// # async fn f(parked: std::sync::Arc<dyn Log>) -> Result<(), Error> {
/// let letters = Letters::new(parked);
/// for waiting in letters.list().await? {
///     println!("{waiting}"); // "case-7": 3 parked, from offset 18 of partition 0: no such case
/// }
/// // The handler was mended: their records run, in order, before anything newer of the group.
/// letters.redrive("case-7").await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Letters {
    log: Arc<dyn Log>,
}

/// A group that has letters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupLetters {
    /// Whose records they are.
    pub origin: Arc<Key>,
    /// Which group; `None` for records without a key.
    pub group: Option<GroupKey>,
    /// What becomes of its newer records.
    pub kind: LetterKind,
    /// How many letters it has.
    pub letters: u64,
    /// Where the first of them lies in this log.
    pub first: (Partition, Offset),
    /// The first of them: the record that failed.
    pub head: Letter,
    /// It was ordered back, and no member has done that yet.
    pub ordered: bool,
}

/// "case-7": 3 parked, from offset 18 of partition 0: no such case
impl fmt::Display for GroupLetters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.group {
            Some(group) => write!(f, "\"{group}\"")?,
            None => f.write_str("(no key)")?,
        }
        let (offset, partition) = (self.head.stored.offset, self.origin.partition);
        write!(
            f,
            ": {} {}, from offset {offset} of partition {partition}",
            self.letters, self.kind
        )?;
        match &self.head.error {
            Some(error) => write!(f, ": {error}"),
            None => Ok(()),
        }
    }
}

/// A letter, and where it lies in its log.
pub type Placed = ((Partition, Offset), Letter);

impl Letters {
    /// The letters in this log.
    pub fn new(log: impl Log + 'static) -> Self {
        Self { log: Arc::new(log) }
    }

    /// Every group that has letters, ordered by subscription, partition and place.
    ///
    /// Reads the log twice; what it holds in memory grows with the number of groups that have letters.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn list(&self) -> Result<Vec<GroupLetters>, Error> {
        let mut waiting = Vec::new();
        for number in 0..self.log.info().partitions.get() {
            let partition = Partition::new(number);
            let lanes = self.lanes(partition).await?;
            let mut heads = BTreeMap::new();
            self.letters(partition, &lanes, |at, letter| {
                let Some(lane) = lanes.get(&letter.origin) else { return };
                let group = letter.stored.key().cloned();
                let Some(held) = lane.group(&group) else { return };
                let head = heads.entry((Arc::clone(&letter.origin), group));
                head.or_insert_with(|| (at, *held, as_it_is_now(lane, at, letter)));
            })
            .await?;
            waiting.extend(heads.into_values().map(|(at, held, head)| GroupLetters {
                origin: Arc::clone(&head.origin),
                group: head.stored.key().cloned(),
                kind: held.kind,
                letters: held.letters,
                first: (partition, at),
                ordered: held.phase != Phase::Waits,
                head,
            }));
        }
        waiting.sort_by(|a, b| (&a.origin, a.first).cmp(&(&b.origin, b.first)));
        Ok(waiting)
    }

    /// The letters of one group, in order, with the payloads that they were given since. The original
    /// payload stays in the log.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn show(&self, whose: impl Into<Whose>) -> Result<Vec<Placed>, Error> {
        self.find(Some(whose.into())).await
    }

    /// The letters of all groups, in the order in which they lie here; each as [`show`](Self::show) gives
    /// it. All of them are in memory then.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn show_all(&self) -> Result<Vec<Placed>, Error> {
        self.find(None).await
    }

    async fn find(&self, whose: Option<Whose>) -> Result<Vec<Placed>, Error> {
        let is_meant = |letter: &Letter| {
            whose.as_ref().is_none_or(|whose| {
                letter.stored.key() == whose.group.as_ref() && whose.is_of(&letter.origin)
            })
        };
        let mut found = Vec::new();
        for number in 0..self.log.info().partitions.get() {
            let partition = Partition::new(number);
            let lanes = self.lanes(partition).await?;
            self.letters(partition, &lanes, |at, letter| {
                if !is_meant(&letter) {
                    return;
                }
                let Some(lane) = lanes.get(&letter.origin) else { return };
                found.push(((partition, at), as_it_is_now(lane, at, letter)));
            })
            .await?;
        }
        Ok(found)
    }

    /// Brings the letters of a group back: they run in order, before anything newer of their group. If
    /// one fails for good again, it and what is behind it wait on, with their attempts. Returns how
    /// many letters that is about.
    ///
    /// An entry of the [list](Self::list) is taken at its word: nothing is read again, so that many can be
    /// ordered back one by one, and what is not there any more is passed over.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if the group has no letters; else if the log fails.
    pub async fn redrive(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        self.order(whose.into(), ControlRecord::Redrive).await
    }

    /// Brings all letters back, each group in order. Returns how many that is.
    ///
    /// # Errors
    /// If the log fails.
    pub async fn redrive_all(&self) -> Result<u64, Error> {
        self.order_all(&ControlRecord::Redrive(Whom::All)).await
    }

    /// Throws the letters of a group away; its newer records run again. Returns how many letters.
    ///
    /// # Errors
    /// As [`redrive`](Self::redrive).
    pub async fn discard(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        self.order(whose.into(), ControlRecord::Discard).await
    }

    /// Throws all letters away. Returns how many.
    ///
    /// # Errors
    /// If the log fails.
    pub async fn discard_all(&self) -> Result<u64, Error> {
        self.order_all(&ControlRecord::Discard(Whom::All)).await
    }

    /// Lets the newer records of a group run again although its letters are still here: the end of a
    /// [cascade](crate::Policy::Cascade) without a redrive. Returns how many letters stay.
    ///
    /// # Errors
    /// As [`redrive`](Self::redrive).
    pub async fn release(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        self.order(whose.into(), ControlRecord::Release).await
    }

    /// Leaves one letter out when its group comes back.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if there is no letter at this place; else if the log fails.
    pub async fn skip(&self, place: (Partition, Offset)) -> Result<(), Error> {
        self.remark(place, ControlRecord::Skip { letter: place.1 }).await
    }

    /// Gives a letter another payload for when its group comes back; `None` is a tombstone. The
    /// original stays in the log.
    ///
    /// # Errors
    /// As [`skip`](Self::skip).
    pub async fn supersede(
        &self,
        place: (Partition, Offset),
        payload: Option<Bytes>,
    ) -> Result<(), Error> {
        self.remark(place, ControlRecord::Supersede { letter: place.1, payload }).await
    }

    async fn order(&self, whose: Whose, note: fn(Whom) -> ControlRecord) -> Result<u64, Error> {
        let Whose { group, entry } = whose;
        if let Some((key, home, letters)) = entry {
            let note = note(Whom::Group(group)).write(&key);
            return append_one(&*self.log, home, note).await.map(|_| letters);
        }
        let mut letters = 0;
        for number in 0..self.log.info().partitions.get() {
            let partition = Partition::new(number);
            for (key, lane) in self.lanes(partition).await? {
                let Some((_, held)) = lane.groups().find(|(of, _)| **of == group) else { continue };
                letters += held.letters;
                let note = note(Whom::Group(group.clone()));
                append_one(&*self.log, partition, note.write(&key)).await?;
            }
        }
        if letters == 0 {
            let error = self.error(ErrorKind::NotFound).with_hint("the group has no letters here");
            return Err(match group {
                Some(group) => error.in_group(group),
                None => error,
            });
        }
        Ok(letters)
    }

    async fn order_all(&self, note: &ControlRecord) -> Result<u64, Error> {
        let mut letters = 0;
        for number in 0..self.log.info().partitions.get() {
            let partition = Partition::new(number);
            for (key, lane) in self.lanes(partition).await? {
                let here: u64 = lane.groups().map(|(_, held)| held.letters).sum();
                if here > 0 {
                    append_one(&*self.log, partition, note.write(&key)).await?;
                }
                letters += here;
            }
        }
        Ok(letters)
    }

    async fn remark(&self, place: (Partition, Offset), note: ControlRecord) -> Result<(), Error> {
        let (partition, at) = place;
        let lanes = self.lanes(partition).await?;
        let mut origin = None;
        self.letters(partition, &lanes, |found, letter| {
            if found == at {
                origin = Some(letter.origin);
            }
        })
        .await?;
        let Some(origin) = origin else {
            let hint = format!("no letter waits at offset {at} of partition {partition}");
            return Err(self.error(ErrorKind::NotFound).with_hint(hint));
        };
        append_one(&*self.log, partition, note.write(&origin)).await.map(drop)
    }

    /// What every lane of a partition comes to.
    async fn lanes(&self, partition: Partition) -> Result<BTreeMap<Key, PartitionIndex>, Error> {
        let mut lanes: BTreeMap<Key, PartitionIndex> = BTreeMap::new();
        let (from, to) = self.bounds(partition).await?;
        let new = |key: &Key| PartitionIndex::new(Arc::new(key.clone()));
        for_each(&*self.log, partition, from, to, |stored| {
            if let Some((key, note)) = ControlRecord::read(&stored) {
                lanes.entry(key).or_insert_with_key(new).apply(stored.offset, note);
            }
        })
        .await?;
        for_each(&*self.log, partition, from, to, |stored| {
            if let Some(letter) = Letter::read(&stored) {
                let lane = lanes.entry((*letter.origin).clone()).or_insert_with_key(new);
                lane.see(stored.offset, &letter);
            }
        })
        .await?;
        for lane in lanes.values_mut() {
            lane.settle();
            lane.drop_discarded();
        }
        Ok(lanes)
    }

    /// The letters that wait in a partition.
    async fn letters(
        &self,
        partition: Partition,
        lanes: &BTreeMap<Key, PartitionIndex>,
        mut seen: impl FnMut(Offset, Letter),
    ) -> Result<(), Error> {
        let (from, to) = self.bounds(partition).await?;
        for_each(&*self.log, partition, from, to, |stored| {
            let Some(letter) = Letter::read(&stored) else { return };
            let waits = |lane: &PartitionIndex| lane.waits(stored.offset, &letter);
            if lanes.get(&letter.origin).is_some_and(waits) {
                seen(stored.offset, letter);
            }
        })
        .await
    }

    async fn bounds(&self, partition: Partition) -> Result<(Offset, Offset), Error> {
        let from = end_of(&*self.log, partition, Position::Earliest).await?;
        Ok((from, end_of(&*self.log, partition, Position::End).await?))
    }

    fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, format!("find letters in log \"{}\"", self.log.info().name))
    }
}

/// With what has happened to it since it was written.
fn as_it_is_now(lane: &PartitionIndex, at: Offset, mut letter: Letter) -> Letter {
    letter.attempts = lane.attempts(at).unwrap_or(letter.attempts);
    letter.skipped = lane.skips(at);
    if let Some(payload) = lane.payload(at) {
        letter.stored.record = letter.stored.record.with_payload(payload.clone());
    }
    letter
}

impl fmt::Debug for Letters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Letters").field("log", &self.log.info()).finish()
    }
}
