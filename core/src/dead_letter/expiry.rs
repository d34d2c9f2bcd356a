//! Decides which records of a dead-letter log its retention may remove. No I/O.
//!
//! Only a subscription can read its own progress, so the owner of a source partition says in the log what it no longer
//! needs. That is a *release*: a snapshot with a header. Any reader can add those up, also for subscriptions that are
//! stopped. A released record is never needed again, so an outdated result is safe.

use std::ops::Range;
use std::sync::Arc;

use super::control::ControlRecord;
use super::letter::Letter;
use crate::log::{CleanupPolicy, Log};
use crate::sorted_map::SortedMap;
use crate::store::{Key, OffsetStore};
use crate::types::{Epoch, Offset, Record, Stored};

/// The subscription, in a dead-letter log's own store, whose progress holds back its retention.
/// Consumers move it past the finished letters.
pub const LETTERS_SUBSCRIPTION: &str = "procession-letters";

const RELEASE_HEADER: &str = "procession-expire";

/// The store whose progress holds back the log's retention, if it has both.
pub(crate) fn retention_store(log: &dyn Log) -> Option<Arc<dyn OffsetStore>> {
    let CleanupPolicy { retain_for, retain_bytes, keeps_unfinished, .. } = log.cleanup_policy();
    let has_limit = retain_for.is_some() || retain_bytes.is_some();
    (has_limit && keeps_unfinished).then(|| log.own_store()).flatten()
}

/// Says that the source partition needs no record below `from`, where `epoch` owned it.
pub(super) fn release(origin: &Key, (from, epoch): (Offset, Epoch)) -> Record {
    ControlRecord::Snapshot { from, epoch }.write(origin).with_header(RELEASE_HEADER, "yes")
}

pub(super) fn is_release(control: &Stored) -> bool {
    control.headers().get(RELEASE_HEADER).is_some()
}

/// What the source partitions need in one partition of a dead-letter log.
#[derive(Default)]
pub(crate) struct Needed {
    origins: SortedMap<Key, Origin>,
    seen: Range<Offset>,
}

struct Origin {
    /// From its last release, or else its first record.
    from: Offset,
    last_letter: Option<Offset>,
    /// The highest epoch that has claimed it.
    epoch: Option<Epoch>,
}

impl Origin {
    fn has_letters(&self) -> bool {
        self.last_letter.is_some_and(|last| self.from <= last)
    }
}

impl Needed {
    /// Returns the offset to read next, given the log's `earliest`. Starts again if retention has moved that.
    pub(crate) fn resume(&mut self, earliest: Offset) -> Offset {
        if self.seen.start != earliest {
            *self = Self { origins: SortedMap::new(), seen: earliest..earliest };
        }
        self.seen.end
    }

    /// Takes the records in log order.
    pub(crate) fn see(&mut self, stored: &Stored) {
        let at = stored.offset;
        self.seen.end = at.after();
        let new = || Origin { from: at, last_letter: None, epoch: None };
        if let Some(letter) = Letter::read(stored) {
            self.origins.get_or_insert_with((*letter.origin).clone(), new).last_letter = Some(at);
        } else if let Some((key, control)) = ControlRecord::read(stored) {
            let origin = self.origins.get_or_insert_with(key, new);
            match control {
                ControlRecord::Claimed { epoch } => origin.epoch = origin.epoch.max(Some(epoch)),
                ControlRecord::Snapshot { from, .. } if is_release(stored) => {
                    origin.from = origin.from.max(from);
                }
                _ => {}
            }
        }
    }

    /// Whether a release would free records, if the unfinished letters of `origin` start at `oldest`.
    pub(crate) fn awaits_release(&self, origin: &Key, oldest: Option<Offset>) -> bool {
        let origin = self.origins.get(origin).filter(|it| it.has_letters());
        origin.is_some_and(|it| oldest.is_none_or(|oldest| it.from < oldest))
    }

    /// Whether retention has removed the claim of `epoch`, which voids what earlier owners write.
    pub(crate) fn lacks_claim(&self, origin: &Key, epoch: Epoch) -> bool {
        self.origins.get(origin).is_none_or(|it| it.epoch < Some(epoch))
    }

    /// The source partition whose letters hold back retention, and from which offset on.
    pub(crate) fn holder(&self) -> Option<(&Key, Offset)> {
        let holding = self.origins.iter().filter(|(_, it)| it.has_letters());
        holding.map(|(key, it)| (key, it.from)).min_by_key(|(_, from)| *from)
    }

    /// The first record that must stay.
    pub(crate) fn first(&self) -> Offset {
        self.holder().map_or(self.seen.end, |(_, from)| from)
    }
}

#[cfg(test)]
mod tests {
    use super::super::letter::tests::{origin, stored};
    use super::*;
    use crate::types::{LetterKind, Timestamp};

    fn letter(origin: &Key) -> Record {
        let (source, at) = (stored(0, Record::new("a", "b")), Timestamp::from_millis(9));
        Letter::write(LetterKind::Parked, origin, Epoch::FIRST, at, &source, None, None)
    }

    fn append(needed: &mut Needed, records: impl IntoIterator<Item = Record>) {
        for record in records {
            needed.see(&stored(needed.seen.end.get(), record));
        }
    }

    #[test]
    fn letters_stay_until_their_own_subscription_releases_them() {
        let (own, other) = (origin(), Key { subscription: "other".into(), ..origin() });
        let (needed, epoch) = (&mut Needed::default(), Epoch::FIRST);
        // A claim writes a snapshot before it commits, so that releases nothing.
        let snapshot = ControlRecord::Snapshot { from: Offset::new(2), epoch }.write(&other);
        append(needed, [letter(&own), letter(&other), snapshot]);
        assert!(
            needed.awaits_release(&own, None) && !needed.awaits_release(&own, Some(Offset::ZERO))
        );
        append(needed, [release(&own, (Offset::new(3), epoch))]);
        assert_eq!(
            (needed.first(), needed.holder()),
            (Offset::new(1), Some((&other, Offset::new(1))))
        );
        assert!(!needed.awaits_release(&own, None));
    }

    #[test]
    fn a_claim_holds_nothing_back_and_is_missed_once_it_is_removed() {
        let (needed, epoch) = (&mut Needed::default(), Epoch::new(7).unwrap());
        append(needed, [ControlRecord::Claimed { epoch }.write(&origin())]);
        assert_eq!((needed.first(), needed.lacks_claim(&origin(), epoch)), (Offset::new(1), false));
        assert_eq!(needed.resume(Offset::new(1)), Offset::new(1));
        assert!(needed.lacks_claim(&origin(), epoch));
    }
}
