//! Finds records that crash the process, and passes them to the failure policy.
//!
//! ```text
//!  claim after an unclean stop
//!     └─> turns are marked, many per commit ─> run ─> finish: the mark is removed
//!                                               └─> crash: the marked records are suspects
//!     ┌─────────────────────────────────────────────────────────────────────────────┘
//!     └─> a suspect is marked again ─> runs alone ─> finishes: the mark is removed
//!                                          └─> crash: repeat, up to the limit; then the policy
//! ```
//!
//! The guard sits between the executor and the workers. Turns are [offered](CrashGuard::offer),
//! [steps](CrashGuard::step) say which may start, and marks are stored with the regular
//! [snapshots](CrashGuard::snapshot). While it is [idle](CrashGuard::is_idle), turns bypass it.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::Error;
use crate::executor::TurnId;
use crate::runtime::later;
use crate::types::{Checkpoint, Claim, Marks, Offset, PartitionId, Progress};

/// The most records that are marked and run concurrently. After a crash they run one at a time.
const MARKED_MAX: usize = 64;
/// How long a suspect waits for other turns to end, and then how long it excludes them. The limit keeps a
/// suspect that hangs from stopping the consumer.
pub(super) const ISOLATION_MAX: Duration = Duration::from_secs(10);

pub(super) struct CrashGuard<T> {
    /// A record that was running during this many crashes is not run again.
    crashes_max: u32,
    marked_max: usize,
    /// The bytes reserved for marks in a store that limits the size of progress.
    reserve: usize,
    claims: HashMap<PartitionId, Guarded>,
    /// The claims whose turns must be offered.
    active: HashSet<PartitionId>,
    /// Turns that may not start before their marks are durable.
    waiting: VecDeque<Waiting<T>>,
    /// Marked records that are running.
    running: HashMap<TurnId, Marked>,
    suspect: Option<Suspect<T>>,
    /// The guard was disabled for a claim, and the workers have not been woken yet.
    disabled: bool,
    /// Whether a marked record was the first unfinished one of its group.
    marks_heads: bool,
}

/// A claimed partition.
struct Guarded {
    claim: Claim,
    marks: Marks,
    /// The stored progress, and whether it records that turns may be running.
    durable: Progress,
    open: bool,
    /// Stands in for the marks in the executor, so that it reserves their size.
    placeholder: Bytes,
    unverified: Option<Unverified>,
    /// Passed to the policy under this claim. If an operator releases such a record, it runs.
    exhausted: HashSet<Offset>,
    /// Snapshot numbers: the last taken, the last durable, and the last that a turn waits for.
    made: u64,
    acked: u64,
    awaited: u64,
    /// Whether the last snapshot records that turns may be running.
    made_open: bool,
}

/// Records that may have been running when the last owner crashed.
struct Unverified {
    /// The end of the log at the claim.
    below: Offset,
    /// An upper bound for those that have not succeeded since.
    left: u64,
}

struct Waiting<T> {
    id: TurnId,
    claim: Claim,
    offset: Offset,
    turn: T,
    /// The number of the snapshot that has its mark.
    ticket: Option<u64>,
}

struct Marked {
    claim: Claim,
    offset: Offset,
    /// It ran for longer than its isolation, or than a suspect waited for it.
    overran: bool,
}

/// A suspect that runs, or is about to run, with no other turn in the process.
struct Suspect<T> {
    id: TurnId,
    claim: Claim,
    offset: Offset,
    /// `None` once it has started.
    turn: Option<T>,
    phase: Phase,
    ticket: Option<u64>,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Waiting for other turns to end.
    Draining {
        until: Instant,
    },
    /// Waiting for its mark to be committed.
    Marking,
    Running {
        until: Instant,
    },
    /// Waiting for the removal of its mark to be committed, so that the next crash is not counted against
    /// it.
    Unmarking,
}

/// The decision about a turn that the executor wants to run.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Offered<T> {
    Start(T),
    /// Kept until its mark is durable, or until it is isolated.
    Kept,
    /// It was running during this many crashes, and goes to the policy.
    Exhausted(T, u32),
}

/// What to do now.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<T> {
    Start(T),
    /// Nothing starts before a commit, the end of a turn, or this time.
    Wait(Option<Instant>),
    /// Nothing starts before a commit, which is due now.
    Commit,
    /// Ask the executor.
    Take,
}

impl<T> CrashGuard<T> {
    /// `attempts` is the number of crashes allowed per record, and at least two: the first is shared with
    /// every record that ran beside it.
    pub(super) fn new(attempts: u32, progress_bytes_max: Option<usize>, logs: usize) -> Self {
        // Marks get a quarter of the progress. Earlier suspects can double their number.
        let fits = progress_bytes_max.map_or(MARKED_MAX, |max| max / 4 / Marks::bytes_max(2, 0));
        let marked_max = fits.clamp(1, MARKED_MAX);
        // Checkpoints are usually far below their bound, which a very small store cannot afford.
        let checkpoints = (Checkpoint::BYTES_MAX * logs).min(progress_bytes_max.unwrap_or(0) / 8);
        Self {
            crashes_max: attempts.max(2),
            marked_max,
            reserve: Marks::bytes_max(2 * marked_max, logs) + checkpoints,
            claims: HashMap::new(),
            active: HashSet::new(),
            waiting: VecDeque::new(),
            running: HashMap::new(),
            suspect: None,
            disabled: false,
            marks_heads: true,
        }
    }

    /// Whether turns run the newest record of their group instead of the first.
    pub(super) fn for_newest(self, keeps_newest: bool) -> Self {
        Self { marks_heads: !keeps_newest, ..self }
    }

    /// Whether turns may start without being offered.
    pub(super) fn is_idle(&self) -> bool {
        self.active.is_empty() && self.waiting.is_empty() && self.suspect.is_none()
    }

    /// Whether a suspect needs the process-wide suspect lease.
    pub(super) const fn is_isolating(&self) -> bool {
        match &self.suspect {
            Some(suspect) => !matches!(suspect.phase, Phase::Draining { .. }),
            None => false,
        }
    }

    /// The turns that have not started, and whether each is the suspect.
    pub(super) fn kept(&self) -> impl DoubleEndedIterator<Item = (&T, bool)> {
        let suspect = self.suspect.iter().filter_map(|it| Some((it.turn.as_ref()?, true)));
        self.waiting.iter().map(|it| (&it.turn, false)).chain(suspect)
    }

    /// Guards a new claim, and returns the progress for the executor. The caller must request a commit.
    /// `end` is the end of the log; up to `records` were running or uncommitted when the last owner stopped.
    pub(super) fn claimed(
        &mut self,
        claim: Claim,
        progress: &Progress,
        end: Option<Offset>,
        records: u64,
        limited: bool,
    ) -> Result<Progress, Error> {
        let mut marks = Marks::from_bytes(&progress.other_marks())?;
        let is_finished = finished_in(progress, self.marks_heads);
        marks.suspects.retain(|offset, _| !is_finished(*offset));
        while marks.suspects.len() >= 2 * self.marked_max {
            // After many crashes, forget the weakest suspects. They are marked again when they run.
            let Some(least) = marks.suspects.iter().min_by_key(|(_, crashes)| **crashes) else {
                break;
            };
            let least = *least.0;
            marks.suspects.remove(&least);
        }
        let open = marks.open;
        let below = end.filter(|end| open && progress.next < *end);
        marks.open = true;
        let reserve = if limited { self.reserve } else { 0 };
        let placeholder = Bytes::from(vec![0; reserve]);
        let guarded = Guarded {
            claim,
            marks,
            durable: progress.clone(),
            open,
            placeholder: placeholder.clone(),
            unverified: below.map(|below| Unverified { below, left: records.max(1) }),
            exhausted: HashSet::new(),
            made: 0,
            acked: 0,
            // The first snapshot is always committed: it covers the dead letters of the last owner.
            awaited: 1,
            made_open: open,
        };
        self.claims.insert(claim.partition, guarded);
        self.update_active(claim.partition);
        Ok(progress.with_other_marks(&placeholder))
    }

    /// Decides about a turn of one record. Not called while [idle](Self::is_idle).
    pub(super) fn offer(
        &mut self,
        (id, claim, offset): (TurnId, Claim, Offset),
        turn: T,
        now: Instant,
    ) -> Offered<T> {
        let Some(guarded) = find(&mut self.claims, claim) else { return Offered::Start(turn) };
        let crashes = guarded.marks.suspects.get(&offset).copied().unwrap_or(0);
        if crashes >= self.crashes_max && guarded.exhausted.insert(offset) {
            return Offered::Exhausted(turn, crashes);
        }
        if crashes > 0 {
            let phase = Phase::Draining { until: later(now, ISOLATION_MAX) };
            self.suspect =
                Some(Suspect { id, claim, offset, turn: Some(turn), phase, ticket: None });
            return Offered::Kept;
        }
        if guarded.open && !guarded.is_unverified(offset) {
            return Offered::Start(turn);
        }
        self.waiting.push_back(Waiting { id, claim, offset, turn, ticket: None });
        Offered::Kept
    }

    /// The next thing to do. `open` counts all open turns, including those kept here. `enter` takes the
    /// suspect lease, or returns when its holder times out.
    pub(super) fn step(
        &mut self,
        now: Instant,
        open: usize,
        enter: impl FnOnce() -> Result<(), Instant>,
    ) -> Step<T> {
        let durable =
            |waiting: &Waiting<T>| is_durable(&self.claims, waiting.claim, waiting.ticket);
        if let Some(at) = self.waiting.iter().position(durable)
            && let Some(Waiting { id, claim, offset, turn, .. }) = self.waiting.remove(at)
        {
            self.begins(id, claim, offset);
            return Step::Start(turn);
        }
        let kept =
            self.waiting.len() + self.running.values().filter(|marked| marked.overran).count();
        if let Some(suspect) = &mut self.suspect {
            match suspect.phase {
                Phase::Draining { until } => {
                    // `open` includes the suspect itself.
                    if (open > kept + 1 || !self.waiting.is_empty()) && now < until {
                        return Step::Wait(Some(until));
                    }
                    // The next suspect need not wait for those that are still running.
                    self.running.values_mut().for_each(|marked| marked.overran = true);
                    if let Err(at) = enter() {
                        return Step::Wait(Some(at));
                    }
                    suspect.phase = Phase::Marking;
                    return Step::Commit;
                }
                Phase::Marking if is_durable(&self.claims, suspect.claim, suspect.ticket) => {
                    suspect.phase = Phase::Running { until: later(now, ISOLATION_MAX) };
                    suspect.ticket = None;
                    let (id, claim, offset) = (suspect.id, suspect.claim, suspect.offset);
                    if let Some(turn) = suspect.turn.take() {
                        self.begins(id, claim, offset);
                        return Step::Start(turn);
                    }
                }
                Phase::Marking => return Step::Wait(None),
                Phase::Running { until } if now < until => return Step::Wait(Some(until)),
                Phase::Running { .. } => {
                    if let Some(marked) = self.running.get_mut(&suspect.id) {
                        marked.overran = true;
                    }
                }
                Phase::Unmarking if !is_durable(&self.claims, suspect.claim, suspect.ticket) => {
                    return Step::Wait(None);
                }
                Phase::Unmarking => {}
            }
            self.suspect = None;
        }
        if self.waiting.len() + self.running.len() >= self.marked_max {
            return Step::Wait(None);
        }
        Step::Take
    }

    fn begins(&mut self, id: TurnId, claim: Claim, offset: Offset) {
        let guarded = find(&mut self.claims, claim);
        if guarded.is_some_and(|guarded| guarded.marks.suspects.contains_key(&offset)) {
            self.running.insert(id, Marked { claim, offset, overran: false });
        }
    }

    /// A turn has ended without a crash. Returns true if a commit is due now.
    pub(super) fn ended(&mut self, id: TurnId, done: bool) -> bool {
        if self.running.is_empty() {
            return false;
        }
        let Some(Marked { claim, offset, .. }) = self.running.remove(&id) else { return false };
        if let Some(guarded) = find(&mut self.claims, claim) {
            guarded.survived(offset, done);
        }
        self.update_active(claim.partition);
        match &mut self.suspect {
            Some(suspect) if suspect.id == id => {
                suspect.phase = Phase::Unmarking;
                true
            }
            _ => false,
        }
    }

    /// Sets the state of the claim's dead-letter logs for the next snapshot.
    pub(super) fn set_checkpoints(&mut self, claim: Claim, checkpoints: Vec<Checkpoint>) {
        if let Some(guarded) = find(&mut self.claims, claim) {
            let holding = checkpoints.iter().filter(|checkpoint| checkpoint.oldest.held.is_some());
            guarded.marks.letters = holding.map(|checkpoint| checkpoint.log).collect();
            guarded.marks.checkpoints =
                Some(if guarded.is_disabled() { Vec::new() } else { checkpoints });
        }
    }

    /// Makes the next snapshot return progress even if nothing has changed.
    pub(super) fn require_snapshot(&mut self, claim: Claim) {
        if let Some(guarded) = find(&mut self.claims, claim) {
            guarded.awaited = guarded.made + 1;
        }
    }

    /// The progress to commit: `new` or the durable one, with the marks that turns wait for. `drained`: the
    /// claim has no open turns and starts no more.
    pub(super) fn snapshot(
        &mut self,
        claim: Claim,
        new: Option<Progress>,
        drained: bool,
        fits: impl Fn(&Progress) -> bool,
    ) -> Option<Progress> {
        let Some(guarded) = find(&mut self.claims, claim) else { return new.filter(fits) };
        if let Some(new) = &new {
            let is_finished = finished_in(new, self.marks_heads);
            guarded.marks.suspects.retain(|offset, _| !is_finished(*offset));
            guarded.unverified.take_if(|unverified| unverified.below <= new.next);
        }
        guarded.made += 1;
        for waiting in self.waiting.iter_mut().filter(|w| w.claim == claim && w.ticket.is_none()) {
            if guarded.is_unverified(waiting.offset) {
                if guarded.marks.suspects.len() >= 2 * self.marked_max {
                    continue;
                }
                guarded.marks.suspects.insert(waiting.offset, 1);
            }
            waiting.ticket = guarded.issue_ticket();
        }
        if let Some(suspect) = &mut self.suspect
            && suspect.claim == claim
            && suspect.ticket.is_none()
        {
            if let Phase::Marking = suspect.phase {
                let crashes = guarded.marks.suspects.entry(suspect.offset).or_default();
                *crashes = crashes.saturating_add(1);
            }
            if let Phase::Marking | Phase::Unmarking = suspect.phase {
                suspect.ticket = guarded.issue_ticket();
            }
        }
        guarded.made_open = guarded.marks.open && !drained;
        let mut marks = guarded.marks.clone();
        marks.open = guarded.made_open;
        let next = new.as_ref().unwrap_or(&guarded.durable).next;
        for checkpoint in marks.checkpoints.iter_mut().flatten() {
            checkpoint.replay = checkpoint.replay.and_then(|replay| replay.after(next));
        }
        let marks = marks.to_bytes();
        let unchanged = guarded.awaited <= guarded.acked && marks == guarded.durable.other_marks();
        let new = new.map(|new| new.with_other_marks(&marks));
        if new.as_ref().is_some_and(&fits) {
            return new;
        }
        if unchanged {
            return None;
        }
        let old = guarded.durable.with_other_marks(&marks);
        if fits(&old) {
            return Some(old);
        }
        // The marks exceed the size limit of the store, so the claim runs unguarded.
        guarded.disable();
        let new = new.map(|new| new.with_other_marks(&guarded.marks.to_bytes()));
        if let Some(Suspect { id, claim, offset, turn: Some(turn), .. }) =
            self.suspect.take_if(|suspect| suspect.claim == claim)
        {
            self.waiting.push_back(Waiting { id, claim, offset, turn, ticket: None });
        }
        // No snapshot will have their marks.
        for waiting in self.waiting.iter_mut().filter(|waiting| waiting.claim == claim) {
            waiting.ticket = Some(0);
        }
        self.disabled = true;
        self.update_active(claim.partition);
        new.filter(fits)
    }

    /// Returns true once after a snapshot let waiting turns start without a commit.
    pub(super) const fn take_disabled(&mut self) -> bool {
        std::mem::replace(&mut self.disabled, false)
    }

    /// A snapshot is durable. Returns it as the executor knows it.
    pub(super) fn committed(&mut self, claim: Claim, progress: &Progress) -> Option<Progress> {
        let guarded = find(&mut self.claims, claim)?;
        guarded.durable = progress.clone();
        guarded.open = guarded.made_open || guarded.is_disabled();
        guarded.acked = guarded.acked.max(guarded.made);
        let bare = progress.with_other_marks(&guarded.placeholder);
        self.update_active(claim.partition);
        Some(bare)
    }

    /// Returns the turns that wait here for a partition that is draining or lost. They have not run.
    pub(super) fn cancel_waiting(&mut self, partition: PartitionId) -> Vec<T> {
        let mut back = Vec::new();
        let (of, others): (VecDeque<_>, _) =
            self.waiting.drain(..).partition(|waiting| waiting.claim.partition == partition);
        self.waiting = others;
        for Waiting { claim, offset, turn, ticket, .. } in of {
            if let (Some(guarded), Some(_)) = (find(&mut self.claims, claim), ticket) {
                guarded.survived(offset, false);
            }
            back.push(turn);
        }
        if let Some(suspect) =
            self.suspect.take_if(|a| a.claim.partition == partition && a.turn.is_some())
        {
            if let (Some(guarded), Some(_)) =
                (find(&mut self.claims, suspect.claim), suspect.ticket)
            {
                guarded.survived(suspect.offset, false);
            }
            back.extend(suspect.turn);
        }
        self.update_active(partition);
        back
    }

    /// The claim has ended, even if turns of it are still running.
    pub(super) fn release(&mut self, partition: PartitionId) {
        self.claims.remove(&partition);
        self.running.retain(|_, marked| marked.claim.partition != partition);
        self.suspect.take_if(|suspect| suspect.claim.partition == partition);
        self.update_active(partition);
    }

    fn update_active(&mut self, partition: PartitionId) {
        if self.claims.get(&partition).is_some_and(|guarded| !guarded.is_idle()) {
            self.active.insert(partition);
        } else {
            self.active.remove(&partition);
        }
    }
}

impl Guarded {
    fn is_idle(&self) -> bool {
        self.open && self.unverified.is_none() && self.marks.suspects.is_empty()
    }

    fn is_unverified(&self, offset: Offset) -> bool {
        self.unverified.as_ref().is_some_and(|unverified| offset < unverified.below)
    }

    /// The number of the current snapshot, which must now be committed.
    const fn issue_ticket(&mut self) -> Option<u64> {
        self.awaited = self.made;
        Some(self.made)
    }

    /// A marked record did not crash the process. If it is not done, its earlier crashes still count.
    fn survived(&mut self, offset: Offset, done: bool) {
        if done {
            self.marks.suspects.remove(&offset);
            self.unverified.take_if(|unverified| {
                unverified.left -= u64::from(offset < unverified.below);
                unverified.left == 0
            });
        } else if let Some(crashes) = self.marks.suspects.get_mut(&offset) {
            *crashes -= 1;
            if *crashes == 0 {
                self.marks.suspects.remove(&offset);
            }
        }
    }

    fn disable(&mut self) {
        self.marks.open = false;
        self.marks.suspects.clear();
        self.marks.checkpoints = Some(Vec::new());
        self.unverified = None;
        (self.open, self.acked) = (true, u64::MAX);
    }

    /// For the rest of the claim, no turn waits for a mark.
    const fn is_disabled(&self) -> bool {
        self.acked == u64::MAX
    }
}

/// Returns a test for whether a marked record is finished.
fn finished_in(progress: &Progress, is_head: bool) -> impl Fn(Offset) -> bool {
    let covers_head = is_head.then(|| progress.covers_heads());
    move |offset| covers_head.as_ref().map_or_else(|| progress.covers(offset), |it| it(offset))
}

fn find(claims: &mut HashMap<PartitionId, Guarded>, claim: Claim) -> Option<&mut Guarded> {
    claims.get_mut(&claim.partition).filter(|guarded| guarded.claim == claim)
}

fn is_durable(claims: &HashMap<PartitionId, Guarded>, claim: Claim, ticket: Option<u64>) -> bool {
    let guarded = claims.get(&claim.partition).filter(|guarded| guarded.claim == claim);
    // Nothing waits for a claim that has ended.
    guarded.is_none_or(|guarded| ticket.is_some_and(|ticket| ticket <= guarded.acked))
}

#[cfg(test)]
mod tests;
