//! Records that failed for good, under the engine's lock: what is to be written into a dead-letter or
//! park log, what lies there, and what comes back.
//!
//! ```text
//!  a turn fails for good ──> cause noted ──> Divert ──> moves ──(written)──> lane, terminal
//!  a group that is held  ─────────────────────┘
//!  an order in the log ──> asked ──> sweep ──> `back`, an executor of its own ──> worker ──> lane
//! ```

mod back;
mod going;
mod lanes;

use back::BACK_MAX;
pub(crate) use back::{Job, Notes};
pub(crate) use going::{Arrival, Move};

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use super::{After, Engine, State};
use crate::AbsentKey;
use crate::dead_letter::{Cause, ControlRecord, Group, LoadedIndex, PartitionIndex};
use crate::executor::{
    Chains, ChainsOptions, GroupExecutor, GroupState, Hold, Next, Revoke, Scope, Turn, TurnId,
    Verdict,
};
use crate::log::Log;
use crate::types::LetterKind;
use crate::types::{
    Budget, Checkpoint, Claim, Epoch, LogId, LogName, Offset, OneOrMany, Partition, PartitionId,
    Sequence, Stored,
};

/// A subscription has fewer logs than this.
const LOGS: u32 = 1 << 16;

const BACK: u32 = Turn::REDRIVEN;

/// What is known of letters. Only where a policy has a log.
pub(super) struct Book {
    /// The logs of letters, by their number.
    names: Vec<LogName>,
    /// By the log of letters and the partition that they come from; see [`place`].
    lanes: HashMap<PartitionId, Owned>,
    /// Lanes of claims that are not ours yet.
    opened: HashMap<Claim, Vec<LoadedIndex>>,
    /// Why a record is to be moved; until it is.
    causes: HashMap<(PartitionId, Offset), Given>,
    moves: Vec<Move>,
    /// Groups that hold too much, and go to this log, from the next record on.
    parking: HashMap<Scope, usize>,
    /// Turns whose records are being written.
    carried: HashMap<TurnId, PartitionId>,
    /// Since when `carried` has been at its limit.
    congested_since: Option<Instant>,
    /// Groups whose next record no log of letters takes, since it is too large.
    too_large: HashSet<Scope>,
    /// Groups of which a letter may have been written, and nobody knows. Their next record goes there.
    doubts: HashMap<Scope, Doubt>,
    /// What comes back waits its turn here.
    back: Chains,
    /// Of open turns of `back`: which letter they run.
    homes: HashMap<TurnId, Home>,
    /// Logs of letters that fail, and were told of.
    failing: HashSet<usize>,
    /// When a retried read or note was last logged, by dead-letter log.
    retry_logged: HashMap<usize, Instant>,
    /// Somebody who brings letters back waits for turns to end.
    awaits_turns: bool,
    /// Or for room.
    awaits_room: bool,
    /// How far each partition of each log of letters was listened to.
    listened: HashMap<(usize, Partition), Offset>,
}

#[derive(Debug)]
struct Home {
    place: PartitionId,
    epoch: Epoch,
    group: Group,
    at: Offset,
    /// As which number it comes back.
    number: Offset,
}

/// Where a letter that comes back has come from: its record's place in its own log, and where it lies.
#[derive(Clone, Copy, Debug)]
struct Origin {
    offset: Offset,
    sequence: Option<Sequence>,
    letter: Offset,
}

struct Owned {
    claim: Claim,
    lane: PartitionIndex,
    /// In which partition of its log it lies.
    home: Partition,
    /// Notes up to here were read.
    heard: Offset,
    /// Somebody listens from where it begins.
    listened: bool,
    /// Another member has claimed it here: what we write behind is void.
    superseded: Option<Offset>,
    sweeping: bool,
    /// Letters that come back, by the numbers that they have meanwhile.
    coming: HashMap<Offset, Origin>,
    /// The number of the next letter that comes back.
    next: Offset,
    notes: Vec<ControlRecord>,
    /// Others are on their way, and those must be there before these.
    noting: bool,
}

#[derive(Clone, Debug)]
struct Given {
    group: Group,
    kind: LetterKind,
    log: usize,
    cause: Cause,
    /// Its letter may be there already, from this place on.
    doubt: Option<Offset>,
}

/// A letter that may be there, and its group waits until that is known.
#[derive(Clone, Debug)]
struct Doubt {
    log: usize,
    kind: LetterKind,
    cause: Option<Cause>,
    /// Not before this place.
    from: Offset,
    /// The last record of which it is not known.
    upto: Offset,
}

/// A lane among those of all logs of letters, in the words of an executor.
const fn place(log: usize, partition: PartitionId) -> PartitionId {
    let log = LogId::new(partition.log.get() + log as u32 * LOGS);
    PartitionId::new(log, partition.partition)
}

const fn log_of(place: PartitionId) -> usize {
    (place.log.get() / LOGS) as usize
}

const fn origin_of(place: PartitionId) -> PartitionId {
    PartitionId::new(LogId::new(place.log.get() % LOGS), place.partition)
}

/// Whether this is a turn of what comes back.
pub(super) const fn is_back(id: TurnId) -> bool {
    id.index & BACK != 0
}

const fn hold_of(kind: LetterKind) -> Option<Hold> {
    match kind {
        LetterKind::Dead => None,
        LetterKind::Cascaded => Some(Hold::Cascading),
        LetterKind::Parked => Some(Hold::Parked),
    }
}

impl Book {
    pub(super) fn new(logs: &[Arc<dyn Log>], seed: Option<u64>) -> Self {
        let mut options = ChainsOptions::new()
            .budget(Budget::MAX)
            .absent_key(AbsentKey::Serial)
            .rereadable(false);
        if let Some(seed) = seed {
            options = options.seed((!seed, seed.rotate_left(17)));
        }
        Self {
            names: logs.iter().map(|log| log.info().uuid.into()).collect(),
            lanes: HashMap::new(),
            opened: HashMap::new(),
            causes: HashMap::new(),
            moves: Vec::new(),
            parking: HashMap::new(),
            carried: HashMap::new(),
            congested_since: None,
            too_large: HashSet::new(),
            doubts: HashMap::new(),
            back: Chains::new(options),
            homes: HashMap::new(),
            failing: HashSet::new(),
            retry_logged: HashMap::new(),
            awaits_turns: false,
            awaits_room: false,
            listened: HashMap::new(),
        }
    }

    /// Whether less is held than this share of what may be read ahead.
    fn has_room(&self, share: u64) -> bool {
        let held = self.back.load().held;
        held.records < BACK_MAX.records / share && held.bytes < BACK_MAX.bytes / share
    }

    /// Nothing comes back, and nothing is about to.
    fn is_quiet(&self) -> bool {
        self.lanes.values().all(|owned| !owned.lane.is_busy())
    }

    /// The next letter whose turn has come, as the record that it was.
    fn next(&mut self, now: Instant) -> Next {
        loop {
            let turn = match self.back.next(now) {
                Next::Run(turn) => turn,
                Next::Divert(turn) => {
                    // Its group has failed again: it stays where it lies.
                    let scope = Scope { partition: turn.partition(), key: turn.group().cloned() };
                    if let Some(owned) = self.lanes.get_mut(&scope.partition) {
                        owned.coming.remove(&turn.offset());
                    }
                    self.back.complete(turn.id(), Verdict::done(1), now);
                    if self.back.explain(&scope).is_none() {
                        self.back.hold(&scope, None);
                    }
                    continue;
                }
                Next::Idle { until } => return Next::Idle { until },
                // It keeps every body, and has no limit.
                Next::Load { .. } | Next::Commit(_) => return Next::Idle { until: None },
            };
            let (place, number) = (turn.partition(), turn.offset());
            let origin = self.lanes.get(&place).and_then(|owned| owned.coming.get(&number));
            let Some(Origin { offset, sequence, letter: at }) = origin.copied() else {
                // Its lane is gone, and its claim about to be.
                self.back.complete(turn.id(), Verdict::done(1), now);
                continue;
            };
            let stored = Stored { offset, sequence, ..turn.record().clone() };
            let id = TurnId { index: turn.id().index | BACK, ..turn.id() };
            let group = turn.group().cloned();
            self.homes.insert(id, Home { place, epoch: turn.epoch(), group, at, number });
            let claim = Claim { partition: origin_of(turn.partition()), epoch: turn.epoch() };
            let attempt = turn.attempt().try_into().unwrap_or(std::num::NonZeroU32::MIN);
            return Next::Run(Turn::new(id, claim, attempt, OneOrMany::One(stored)));
        }
    }

    /// The lane that keeps the later records of a group.
    fn keeper(&self, logs: usize, scope: &Scope) -> Option<(usize, LetterKind)> {
        (0..logs).find_map(|log| {
            let owned = self.lanes.get(&place(log, scope.partition))?;
            Some((log, owned.lane.holds(&scope.key)?))
        })
    }

    /// What the next commit of the partition records about each dead-letter log.
    pub(super) fn checkpoints(&mut self, partition: PartitionId) -> Vec<Checkpoint> {
        let checkpoint = |(number, log): (usize, &LogName)| {
            let Owned { claim, lane, home, .. } = self.lanes.get_mut(&place(number, partition))?;
            Some(Checkpoint {
                log: *log,
                epoch: claim.epoch,
                partition: *home,
                oldest: lane.oldest(),
            })
        };
        self.names.iter().enumerate().filter_map(checkpoint).collect()
    }

    /// Whether a group that was parked to make room is still on its way, with a head below this one.
    pub(super) fn leaves_below(
        &self,
        executor: &dyn GroupExecutor,
        partition: PartitionId,
        head: Offset,
    ) -> bool {
        let parking = self.parking.keys().filter(|scope| scope.partition == partition);
        parking.filter_map(|scope| executor.explain(scope)).any(|explain| {
            // One that no log takes is blocked, and stays.
            explain.head < head && explain.state != GroupState::Held(Hold::Blocked)
        })
    }

    /// The same group in every lane of its partition.
    fn everywhere(scope: &Scope, logs: usize) -> impl Iterator<Item = Scope> {
        let key = scope.key.clone();
        (0..logs).map(move |log| Scope { partition: place(log, scope.partition), key: key.clone() })
    }

    /// Whether letters of the group come back, or are about to.
    fn comes_back(&self, logs: usize, scope: &Scope) -> bool {
        Self::everywhere(scope, logs).any(|Scope { partition, key }| {
            self.lanes.get(&partition).is_some_and(|owned| owned.lane.is_redriving(&key))
        })
    }
}

impl State {
    /// What to run next: what comes back before what is new.
    #[inline]
    pub(super) fn next(&mut self, now: Instant) -> Next {
        if let Some(book) = &mut self.book {
            let back = book.next(now);
            let Next::Idle { until } = back else { return back };
            return match (self.executor.next(now), until) {
                (Next::Idle { until: Some(other) }, Some(until)) => {
                    Next::Idle { until: Some(other.min(until)) }
                }
                (Next::Idle { until: None }, until) => Next::Idle { until },
                (next, _) => next,
            };
        }
        self.executor.next(now)
    }

    /// Nothing more starts of the claim. How many turns of it are open.
    pub(super) fn revoke(&mut self, claim: Claim, how: Revoke) -> usize {
        let back = self.book.as_mut().map_or(0, |book| {
            let places = (0..book.names.len()).map(|log| place(log, claim.partition));
            let own = places.filter(|place| book.lanes.contains_key(place));
            own.map(|partition| book.back.revoke(Claim { partition, ..claim }, how)).sum()
        });
        self.executor.revoke(claim, how) + back
    }

    /// Turns that are open, whichever way they came.
    pub(super) fn open(&self) -> usize {
        self.executor.load().open + self.book.as_ref().map_or(0, |book| book.back.load().open)
    }

    /// Keeps a group as all that is known of it demands, or lets it go.
    pub(super) fn settle_hold(&mut self, engine: &Engine, scope: &Scope) {
        let logs = engine.letters.len();
        if self.book.as_mut().is_some_and(|book| book.too_large.remove(scope)) {
            self.count_blocked();
        }
        let hold = self.book.as_ref().and_then(|book| {
            // First it must be known where its record is.
            if let Some(doubt) = book.doubts.get(scope) {
                return hold_of(doubt.kind);
            }
            if book.comes_back(logs, scope) {
                return Some(Hold::Blocked);
            }
            // Its head may have failed, and wait for its way into a log.
            let head = self.executor.explain(scope).map(|explain| (scope.partition, explain.head));
            let given = head.and_then(|head| hold_of(book.causes.get(&head)?.kind));
            let parking = book.parking.contains_key(scope).then_some(Hold::Parked);
            given.or(parking).or_else(|| hold_of(book.keeper(logs, scope)?.1))
        });
        let hold = if self.blocked.contains(scope) { Some(Hold::Blocked) } else { hold };
        self.executor.hold(scope, hold);
    }

    /// The last turn of one executor has ended; the other one may have some.
    pub(super) fn report_if_drained(&mut self, claim: Claim, after: &mut After) {
        if self.book.is_none() || self.revoke(claim, Revoke::Drain) == 0 {
            let drained = self.drained(claim.partition, 0);
            self.report(drained, after);
        }
    }

    /// Turns have ended; whether somebody who brings letters back waited for that. Who still has to wait
    /// says so again.
    pub(super) fn take_awaited(&mut self) -> bool {
        let Some(book) = &mut self.book else { return false };
        let turns = std::mem::take(&mut book.awaits_turns);
        // Not for each single letter.
        let room = book.awaits_room && book.has_room(2);
        book.awaits_room &= !room;
        turns || room
    }

    /// Groups that wait for a person, since no log of letters takes their next record.
    pub(super) fn too_large(&self) -> impl Iterator<Item = &Scope> {
        self.book.iter().flat_map(|book| &book.too_large)
    }

    /// Updates the number of groups that a policy or an oversized dead letter blocks.
    pub(super) fn count_blocked(&mut self) {
        let too_large = self.too_large().filter(|scope| !self.blocked.contains(scope)).count();
        self.summary.groups_blocked = self.blocked.len() + too_large;
    }

    /// Nothing comes back, and nothing is being moved; of what is moved behind the end nobody waits for the last.
    pub(super) fn letters_are_quiet(&self) -> bool {
        let is_still = |book: &Book| self.at_end || book.carried.is_empty();
        self.book.as_ref().is_none_or(|book| is_still(book) && book.is_quiet())
    }
}
