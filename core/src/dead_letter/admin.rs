//! The operator API: lists, redrives and discards dead letters.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::control::{ControlRecord, Target};
use super::index::PartitionIndex;
use super::letter::Letter;
use super::renames::Renames;
use super::scan::{append_one, end_of, for_each};
use super::selector::{Listed, Whose};
use crate::log::{Log, Position};
use crate::store::Key;
use crate::types::{GroupKey, LetterKind, Offset, Partition};
use crate::{Error, ErrorKind};

/// Inspects and manages a dead-letter or park log: the records that failed, and those held behind
/// them.
///
/// Commands such as [`redrive`](Self::redrive) are appended to the log, and are as durable as its
/// other records when the call returns. The consumer that owns the source partition carries them
/// out: immediately if it is running, otherwise when it next starts. The call does not wait for
/// that.
///
/// A command covers the letters that are in the log when it is called. Records that are parked behind
/// them before the consumer reads the command are never dropped: they run, in order. During a redrive,
/// a command applies to every attempt that starts after the consumer's log handle has learned of it: at once
/// in the process that writes a file log, a moment later elsewhere, and always when a pause ends.
///
/// A record that fails after a command stays in the log. A redrive that follows a discard does not
/// run the discarded records. Newer records of a group wait until the command's completion is
/// durable.
///
/// After a resize, a group may be listed once for each partition. A redrive or discard of its key
/// covers all of them, in the original order. A command for only a later partition waits until the
/// earlier records are finished, and is reported as `Warning::BarrierWaits`. Releasing the later
/// part lets the key's newer records pass both.
///
/// Reading takes up to four passes over the log. Clones share the log handle.
///
/// # Cancel safety
/// Every command is safe to repeat. If its future is dropped or it fails, it may have been written
/// for all, some or none of the source partitions.
///
/// # Examples
///
/// ```
/// # use procession_core::*;
/// # async fn f(parked: std::sync::Arc<dyn Log>) -> Result<(), Error> {
/// let letters = Letters::new(parked);
/// for waiting in letters.list().await? {
///     println!("{waiting}"); // "case-7": 3 parked, from offset 18 of partition 0: no such case
/// }
/// // After fixing the handler: the records run in order, before newer ones of the group.
/// letters.redrive("case-7").await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Letters {
    log: Arc<dyn Log>,
    renames: Renames,
}

/// A group with unfinished letters, as returned by [`Letters::list`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupLetters {
    /// The subscription, log and partition that the records came from.
    pub origin: Arc<Key>,
    /// The group's key; `None` for records without a key.
    pub group: Option<GroupKey>,
    /// How its newer records are treated.
    pub kind: LetterKind,
    /// The number of its unfinished letters.
    pub letters: u64,
    /// The position of its first letter in the dead-letter log.
    pub first: (Partition, Offset),
    /// Its first letter: the record that failed.
    pub head: Letter,
    /// Whether a redrive was requested and has not completed yet.
    pub ordered: bool,
    /// The offset of its last letter in the dead-letter log.
    last: Offset,
}

/// Formats one line, such as `"case-7": 3 parked, from offset 18 of partition 0: no such case`.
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

impl From<&GroupLetters> for Whose {
    fn from(waiting: &GroupLetters) -> Self {
        let (origin, last) = (Arc::clone(&waiting.origin), (waiting.first.0, waiting.last));
        let entry = Some(Listed { origin, last, letters: waiting.letters });
        Self { group: waiting.group.clone(), entry }
    }
}

/// A letter with its position in the dead-letter log, as [`Letters::skip`] and
/// [`Letters::supersede`] take it.
pub type Placed = ((Partition, Offset), Letter);

impl Letters {
    /// Creates a handle for this dead-letter or park log. Performs no I/O.
    pub fn new(log: impl Log + 'static) -> Self {
        let renames = Renames::default();
        Self { log: renames.apply_to(Arc::new(log)), renames }
    }

    /// Lists the groups with unfinished letters, sorted by origin and then by position.
    ///
    /// Memory use grows with the number of groups, plus a few bytes for each letter.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub async fn list(&self) -> Result<Vec<GroupLetters>, Error> {
        let mut waiting = Vec::new();
        for (partition, end) in self.ends().await? {
            let (indexes, span) = self.indexes(partition, end).await?;
            let mut heads = BTreeMap::new();
            self.letters(partition, span, &indexes, |at, letter| {
                let Some(index) = indexes.get(&letter.origin) else { return };
                let group = letter.stored.key().cloned();
                let Some(state) = index.group(&group) else { return };
                let head = heads.entry((Arc::clone(&letter.origin), group));
                head.or_insert_with(|| {
                    (at, *state, index.is_requested(at, &letter), with_updates(index, at, letter))
                });
            })
            .await?;
            waiting.extend(heads.into_values().map(|(at, state, ordered, head)| GroupLetters {
                origin: Arc::clone(&head.origin),
                group: head.stored.key().cloned(),
                kind: state.kind(),
                letters: state.letters,
                first: (partition, at),
                ordered,
                last: state.last,
                head,
            }));
        }
        waiting.sort_by(|a, b| (&a.origin, a.first).cmp(&(&b.origin, b.first)));
        Ok(waiting)
    }

    /// Returns a group's unfinished letters in order, with [superseded](Self::supersede) payloads
    /// applied. The result is empty if it has none.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub async fn show(&self, whose: impl Into<Whose>) -> Result<Vec<Placed>, Error> {
        self.find(Some(whose.into())).await
    }

    /// Returns the letters of all groups in log order, like [`show`](Self::show). Loads them all
    /// into memory.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub async fn show_all(&self) -> Result<Vec<Placed>, Error> {
        self.find(None).await
    }

    async fn find(&self, whose: Option<Whose>) -> Result<Vec<Placed>, Error> {
        let is_selected = |letter: &Letter| {
            whose.as_ref().is_none_or(|whose| {
                letter.stored.key() == whose.group.as_ref() && whose.is_of(&letter.origin)
            })
        };
        let mut found = Vec::new();
        for (partition, end) in self.ends().await? {
            let (indexes, span) = self.indexes(partition, end).await?;
            self.letters(partition, span, &indexes, |at, letter| {
                if !is_selected(&letter) {
                    return;
                }
                let Some(index) = indexes.get(&letter.origin) else { return };
                found.push(((partition, at), with_updates(index, at, letter)));
            })
            .await?;
        }
        Ok(found)
    }

    /// Requests a redrive of a group, and returns the number of its letters.
    ///
    /// The letters run in order, before any newer record of the group. If one fails permanently
    /// again, it and its successors stay in the log, and its attempts add up.
    ///
    /// Given an entry of [`list`](Self::list), this does not read the log, so redriving many groups
    /// one by one is cheap. It returns the entry's count, and letters that have finished since are
    /// ignored.
    ///
    /// # Errors
    /// Fails with [`NotFound`](ErrorKind::NotFound) if a key has no letters, or with the log's
    /// error if it cannot be read or written.
    pub async fn redrive(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        self.command(whose.into(), ControlRecord::Redrive).await
    }

    /// Requests a [redrive](Self::redrive) of every group, and returns the number of letters, which
    /// may be 0.
    ///
    /// # Errors
    /// Fails if the log cannot be read or written.
    pub async fn redrive_all(&self) -> Result<u64, Error> {
        self.command_all(ControlRecord::Redrive).await
    }

    /// Discards a group's letters without running them, and returns their number. Its newer records
    /// run again.
    ///
    /// Given an entry of [`list`](Self::list), this discards only the letters that were listed.
    ///
    /// # Errors
    /// See [`redrive`](Self::redrive).
    pub async fn discard(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        let whose = whose.into();
        let listed = whose.entry.as_ref().map(|entry| entry.last.1.after());
        self.command(whose, |target, below| ControlRecord::Discard(target, below.or(listed))).await
    }

    /// [Discards](Self::discard) the letters of every group, and returns their number, which may be
    /// 0.
    ///
    /// # Errors
    /// Fails if the log cannot be read or written.
    pub async fn discard_all(&self) -> Result<u64, Error> {
        self.command_all(ControlRecord::Discard).await
    }

    /// Lets a group's newer records run while its letters stay in the log, and returns the number
    /// of those letters. This ends a [cascade](crate::Policy::Cascade) without a redrive.
    ///
    /// # Errors
    /// See [`redrive`](Self::redrive).
    pub async fn bypass(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        self.command(whose.into(), ControlRecord::Release).await
    }

    /// The earlier name of [`bypass`](Self::bypass).
    ///
    /// # Errors
    /// See [`redrive`](Self::redrive).
    pub async fn release(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        self.bypass(whose).await
    }

    /// Marks one letter to be dropped when its group is redriven. `place` is its position in the
    /// dead-letter log, from [`show`](Self::show).
    ///
    /// # Errors
    /// Fails with [`NotFound`](ErrorKind::NotFound) if no unfinished letter is at that position, or
    /// with the log's error if it cannot be read or written.
    pub async fn skip(&self, place: (Partition, Offset)) -> Result<(), Error> {
        self.annotate(place, ControlRecord::Skip { letter: place.1 }).await
    }

    /// Replaces the payload that a letter is redriven with; `None` makes it a tombstone. The
    /// original payload stays in the log.
    ///
    /// # Errors
    /// See [`skip`](Self::skip).
    pub async fn supersede(
        &self,
        place: (Partition, Offset),
        payload: Option<Bytes>,
    ) -> Result<(), Error> {
        self.annotate(place, ControlRecord::Supersede { letter: place.1, payload }).await
    }

    async fn command(
        &self,
        whose: Whose,
        control: impl Fn(Target, Option<Offset>) -> ControlRecord,
    ) -> Result<u64, Error> {
        let Whose { group, entry } = whose;
        if let Some(Listed { origin, last: (partition, _), letters }) = entry {
            let control = control(Target::Group(group), None).write(&origin);
            return append_one(&*self.log, partition, control).await.map(|_| letters);
        }
        let mut letters = 0;
        for (partition, end) in self.ends().await? {
            for (key, index) in self.indexes(partition, end).await?.0 {
                let Some(state) = index.group(&group) else { continue };
                letters += state.letters;
                let control = control(Target::Group(group.clone()), Some(end));
                append_one(&*self.log, partition, control.write(&key)).await?;
            }
        }
        if letters == 0 {
            let error = self.error(ErrorKind::NotFound).with_hint(
                "the key has no unfinished dead letters; list the log to see which keys do",
            );
            return Err(match group {
                Some(group) => error.in_group(group),
                None => error,
            });
        }
        Ok(letters)
    }

    async fn command_all(
        &self,
        control: fn(Target, Option<Offset>) -> ControlRecord,
    ) -> Result<u64, Error> {
        let mut letters = 0;
        for (partition, end) in self.ends().await? {
            let control = control(Target::All, Some(end));
            for (key, index) in self.indexes(partition, end).await?.0 {
                let here: u64 = index.groups().map(|(_, state)| state.letters).sum();
                if here > 0 {
                    append_one(&*self.log, partition, control.write(&key)).await?;
                }
                letters += here;
            }
        }
        Ok(letters)
    }

    async fn annotate(
        &self,
        place: (Partition, Offset),
        control: ControlRecord,
    ) -> Result<(), Error> {
        let (partition, at) = place;
        let end = end_of(&*self.log, partition, Position::End).await?;
        let (indexes, span) = self.indexes(partition, end).await?;
        let mut origin = None;
        self.letters(partition, span, &indexes, |found, letter| {
            if found == at {
                origin = Some(letter.origin);
            }
        })
        .await?;
        let Some(origin) = origin else {
            let hint = format!(
                "offset {at} of partition {partition} is not an unfinished dead letter; \
                 use its position in this log, not in the source log"
            );
            return Err(self.error(ErrorKind::NotFound).with_hint(hint));
        };
        append_one(&*self.log, partition, control.write(&origin)).await.map(drop)
    }

    /// The end of each partition. A call sees and affects nothing beyond them.
    async fn ends(&self) -> Result<BTreeMap<Partition, Offset>, Error> {
        // Not `readable_partitions`: another process may have added some.
        Ok((0..).map(Partition::new).zip(self.log.ends(Position::End).await?).collect())
    }

    /// Builds the index of every source partition that is stored in `partition`, below `to`. Also
    /// returns the offsets that it has read.
    async fn indexes(
        &self,
        partition: Partition,
        to: Offset,
    ) -> Result<(BTreeMap<Key, PartitionIndex>, Range<Offset>), Error> {
        let from = end_of(&*self.log, partition, Position::Earliest).await?;
        let mut indexes = self.control_records(partition, from..to).await?;
        if indexes.keys().any(|key| self.renames.is_former(key.log)) {
            // The records before the first claim under a new identity were read under the former one.
            indexes = self.control_records(partition, from..to).await?;
        }
        for_each(&*self.log, partition, from, to, |stored| {
            if let Some(letter) = Letter::read(&stored) {
                let index = indexes.entry((*letter.origin).clone()).or_insert_with_key(new_index);
                index.see(stored.offset, &letter);
            }
        })
        .await?;
        for index in indexes.values_mut() {
            index.settle();
        }
        if indexes.values().any(PartitionIndex::has_discards) {
            for_each(&*self.log, partition, from, to, |stored| {
                if let Some(letter) = Letter::read(&stored)
                    && let Some(index) = indexes.get_mut(&letter.origin)
                {
                    index.drop_if_discarded(stored.offset, &letter);
                }
            })
            .await?;
        }
        Ok((indexes, from..to))
    }

    /// The indexes that the control records in a span of `partition` add up to.
    async fn control_records(
        &self,
        partition: Partition,
        Range { start: from, end: to }: Range<Offset>,
    ) -> Result<BTreeMap<Key, PartitionIndex>, Error> {
        let mut indexes = BTreeMap::new();
        for_each(&*self.log, partition, from, to, |stored| {
            if let Some((key, control)) = ControlRecord::read(&stored) {
                self.renames.note_control(&stored, key.log);
                indexes.entry(key).or_insert_with_key(new_index).apply(stored.offset, control);
            }
        })
        .await?;
        Ok(indexes)
    }

    /// Visits the unfinished letters in `partition`.
    async fn letters(
        &self,
        partition: Partition,
        Range { start: from, end: to }: Range<Offset>,
        indexes: &BTreeMap<Key, PartitionIndex>,
        mut seen: impl FnMut(Offset, Letter),
    ) -> Result<(), Error> {
        for_each(&*self.log, partition, from, to, |stored| {
            let Some(letter) = Letter::read(&stored) else { return };
            let waits = |index: &PartitionIndex| index.waits(stored.offset, &letter);
            if indexes.get(&letter.origin).is_some_and(waits) {
                seen(stored.offset, letter);
            }
        })
        .await
    }

    fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, format!("find dead letters in log \"{}\"", self.log.info().name))
    }
}

fn new_index(key: &Key) -> PartitionIndex {
    PartitionIndex::new(Arc::new(key.clone()))
}

/// Applies later attempts, skips and payload replacements to a letter.
fn with_updates(index: &PartitionIndex, at: Offset, mut letter: Letter) -> Letter {
    letter.attempts = index.attempts(at).unwrap_or(letter.attempts);
    letter.skipped = index.skips(at);
    if let Some(payload) = index.payload(at) {
        letter.stored.record = letter.stored.record.with_payload(payload.clone());
    }
    letter
}

impl fmt::Debug for Letters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Letters").field("log", &self.log.info()).finish()
    }
}
