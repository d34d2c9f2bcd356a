//! What may run after a process that did not end in order: one of its records may have ended it.
//!
//! ```text
//!  claimed: the last owner never said that it ended
//!     │
//!     └─> a turn ── marked, many by one commit ── runs ──> passes: the mark goes
//!                                                  └─ the process ends: a suspect
//!     ┌────────────────────────────────────────────────────────────────┘
//!     └─> a suspect ── marked once more ── runs alone ──> passes: the mark goes
//!                                            └─ the process ends: again, up to the bound; then the policy
//! ```
//!
//! It stands between the executor and those who run turns, and knows of no I/O, no clock and no
//! process: turns are [offered](Careful::offer), [steps](Careful::step) say which may start, and marks
//! go out with the [snapshots](Careful::snapshot) that are committed anyway. While every partition is at
//! ease, nobody asks it anything.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::Error;
use crate::executor::TurnId;
use crate::runtime::later;
use crate::types::{Checkpoint, Claim, Marks, Offset, PartitionId, Progress};

/// How many records are marked and run side by side at the most. Those of which one ended the
/// process run one after the other the next time.
const MARKED_MAX: usize = 64;
/// How long a suspect waits for others to end, and then keeps them waiting. Behind that it has company:
/// one that hangs must not keep everything from running.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) struct Careful<T> {
    /// A record that ended the process so many times is not run again.
    deaths_max: u32,
    marked_max: usize,
    /// The bytes reserved for marks in a store that limits the size of progress.
    reserve: usize,
    /// Every claim, at ease or not.
    claims: HashMap<PartitionId, Guarded>,
    /// Those that are not.
    wary: HashSet<PartitionId>,
    /// Turns that may not start before their marks are durable.
    waiting: VecDeque<Waiting<T>>,
    /// Marked records that run.
    running: HashMap<TurnId, Marked>,
    alone: Option<Alone<T>>,
    /// The marks of a claim did not fit, and nobody has heard of it yet.
    let_go: bool,
}

/// A claimed partition.
struct Guarded {
    claim: Claim,
    marks: Marks,
    /// What the store has, and whether that says that turns were begun.
    durable: Progress,
    open: bool,
    /// What the executor carries in place of the marks: as much room as they may need.
    carried: Bytes,
    unsure: Option<Unsure>,
    /// Went to the policy in this life. Whoever brings one back wants it to run.
    given_up: HashSet<Offset>,
    /// Snapshots by number: the last one made, the last one durable, the last one waited for.
    made: u64,
    acked: u64,
    awaited: u64,
    /// Whether the last one made says that turns were begun.
    made_open: bool,
}

/// Records that may have run when the last owner ended.
struct Unsure {
    /// They lie below where the log ended at the claim.
    below: Offset,
    /// There were no more of them than so many that have not passed since.
    left: u64,
}

struct Waiting<T> {
    id: TurnId,
    claim: Claim,
    offset: Offset,
    turn: T,
    /// The snapshot that has its mark.
    ticket: Option<u64>,
}

struct Marked {
    claim: Claim,
    offset: Offset,
    /// It ran alone until patience was over.
    long: bool,
}

/// A suspect that has the process for itself.
struct Alone<T> {
    id: TurnId,
    claim: Claim,
    offset: Offset,
    /// Until it runs.
    turn: Option<T>,
    phase: Phase,
    ticket: Option<u64>,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Others are still running.
    Clearing {
        until: Instant,
    },
    /// Its mark is on the way.
    Marking,
    Running {
        until: Instant,
    },
    /// That it has passed is on the way: the next one must not end the process before.
    Passing,
}

/// What becomes of a turn that the executor wants to run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Offered<T> {
    Start(T),
    /// Kept here until a commit, or until it is alone.
    Kept,
    /// The process ended so many times while it ran: not again.
    GivenUp(T, u32),
}

/// What to do now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step<T> {
    Start(T),
    /// Nothing starts before a commit, the end of a turn, or this moment.
    Wait(Option<Instant>),
    /// Nothing starts before a commit, which is to come at once.
    Commit,
    /// Ask the executor.
    Take,
}

impl<T> Careful<T> {
    /// `attempts`: how many deaths a record may have. The first one is shared with whatever ran beside
    /// it, so one alone proves nothing.
    pub(crate) fn new(attempts: u32, progress_bytes_max: Option<usize>, logs: usize) -> Self {
        // A quarter of what there is. Twice as many can be marked as run: suspects from before count.
        let fits = progress_bytes_max.map_or(MARKED_MAX, |max| max / 4 / Marks::bytes_max(2, 0));
        let marked_max = fits.clamp(1, MARKED_MAX);
        // Checkpoints are usually far below their bound, which a very small store cannot afford.
        let checkpoints = (Checkpoint::BYTES_MAX * logs).min(progress_bytes_max.unwrap_or(0) / 8);
        Self {
            deaths_max: attempts.max(2),
            marked_max,
            reserve: Marks::bytes_max(2 * marked_max, logs) + checkpoints,
            claims: HashMap::new(),
            wary: HashSet::new(),
            waiting: VecDeque::new(),
            running: HashMap::new(),
            alone: None,
            let_go: false,
        }
    }

    /// Whether turns may start unasked.
    pub(crate) fn is_at_ease(&self) -> bool {
        self.wary.is_empty() && self.waiting.is_empty() && self.alone.is_none()
    }

    /// Whether a suspect has the process for itself.
    pub(crate) const fn is_alone(&self) -> bool {
        match &self.alone {
            Some(alone) => !matches!(alone.phase, Phase::Clearing { .. }),
            None => false,
        }
    }

    /// A partition is ours. `end`: where its log ends now; up to `records` may have been finished and
    /// not durable, or running, when the last owner ended. Answers with what the executor is to start
    /// from. A commit is wanted.
    pub(crate) fn claimed(
        &mut self,
        claim: Claim,
        progress: &Progress,
        end: Option<Offset>,
        records: u64,
        limited: bool,
    ) -> Result<Progress, Error> {
        let mut marks = Marks::from_bytes(&progress.marks)?;
        marks.suspects.retain(|offset, _| !progress.covers(*offset));
        while marks.suspects.len() >= 2 * self.marked_max {
            // There were many deaths in a row. Who has the fewest is marked again when it runs.
            let Some(least) = marks.suspects.iter().min_by_key(|(_, deaths)| **deaths) else {
                break;
            };
            let least = *least.0;
            marks.suspects.remove(&least);
        }
        let open = marks.open;
        let below = end.filter(|end| open && progress.next < *end);
        marks.open = true;
        let reserve = if limited { self.reserve } else { 0 };
        let carried = Bytes::from(vec![0; reserve]);
        let guarded = Guarded {
            claim,
            marks,
            durable: progress.clone(),
            open,
            carried: carried.clone(),
            unsure: below.map(|below| Unsure { below, left: records.max(1) }),
            given_up: HashSet::new(),
            made: 0,
            acked: 0,
            // Always one: what the logs of letters have of the last owner is finished, and not durable yet.
            awaited: 1,
            made_open: open,
        };
        self.claims.insert(claim.partition, guarded);
        self.review(claim.partition);
        Ok(Progress { marks: carried, ..progress.clone() })
    }

    /// A turn of one record could run; not asked while [at ease](Self::is_at_ease).
    pub(crate) fn offer(
        &mut self,
        (id, claim, offset): (TurnId, Claim, Offset),
        turn: T,
        now: Instant,
    ) -> Offered<T> {
        let Some(guarded) = find(&mut self.claims, claim) else { return Offered::Start(turn) };
        let deaths = guarded.marks.suspects.get(&offset).copied().unwrap_or(0);
        if deaths >= self.deaths_max && guarded.given_up.insert(offset) {
            return Offered::GivenUp(turn, deaths);
        }
        if deaths > 0 {
            let phase = Phase::Clearing { until: later(now, PATIENCE) };
            self.alone = Some(Alone { id, claim, offset, turn: Some(turn), phase, ticket: None });
            return Offered::Kept;
        }
        if guarded.open && !guarded.is_unsure(offset) {
            return Offered::Start(turn);
        }
        self.waiting.push_back(Waiting { id, claim, offset, turn, ticket: None });
        Offered::Kept
    }

    /// What may start. `open` turns are there, those that are kept here included; `enter` asks whether
    /// another suspect of this process is alone, and until when at the most.
    pub(crate) fn step(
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
        let kept = self.waiting.len() + self.running.values().filter(|marked| marked.long).count();
        if let Some(alone) = &mut self.alone {
            match alone.phase {
                Phase::Clearing { until } => {
                    // Its own turn is one of them.
                    if (open > kept + 1 || !self.waiting.is_empty()) && now < until {
                        return Step::Wait(Some(until));
                    }
                    if let Err(at) = enter() {
                        return Step::Wait(Some(at));
                    }
                    alone.phase = Phase::Marking;
                    return Step::Commit;
                }
                Phase::Marking if is_durable(&self.claims, alone.claim, alone.ticket) => {
                    alone.phase = Phase::Running { until: later(now, PATIENCE) };
                    alone.ticket = None;
                    let (id, claim, offset) = (alone.id, alone.claim, alone.offset);
                    if let Some(turn) = alone.turn.take() {
                        self.begins(id, claim, offset);
                        return Step::Start(turn);
                    }
                }
                Phase::Marking => return Step::Wait(None),
                Phase::Running { until } if now < until => return Step::Wait(Some(until)),
                Phase::Running { .. } => {
                    if let Some(marked) = self.running.get_mut(&alone.id) {
                        marked.long = true;
                    }
                }
                Phase::Passing if !is_durable(&self.claims, alone.claim, alone.ticket) => {
                    return Step::Wait(None);
                }
                Phase::Passing => {}
            }
            self.alone = None;
        }
        if self.waiting.len() + self.running.len() >= self.marked_max {
            return Step::Wait(None);
        }
        Step::Take
    }

    fn begins(&mut self, id: TurnId, claim: Claim, offset: Offset) {
        let guarded = find(&mut self.claims, claim);
        if guarded.is_some_and(|guarded| guarded.marks.suspects.contains_key(&offset)) {
            self.running.insert(id, Marked { claim, offset, long: false });
        }
    }

    /// A turn has ended and the process lives. Says whether a commit is wanted at once.
    pub(crate) fn ended(&mut self, id: TurnId, done: bool) -> bool {
        if self.running.is_empty() {
            return false;
        }
        let Some(Marked { claim, offset, .. }) = self.running.remove(&id) else { return false };
        if let Some(guarded) = find(&mut self.claims, claim) {
            guarded.survived(offset, done);
        }
        self.review(claim.partition);
        match &mut self.alone {
            Some(alone) if alone.id == id => {
                alone.phase = Phase::Passing;
                true
            }
            _ => false,
        }
    }

    /// Sets the state of the claim's dead-letter logs for the next snapshot.
    pub(crate) fn set_checkpoints(&mut self, claim: Claim, checkpoints: Vec<Checkpoint>) {
        if let Some(guarded) = find(&mut self.claims, claim) {
            let holding = checkpoints.iter().filter(|checkpoint| checkpoint.oldest.held.is_some());
            guarded.marks.letters = holding.map(|checkpoint| checkpoint.log).collect();
            guarded.marks.checkpoints =
                Some(if guarded.is_let_go() { Vec::new() } else { checkpoints });
        }
    }

    /// What a commit is to say: what is finished, if that is `new`, with the marks of everything that
    /// waits for one. `drained`: nothing of the claim runs, and nothing more will.
    pub(crate) fn snapshot(
        &mut self,
        claim: Claim,
        new: Option<Progress>,
        drained: bool,
        fits: impl Fn(&Progress) -> bool,
    ) -> Option<Progress> {
        let Some(guarded) = find(&mut self.claims, claim) else { return new.filter(fits) };
        if let Some(new) = &new {
            guarded.marks.suspects.retain(|offset, _| !new.covers(*offset));
            guarded.unsure.take_if(|unsure| unsure.below <= new.next);
        }
        guarded.made += 1;
        for waiting in self.waiting.iter_mut().filter(|w| w.claim == claim && w.ticket.is_none()) {
            if guarded.is_unsure(waiting.offset) {
                if guarded.marks.suspects.len() >= 2 * self.marked_max {
                    continue;
                }
                guarded.marks.suspects.insert(waiting.offset, 1);
            }
            waiting.ticket = guarded.hands_out();
        }
        if let Some(alone) = &mut self.alone
            && alone.claim == claim
            && alone.ticket.is_none()
        {
            if let Phase::Marking = alone.phase {
                let deaths = guarded.marks.suspects.entry(alone.offset).or_default();
                *deaths = deaths.saturating_add(1);
            }
            if let Phase::Marking | Phase::Passing = alone.phase {
                alone.ticket = guarded.hands_out();
            }
        }
        guarded.made_open = guarded.marks.open && !drained;
        let mut marks = guarded.marks.clone();
        marks.open = guarded.made_open;
        let marks = marks.to_bytes();
        let unasked = guarded.awaited <= guarded.acked && marks == guarded.durable.marks;
        let mut new = new.map(|new| Progress { marks: marks.clone(), ..new });
        if new.as_ref().is_some_and(&fits) {
            return new;
        }
        if unasked {
            return None;
        }
        let old = Progress { marks, ..guarded.durable.clone() };
        if fits(&old) {
            return Some(old);
        }
        // The store keeps too little for marks: what cannot be marked runs without.
        guarded.let_go();
        if let Some(new) = &mut new {
            new.marks = guarded.marks.to_bytes();
        }
        if let Some(Alone { id, claim, offset, turn: Some(turn), .. }) =
            self.alone.take_if(|alone| alone.claim == claim)
        {
            self.waiting.push_back(Waiting { id, claim, offset, turn, ticket: None });
        }
        // No snapshot is to have their marks.
        for waiting in self.waiting.iter_mut().filter(|waiting| waiting.claim == claim) {
            waiting.ticket = Some(0);
        }
        self.let_go = true;
        self.review(claim.partition);
        new.filter(fits)
    }

    /// Whether turns may start since the last snapshots though none of these becomes durable. Says so once.
    pub(crate) const fn has_let_go(&mut self) -> bool {
        std::mem::replace(&mut self.let_go, false)
    }

    /// This snapshot is durable. Answers with what the executor is to know of it.
    pub(crate) fn committed(&mut self, claim: Claim, progress: &Progress) -> Option<Progress> {
        let guarded = find(&mut self.claims, claim)?;
        guarded.durable = progress.clone();
        guarded.open = guarded.made_open || guarded.is_let_go();
        guarded.acked = guarded.acked.max(guarded.made);
        let carried = Progress { marks: guarded.carried.clone(), ..progress.clone() };
        self.review(claim.partition);
        Some(carried)
    }

    /// The partition is given up, or drains: nothing of it may wait here. Its turns are to be handed
    /// back; they have not run.
    pub(crate) fn hand_back(&mut self, partition: PartitionId) -> Vec<TurnId> {
        let mut back = Vec::new();
        let (of, others): (VecDeque<_>, _) =
            self.waiting.drain(..).partition(|waiting| waiting.claim.partition == partition);
        self.waiting = others;
        for Waiting { id, claim, offset, ticket, .. } in of {
            if let (Some(guarded), Some(_)) = (find(&mut self.claims, claim), ticket) {
                guarded.survived(offset, false);
            }
            back.push(id);
        }
        if let Some(alone) =
            self.alone.take_if(|a| a.claim.partition == partition && a.turn.is_some())
        {
            if let (Some(guarded), Some(_)) = (find(&mut self.claims, alone.claim), alone.ticket) {
                guarded.survived(alone.offset, false);
            }
            back.push(alone.id);
        }
        self.review(partition);
        back
    }

    /// The claim is over, whatever still runs of it.
    pub(crate) fn dropped(&mut self, partition: PartitionId) {
        self.claims.remove(&partition);
        self.running.retain(|_, marked| marked.claim.partition != partition);
        self.alone.take_if(|alone| alone.claim.partition == partition);
        self.review(partition);
    }

    fn review(&mut self, partition: PartitionId) {
        if self.claims.get(&partition).is_some_and(|guarded| !guarded.is_at_ease()) {
            self.wary.insert(partition);
        } else {
            self.wary.remove(&partition);
        }
    }
}

impl Guarded {
    fn is_at_ease(&self) -> bool {
        self.open && self.unsure.is_none() && self.marks.suspects.is_empty()
    }

    fn is_unsure(&self, offset: Offset) -> bool {
        self.unsure.as_ref().is_some_and(|unsure| offset < unsure.below)
    }

    /// The number of the snapshot in the making, for somebody who waits for it.
    const fn hands_out(&mut self) -> Option<u64> {
        self.awaited = self.made;
        Some(self.made)
    }

    /// A marked record did not end the process. One that is not done keeps what it had before.
    fn survived(&mut self, offset: Offset, done: bool) {
        if done {
            self.marks.suspects.remove(&offset);
            self.unsure.take_if(|unsure| {
                unsure.left -= u64::from(offset < unsure.below);
                unsure.left == 0
            });
        } else if let Some(deaths) = self.marks.suspects.get_mut(&offset) {
            *deaths -= 1;
            if *deaths == 0 {
                self.marks.suspects.remove(&offset);
            }
        }
    }

    fn let_go(&mut self) {
        self.marks.open = false;
        self.marks.suspects.clear();
        self.marks.checkpoints = Some(Vec::new());
        self.unsure = None;
        (self.open, self.acked) = (true, u64::MAX);
    }

    /// For as long as the claim lasts, nothing of it waits for a mark.
    const fn is_let_go(&self) -> bool {
        self.acked == u64::MAX
    }
}

fn find(claims: &mut HashMap<PartitionId, Guarded>, claim: Claim) -> Option<&mut Guarded> {
    claims.get_mut(&claim.partition).filter(|guarded| guarded.claim == claim)
}

fn is_durable(claims: &HashMap<PartitionId, Guarded>, claim: Claim, ticket: Option<u64>) -> bool {
    let guarded = claims.get(&claim.partition).filter(|guarded| guarded.claim == claim);
    // Of a claim that is over nothing is waited for.
    guarded.is_none_or(|guarded| ticket.is_some_and(|ticket| ticket <= guarded.acked))
}

#[cfg(test)]
mod tests;
