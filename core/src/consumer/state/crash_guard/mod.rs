//! Finds records that crash the process, and passes them to the failure policy.
//!
//! ```text
//!  first unclean stop: the claim notes which records may have been running
//!     └─> second, before those are finished
//!            └─> they are marked, many per commit ─> run ─> finish: the mark is removed
//!                                                     └─> crash: the marked records are suspects
//!     ┌───────────────────────────────────────────────────────────────────────────────────┘
//!     └─> a suspect is marked again ─> runs alone ─> finishes: the mark is removed
//!                                          └─> crash: repeat, up to the limit; then the policy
//! ```
//!
//! The guard sits between the executor and the workers. Turns are [offered](CrashGuard::offer),
//! [steps](CrashGuard::step) say which may start, and marks are stored with the regular
//! [snapshots](CrashGuard::snapshot). While it is [idle](CrashGuard::is_idle), turns bypass it.

mod claim;
mod dropped;
mod kept;
mod suspects;

pub(super) use dropped::DroppedClaims;
pub(super) use suspects::ISOLATION_MAX;

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

use self::claim::{Disabled, Guarded, Limits, Released};
use self::kept::{Kept, SLOW_AFTER};
use self::suspects::{Advance, CRASHES_MIN, Others, Suspects};
use crate::Error;
use crate::executor::TurnId;
use crate::runtime::later;
use crate::store::Key;
use crate::types::{Checkpoint, Claim, HandoverMarks, Marks, Offset, PartitionId, Progress};

/// The most marked turns that wait or run, not counting slow ones. After a crash they run one at a time.
const PLACES_MAX: usize = 64;
/// How often a suspect that lets other keys run first checks for their result.
const YIELD_FOR: Duration = Duration::from_millis(100);

pub(super) struct CrashGuard<T> {
    limits: Limits,
    places: usize,
    /// Stands in for the marks in the executor, so that it reserves their size.
    placeholder: Bytes,
    claims: HashMap<PartitionId, Guarded>,
    released: HashMap<PartitionId, Released>,
    /// The claims whose turns must be offered.
    active: HashSet<PartitionId>,
    /// Turns that may not start before their marks are durable.
    waiting: VecDeque<Kept<T>>,
    /// Marked records that are running.
    running: HashMap<TurnId, Marked>,
    suspects: Suspects<T>,
    /// No claim forgets its crashes before this time.
    forget_at: Option<Instant>,
    /// A snapshot has left out the marks of waiting turns, so they need another.
    has_unmarked: bool,
    /// The last step kept the executor's turns from starting.
    is_holding: bool,
    /// The guard was disabled for a claim, and the workers have not been woken yet.
    disabled: bool,
    /// Since when suspects at their last attempt have let other keys run first.
    yields_since: Option<Instant>,
}

struct Marked {
    claim: Claim,
    offset: Offset,
    slow_at: Instant,
}

/// The turns outside the guard.
#[derive(Clone, Copy)]
pub(super) struct Outside {
    pub(super) running: usize,
    /// Whether the executor is known to have a turn, or is expected to have a suspect soon.
    pub(super) has_ready: bool,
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

/// What to do now. With a time, the next step is due then at the latest.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<T> {
    Start(T),
    /// Nothing starts before a commit or the end of a turn.
    Wait(Option<Instant>),
    /// Request a commit, and take the next step.
    Commit,
    /// Ask the executor.
    Take(Option<Instant>),
}

impl<T> CrashGuard<T> {
    /// `attempts` is the number of crashes allowed per record, and at least [`CRASHES_MIN`].
    /// A member has up to `records_max` records in memory.
    pub(super) fn new(
        attempts: u32,
        records_max: u64,
        progress_bytes_max: Option<usize>,
        logs: usize,
    ) -> Self {
        // Marks get a quarter of the progress.
        let fits = progress_bytes_max.map_or(PLACES_MAX, |max| max / 4 / Marks::bytes_max(2, 0));
        let largest_marks = 2 * fits.clamp(1, PLACES_MAX);
        let suspects_bytes_max = Marks::suspects_bytes_max(largest_marks);
        // Checkpoints are usually far below their bound, which a very small store cannot afford.
        let checkpoints = (Checkpoint::BYTES_MAX * logs).min(progress_bytes_max.unwrap_or(0) / 8);
        let reserve = Marks::bytes_max(largest_marks, logs) + checkpoints;
        let crashes_max = attempts.max(CRASHES_MIN);
        Self {
            limits: Limits { crashes_max, suspects_bytes_max, records_max, marks_heads: true },
            // A mark usually takes two or three bytes. The rest is for slow turns and suspects.
            places: (suspects_bytes_max / 6).clamp(1, PLACES_MAX),
            placeholder: Bytes::from(vec![0; progress_bytes_max.map_or(0, |_| reserve)]),
            claims: HashMap::new(),
            released: HashMap::new(),
            active: HashSet::new(),
            waiting: VecDeque::new(),
            running: HashMap::new(),
            suspects: Suspects::new(crashes_max),
            forget_at: None,
            has_unmarked: false,
            is_holding: false,
            disabled: false,
            yields_since: None,
        }
    }

    /// Whether turns run the newest record of their group instead of the first.
    pub(super) const fn for_newest(mut self, keeps_newest: bool) -> Self {
        self.limits.marks_heads = !keeps_newest;
        self
    }

    /// Whether turns may start without being offered.
    pub(super) fn is_idle(&self) -> bool {
        self.active.is_empty() && self.waiting.is_empty() && self.suspects.is_idle()
    }

    /// Whether a suspect needs the process-wide suspect lease.
    pub(super) const fn is_isolating(&self) -> bool {
        self.suspects.is_isolating()
    }

    /// The offset below which the partition's records are marked before they run.
    pub(super) fn marks_below(&self, partition: PartitionId) -> Option<Offset> {
        self.claims.get(&partition)?.marks_below()
    }

    /// How many marked turns can start at a time, if any partition marks its records.
    pub(super) fn places(&self) -> Option<usize> {
        self.active.iter().any(|it| self.marks_below(*it).is_some()).then_some(self.places)
    }

    /// The partitions in which it looks for a record that crashes the process.
    pub(super) fn searched_partitions(&self) -> usize {
        let marking = self.active.iter().copied().filter(|it| self.marks_below(*it).is_some());
        let with_suspects = self.suspects.kept().map(|it| it.claim.partition);
        marking.chain(with_suspects).collect::<HashSet<_>>().len()
    }

    /// Whether that search keeps ready turns from starting.
    pub(super) fn is_holding(&self) -> bool {
        self.is_holding && (self.is_isolating() || self.searched_partitions() > 0)
    }

    /// Whether it is about to choose a suspect, and others have not been offered yet.
    pub(super) fn awaits_suspects(&self) -> bool {
        let claims = self.active.iter().filter_map(|partition| self.claims.get(partition));
        !self.suspects.is_idle()
            && !self.is_isolating()
            && claims.map(Guarded::suspects).sum::<usize>() > self.suspects.kept().count()
    }

    /// The turns that have not started, and whether each is a suspect.
    pub(super) fn kept(&self) -> impl DoubleEndedIterator<Item = (&T, bool)> {
        let suspects = self.suspects.kept().map(|it| (&it.turn, true));
        self.waiting.iter().map(|it| (&it.turn, false)).chain(suspects)
    }

    /// Guards a new claim, and returns the progress for the executor. The caller must request a commit.
    /// `end` is the end of the log, if the last claim did not stop cleanly.
    pub(super) fn claimed(
        &mut self,
        claim: Claim,
        progress: &Progress,
        end: Option<Offset>,
        now: Instant,
    ) -> Result<Progress, Error> {
        let released = self.released.remove(&claim.partition);
        let guarded = Guarded::new(claim, self.limits, (progress, end), released, now)?;
        if guarded.has_suspect(Offset::ZERO, Offset::new(u64::MAX)) {
            self.suspects.renew_exclusion();
        }
        self.forget_at = earliest(self.forget_at, guarded.forget_at());
        self.claims.insert(claim.partition, guarded);
        self.update_active(claim.partition);
        Ok(progress.with_other_marks(&self.placeholder))
    }

    /// When to call [`forget`](Self::forget).
    pub(super) const fn forget_at(&self) -> Option<Instant> {
        self.forget_at
    }

    /// Lets the claims that have lasted long enough forget their crashes. The caller must request a commit.
    pub(super) fn forget(&mut self, now: Instant) {
        for guarded in self.claims.values_mut() {
            if guarded.forget_at().is_some_and(|at| at <= now) {
                guarded.forget();
            }
        }
        self.active.retain(|partition| self.claims.get(partition).is_some_and(|it| !it.is_idle()));
        self.forget_at = self.claims.values().filter_map(Guarded::forget_at).min();
    }

    /// Whether a turn with records from `first` to `last` must be offered with only its head, so that a crash
    /// identifies the record.
    pub(super) fn needs_head(&self, claim: Claim, first: Offset, last: Offset) -> bool {
        let guarded = self.claims.get(&claim.partition);
        guarded.is_some_and(|it| it.needs_commit(first) || it.has_suspect(first, last))
    }

    /// Until when a record waits, if its next crash would be its last. Other partitions get a moment to be read, and
    /// turns that hang delay it for a limited time.
    pub(super) fn yields_until(
        &mut self,
        (claim, offset): (Claim, Offset),
        has_others: bool,
        now: Instant,
    ) -> Option<Instant> {
        if find(&mut self.claims, claim)?.crashes(offset) != self.limits.crashes_max - 1 {
            return None;
        }
        let limit = if has_others { ISOLATION_MAX } else { SLOW_AFTER };
        (now < later(*self.yields_since.get_or_insert(now), limit)).then(|| later(now, YIELD_FOR))
    }

    /// Decides about a turn. Not called while [idle](Self::is_idle).
    pub(super) fn offer(
        &mut self,
        (id, claim, offset): (TurnId, Claim, Offset),
        turn: T,
    ) -> Offered<T> {
        let Some(guarded) = find(&mut self.claims, claim) else { return Offered::Start(turn) };
        let crashes = guarded.crashes(offset);
        if guarded.exhaust(offset) {
            return Offered::Exhausted(turn, crashes);
        }
        let kept = Kept { id, claim, offset, turn, ticket: None };
        if crashes > 0 {
            self.suspects.push(kept, crashes);
        } else if guarded.needs_commit(offset) || self.suspects.excludes() {
            self.waiting.push_back(kept);
        } else {
            return Offered::Start(kept.turn);
        }
        Offered::Kept
    }

    /// The next thing to do. `enter` takes the suspect lease, or returns when its holder times out.
    pub(super) fn step(
        &mut self,
        now: Instant,
        outside: Outside,
        enter: impl FnOnce() -> Result<(), Instant>,
    ) -> Step<T> {
        self.is_holding = false;
        let is_durable = |claim, ticket| is_durable(&self.claims, claim, ticket);
        if let Some(at) = self.waiting.iter().position(|it| is_durable(it.claim, it.ticket))
            && let Some(kept) = self.waiting.remove(at)
        {
            return self.start(kept, now);
        }
        let others = Others {
            run: outside.running > 0 || self.waiting.iter().any(|it| it.ticket.is_some()),
            are_ready: outside.has_ready && self.waiting.len() < self.places,
        };
        let due = match self.suspects.advance(now, others, is_durable, enter) {
            Advance::Start(suspect) => return self.start(suspect, now),
            Advance::Commit { cleared } => {
                // A suspect's last crash does not count against the turns that it has let run first.
                let clears_all = self.yields_since.is_some() && self.suspects.is_at_last_attempt();
                for (_, marked) in
                    self.running.extract_if(|id, _| clears_all || cleared == Some(*id))
                {
                    if let Some(guarded) = find(&mut self.claims, marked.claim) {
                        guarded.unmark(marked.offset);
                    }
                }
                return Step::Commit;
            }
            Advance::Collect { until } => return Step::Take(Some(until)),
            Advance::Wait(due) => due,
        };
        if self.suspects.excludes() {
            self.is_holding = true;
            return Step::Wait(due);
        }
        if std::mem::take(&mut self.has_unmarked) {
            return Step::Commit;
        }
        let quick = self.running.values().map(|it| it.slow_at).filter(|slow_at| now < *slow_at);
        self.is_holding = self.waiting.len() + quick.clone().count() >= self.places;
        if self.is_holding { Step::Wait(earliest(due, quick.min())) } else { Step::Take(due) }
    }

    fn start(&mut self, Kept { id, claim, offset, turn, .. }: Kept<T>, now: Instant) -> Step<T> {
        if find(&mut self.claims, claim).is_some_and(|guarded| guarded.crashes(offset) > 0) {
            self.running.insert(id, Marked { claim, offset, slow_at: later(now, SLOW_AFTER) });
        }
        Step::Start(turn)
    }

    /// A turn has ended without a crash. Returns true if a commit is due now.
    pub(super) fn ended(&mut self, id: TurnId, done: bool) -> bool {
        if self.running.is_empty() && !self.suspects.is_isolating() {
            return false;
        }
        if let Some(Marked { claim, offset, .. }) = self.running.remove(&id) {
            if let Some(guarded) = find(&mut self.claims, claim) {
                guarded.survived(offset, done);
            }
            self.update_active(claim.partition);
        }
        self.suspects.ended(id)
    }

    /// Whether the store still has the progress of an earlier claim.
    pub(super) fn awaits_first_commit(&self, claim: Claim) -> bool {
        let guarded = self.claims.get(&claim.partition);
        guarded.is_some_and(|it| it.claim() == claim && it.awaits_first_commit())
    }

    /// Sets the state of the claim's dead-letter logs for the next snapshot.
    pub(super) fn set_checkpoints(&mut self, claim: Claim, checkpoints: Vec<Checkpoint>) {
        if let Some(guarded) = find(&mut self.claims, claim) {
            guarded.set_checkpoints(checkpoints);
        }
    }

    /// Sets the marks of handovers for the next snapshot.
    pub(super) fn set_handovers(&mut self, claim: Claim, handovers: HandoverMarks) {
        if let Some(guarded) = find(&mut self.claims, claim) {
            guarded.set_handovers(handovers);
        }
    }

    /// Makes the next snapshot return progress even if nothing has changed.
    pub(super) fn require_snapshot(&mut self, claim: Claim) {
        if let Some(guarded) = find(&mut self.claims, claim) {
            guarded.require_snapshot();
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
        guarded.begin_snapshot(new.as_ref());
        for kept in self.waiting.iter_mut().filter(|it| it.needs_ticket(claim)) {
            // A suspect's crash must not count against a turn that only waited for it.
            if self.suspects.excludes() {
                self.has_unmarked = true;
            } else {
                guarded.mark(kept.offset);
                kept.ticket = guarded.issue_ticket();
            }
        }
        if let Some(suspect) = self.suspects.unmarked(claim) {
            guarded.mark_again(suspect.offset);
            suspect.ticket = guarded.issue_ticket();
        }
        if let Some(suspect) = self.suspects.uncommitted(claim) {
            suspect.ticket = guarded.issue_ticket();
        }
        guarded.finish_snapshot(new, drained, fits).unwrap_or_else(|Disabled(new)| {
            self.waiting.extend(self.suspects.cancel(claim.partition));
            self.suspects.release(claim.partition);
            // No snapshot will have their marks.
            for kept in self.waiting.iter_mut().filter(|it| it.claim == claim) {
                kept.ticket = Some(0);
            }
            self.disabled = true;
            self.update_active(claim.partition);
            new
        })
    }

    /// Returns true once after a snapshot let waiting turns start without a commit.
    pub(super) const fn take_disabled(&mut self) -> bool {
        std::mem::replace(&mut self.disabled, false)
    }

    /// A snapshot is durable. Returns it as the executor knows it.
    pub(super) fn committed(&mut self, claim: Claim, progress: &Progress) -> Option<Progress> {
        find(&mut self.claims, claim)?.committed(progress);
        self.update_active(claim.partition);
        Some(progress.with_other_marks(&self.placeholder))
    }

    /// Returns the turns that wait here for a partition that is draining or lost. They have not run.
    pub(super) fn cancel_waiting(&mut self, partition: PartitionId) -> Vec<T> {
        let (mut cancelled, others): (VecDeque<_>, _) =
            self.waiting.drain(..).partition(|kept| kept.claim.partition == partition);
        self.waiting = others;
        cancelled.extend(self.suspects.cancel(partition));
        for kept in cancelled.iter().filter(|kept| kept.ticket.is_some()) {
            if let Some(guarded) = find(&mut self.claims, kept.claim) {
                guarded.unmark(kept.offset);
            }
        }
        self.update_active(partition);
        cancelled.into_iter().map(|kept| kept.turn).collect()
    }

    /// The claim has ended, even if turns of it are still running. If this consumer claims the partition again, that
    /// does not count as a crash.
    pub(super) fn release(&mut self, partition: PartitionId) {
        self.unmark_running(partition);
        if let Some(released) = self.claims.remove(&partition).and_then(Guarded::release) {
            self.released.insert(partition, released);
        }
        self.update_active(partition);
    }

    /// Whether its last claim of the partition has ended without a last commit.
    pub(super) fn has_released(&self, partition: PartitionId) -> bool {
        self.released.contains_key(&partition)
    }

    /// The consumer ends. The claims that lack a last commit are no crash for the next consumer in this process.
    pub(super) fn close(mut self, key_of: impl Fn(PartitionId) -> Key, dropped: DroppedClaims) {
        for partition in self.claims.keys().copied().collect::<Vec<_>>() {
            self.release(partition);
        }
        for (partition, released) in self.released {
            dropped.insert(key_of(partition), released);
        }
    }

    /// Continues from such a claim. Call it before [`claimed`](Self::claimed).
    pub(super) fn inherit(&mut self, partition: PartitionId, key: &Key, dropped: DroppedClaims) {
        if let Some(released) = dropped.take(key) {
            self.released.insert(partition, released);
        }
    }

    /// The drain of the partition has timed out. Its turns may outlast the last commit, but that is no crash.
    pub(super) fn drain_expired(&mut self, partition: PartitionId) {
        self.unmark_running(partition);
        if let Some(guarded) = self.claims.get_mut(&partition) {
            guarded.forget_stop();
        }
        self.update_active(partition);
    }

    fn unmark_running(&mut self, partition: PartitionId) {
        self.suspects.release(partition);
        for (_, marked) in self.running.extract_if(|_, it| it.claim.partition == partition) {
            if let Some(guarded) = find(&mut self.claims, marked.claim) {
                guarded.unmark(marked.offset);
            }
        }
    }

    fn update_active(&mut self, partition: PartitionId) {
        if self.claims.get(&partition).is_some_and(|guarded| !guarded.is_idle()) {
            self.active.insert(partition);
        } else {
            self.active.remove(&partition);
        }
    }
}

fn find(claims: &mut HashMap<PartitionId, Guarded>, claim: Claim) -> Option<&mut Guarded> {
    claims.get_mut(&claim.partition).filter(|guarded| guarded.claim() == claim)
}

fn is_durable(claims: &HashMap<PartitionId, Guarded>, claim: Claim, ticket: Option<u64>) -> bool {
    let guarded = claims.get(&claim.partition).filter(|guarded| guarded.claim() == claim);
    // Nothing waits for a claim that has ended.
    guarded.is_none_or(|guarded| guarded.is_durable(ticket))
}

fn earliest(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    a.into_iter().chain(b).min()
}

#[cfg(test)]
mod tests;
