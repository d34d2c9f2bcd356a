//! Builds the events for the [`Observer`]. Their order is a public contract, so events that follow from a
//! state change are emitted under the engine lock.

use super::attempt::{Ended, Running};
use super::config::Config;
use crate::controls::handover::Name;
use crate::log::Chunk;
use crate::observe::{Asked, CommitEnd, Holding, NUMBER_HEADER, Observed, Observer, Spot, TurnEnd};
use crate::types::{Claim, GroupKey, LetterKind, Offset, Progress, Stored};

/// Emits the events of one claim.
pub(crate) struct Events<'a> {
    observer: &'a dyn Observer,
    holding: Holding<'a>,
}

/// Calls `emit` if the consumer has an observer.
#[inline]
pub(crate) fn observe(config: &Config, claim: Claim, emit: impl FnOnce(&Events<'_>)) {
    let Some(observer) = config.options.observing.get() else { return };
    let holding = Holding {
        subscription: &config.subscription,
        log: config.log_uuid(claim.partition),
        partition: claim.partition.partition,
        epoch: claim.epoch,
    };
    emit(&Events { observer, holding });
}

/// Call this before a group of that handover can start.
pub(crate) fn handover_expired(config: &Config, Name { place, epoch }: Name) {
    if let Some(observer) = config.options.observing.get()
        && config.reads_log(place.log)
    {
        let subscription = &config.subscription;
        let holding = Holding { subscription, log: place.log, partition: place.partition, epoch };
        observer.observe(&Observed::HandoverExpired { holding });
    }
}

/// Marks the start of a request to the store.
pub(crate) fn asking(config: &Config) -> Asked {
    config.options.observing.get().map_or_else(Asked::default, Observer::asking)
}

impl Events<'_> {
    pub(crate) fn owned(&self, asked: Asked) {
        self.observer.observe(&Observed::Owned { holding: self.holding, asked });
    }

    pub(crate) fn dropped(&self, drained: bool) {
        self.observer.observe(&Observed::Dropped { holding: self.holding, drained });
    }

    pub(crate) fn handed_over(&self) {
        self.observer.observe(&Observed::HandedOver { holding: self.holding });
    }

    pub(crate) fn moved(&self, to: Offset) {
        self.observer.observe(&Observed::Moved { holding: self.holding, to });
    }

    pub(crate) fn admitted(&self, chunk: &Chunk) {
        chunk.records.iter().for_each(|stored| self.stored(stored));
    }

    /// Call this before the handler gets the turn.
    pub(crate) fn began(&self, running: &Running) {
        let (holding, attempt) = (self.holding, running.attempt);
        let spot = self.spot(running.offset, running.group.as_ref());
        if running.id.is_redrive() && attempt == 1 {
            self.observer.observe(&Observed::Returned { holding, spot });
        }
        self.observer.observe(&Observed::Began { holding, spot, attempt });
    }

    /// Call this before the executor gets the verdict. The records of a batch begin and end one after
    /// the other, up to the first that is not done.
    pub(crate) fn ended(&self, running: &Running, ended: &Ended) {
        let holding = self.holding;
        for index in 0..=running.rest.len() as u32 {
            let spot = self.spot(running.offset_of(index), running.group.as_ref());
            let attempt = if index == 0 { running.attempt } else { 1 };
            let done = index < ended.verdict.terminal;
            if index > 0 {
                // The handler has not seen the records that a success leaves over.
                if !done && ended.end == TurnEnd::Done {
                    return;
                }
                self.observer.observe(&Observed::Began { holding, spot, attempt });
            }
            let end = if done { TurnEnd::Done } else { ended.end };
            self.observer.observe(&Observed::Ended { holding, spot, attempt, end });
            if !done {
                return;
            }
        }
    }

    pub(crate) fn skipped(&self, offset: Offset, group: Option<&GroupKey>, why: &str) {
        let (holding, spot) = (self.holding, self.spot(offset, group));
        self.observer.observe(&Observed::Skipped { holding, spot, why });
    }

    /// The record is in a dead-letter log.
    pub(crate) fn removed(
        &self,
        offset: Offset,
        group: Option<&GroupKey>,
        kind: LetterKind,
        why: &str,
    ) {
        let (holding, spot) = (self.holding, self.spot(offset, group));
        self.observer.observe(&Observed::Removed { holding, spot, kind, why });
    }

    /// An earlier owner wrote the dead letter, and may have crashed before it emitted the event.
    pub(crate) fn absorbed(&self, stored: &Stored, kind: LetterKind) {
        self.stored(stored);
        self.removed(stored.offset, stored.key(), kind, "was moved before");
    }

    pub(crate) fn committed(&self, progress: &Progress, end: CommitEnd, asked: Asked) {
        self.observer.observe(&Observed::Committed { holding: self.holding, progress, end, asked });
    }

    fn stored(&self, stored: &Stored) {
        let spot = self.spot(stored.offset, stored.key());
        self.observer.observe(&Observed::Stored { spot, number: number_of(stored) });
    }

    const fn spot<'a>(&self, offset: Offset, group: Option<&'a GroupKey>) -> Spot<'a> {
        Spot { log: self.holding.log, partition: self.holding.partition, offset, group }
    }
}

/// The number that an observed producer gave the record.
fn number_of(stored: &Stored) -> Option<u64> {
    let mut headers = stored.headers().iter();
    let value = headers.find(|(name, _)| *name == NUMBER_HEADER)?.1?;
    std::str::from_utf8(value).ok()?.parse().ok()
}
