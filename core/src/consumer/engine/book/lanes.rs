//! Which letters are ours to look after: lanes come and go with claims, and others write into them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::super::{Engine, State};
use super::{Book, Owned, log_of, origin_of, place};
use crate::Error;
use crate::dead_letter::{ControlRecord, LoadedIndex, Spans, Uncovered};
use crate::executor::{GroupExecutor, Scope};
use crate::log::Chunk;
use crate::types::{Claim, LogId, Offset, Partition, PartitionId};

/// The minimum time between two log events about retries on one dead-letter log.
const LOG_RETRY_EVERY: Duration = Duration::from_secs(60);

impl State {
    /// The claim is ours: its groups are held as the logs of letters say.
    pub(in crate::consumer::engine) fn enter_lanes(
        &mut self,
        engine: &Engine,
        claim: Claim,
        now: Instant,
    ) {
        let Some(book) = &mut self.book else { return };
        let lanes = book.opened.remove(&claim).unwrap_or_default();
        let mut scopes = Vec::new();
        for (log, LoadedIndex { index: lane, partition: home, uncovered, .. }) in
            lanes.into_iter().enumerate()
        {
            let groups = lane.groups().map(|(group, _)| group.clone());
            scopes.extend(groups.map(|key| Scope { partition: claim.partition, key }));
            for Uncovered { kind, waits, stored, .. } in uncovered {
                if waits {
                    engine.tell_absorbed(claim, &stored, kind);
                }
            }
            let partition = place(log, claim.partition);
            book.back.assign(Claim { partition, ..claim }, &crate::Progress::default(), now);
            let owned = Owned {
                claim,
                home,
                heard: lane.claimed_at(),
                lane,
                listened: false,
                superseded: None,
                sweeping: false,
                coming: HashMap::new(),
                next: Offset::ZERO,
                notes: Vec::new(),
                noting: false,
            };
            book.lanes.insert(partition, owned);
        }
        scopes.iter().for_each(|scope| self.settle_hold(engine, scope));
    }

    /// The partition is somebody else's: what is held there is theirs to know.
    pub(in crate::consumer::engine) fn leave_lanes(&mut self, partition: PartitionId) {
        let blocked = self.blocked.extract_if(|scope| scope.partition == partition);
        blocked.for_each(|scope| self.executor.hold(&scope, None));
        let Some(book) = &mut self.book else { return };
        for (scope, _) in book.parking.extract_if(|scope, _| scope.partition == partition) {
            self.executor.hold(&scope, None);
        }
        // Held for a letter that was not written yet.
        for (_, given) in book.causes.extract_if(|(of, _), _| *of == partition) {
            self.executor.hold(&Scope { partition, key: given.group }, None);
        }
        book.too_large.retain(|scope| scope.partition != partition);
        for (scope, _) in book.doubts.extract_if(|scope, _| scope.partition == partition) {
            self.executor.hold(&scope, None);
        }
        for place in (0..book.names.len()).map(|log| place(log, partition)) {
            let Some(owned) = book.lanes.remove(&place) else { continue };
            for (group, _) in owned.lane.groups() {
                self.executor.hold(&Scope { partition, key: group.clone() }, None);
                book.back.hold(&Scope { partition: place, key: group.clone() }, None);
            }
        }
    }
}

impl Engine {
    /// The lanes of a claim were read; it is ours soon, or never.
    pub(crate) fn lanes_opened(&self, claim: Claim, lanes: Vec<LoadedIndex>) {
        if let Some(book) = &mut self.lock().book {
            // What was read for older claims of the partition is of no use any more.
            book.opened.retain(|other, _| other.partition != claim.partition);
            book.opened.insert(claim, lanes);
        }
    }

    /// Where to continue reading in each partition of a dead-letter log that has lanes of this member.
    /// `read` is what the caller was reading before.
    pub(crate) fn listen_from(&self, log: usize, read: &Spans) -> Spans {
        let (mut state, mut spans) = (self.lock(), Spans::new());
        let lanes = state.book.iter_mut().flat_map(|book| &mut book.lanes);
        for (_, owned) in lanes.filter(|(place, _)| log_of(**place) == log) {
            let mut from = read.get(&owned.home).map_or(owned.heard, |span| span.start);
            if !std::mem::replace(&mut owned.listened, true) {
                from = from.min(owned.heard);
            }
            let span = spans.entry(owned.home).or_insert(from..Offset::ZERO);
            span.start = span.start.min(from);
        }
        spans
    }

    /// This lies in a log of letters: claims of others, and what people have ordered, is news.
    pub(crate) fn heard(&self, log: usize, chunk: &Chunk) {
        self.with(|state, after| {
            let Some(book) = &mut state.book else { return };
            let mut free = Vec::new();
            let notes =
                chunk.records.iter().filter_map(|s| Some((s.offset, ControlRecord::read(s)?)));
            for (at, (key, note)) in notes {
                for source in (0..self.logs.len() as u32).map(LogId::new) {
                    let place = place(log, PartitionId::new(source, key.partition));
                    let Some(owned) = book.lanes.get_mut(&place) else { continue };
                    if *owned.lane.key != key || at <= owned.heard {
                        continue;
                    }
                    owned.heard = at;
                    match &note {
                        ControlRecord::Claimed { epoch } if *epoch > owned.claim.epoch => {
                            owned.superseded.get_or_insert(at);
                        }
                        note if note.is_command() => {
                            owned.lane.apply(at, note.clone());
                            let is_known = book.carried.is_empty()
                                && book.doubts.is_empty()
                                && book.causes.values().all(|given| given.doubt.is_none());
                            match is_known {
                                true => owned.lane.clear_deferred(),
                                false => owned.lane.defer(at, note),
                            }
                        }
                        _ => {}
                    }
                    let groups = owned.lane.settle().into_iter();
                    free.extend(groups.map(|key| Scope { partition: origin_of(place), key }));
                }
            }
            book.listened.insert((log, chunk.partition), chunk.next);
            free.iter().for_each(|scope| state.settle_hold(self, scope));
            state.dirty |= !free.is_empty();
            (after.ring, after.control) = (true, true);
        });
    }

    /// Logs that a read or a note failed and will be retried.
    pub(crate) fn log_letter_retry(&self, log: usize, error: &Error) {
        let now = self.runtime.now();
        if let Some(book) = &mut self.lock().book {
            if book.retry_logged.get(&log).is_some_and(|at| now - *at < LOG_RETRY_EVERY) {
                return;
            }
            book.retry_logged.insert(log, now);
        }
        tracing::warn!(
            subscription = &*self.subscription,
            "cannot access dead-letter log \"{}\", so redrives and failed groups wait; retrying: {error}",
            self.letters[log].info().name
        );
    }

    /// Whether all was read up to this letter: only then it is known whether it counts.
    pub(crate) fn has_heard(&self, log: usize, partition: Partition, letter: Offset) -> bool {
        let state = self.lock();
        let heard = |book: &Book| book.listened.get(&(log, partition)).copied();
        state.book.as_deref().and_then(heard).is_some_and(|heard| heard > letter)
    }
}
