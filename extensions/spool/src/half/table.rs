//! The state of all half messages: the result of applying the journal's entries in order.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use procession_core::{Error, ErrorKind, GroupKey, Record, Timestamp};

use super::doubts::Doubts;
use super::entry::{Entry, OVERHEAD_BYTES};
use super::message::{HalfId, HalfMessage};
use super::report::{self, Counts};
use crate::spool::Holds;
use crate::sync::lock;

/// How many finished messages are remembered, to recognise a repeated or conflicting decision.
const FINISHED_MAX: usize = 10_000;
/// What a message counts in addition to its record and token: its bookkeeping in memory.
const MESSAGE_BYTES: u64 = 512;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) check_every: Duration,
    pub(super) check_timeout: Duration,
    pub(super) checks_max: u32,
    pub(super) bytes_max: u64,
    pub(super) allows_overtaking: bool,
}

/// A reading of both clocks. The wall clock carries deadlines across restarts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    pub(super) instant: Instant,
    pub(super) wall: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Commit,
    Rollback,
}

#[derive(Debug)]
pub(super) struct Table {
    limits: Limits,
    undecided: HashMap<HalfId, Live>,
    doubts: Doubts,
    /// The next check-back of each undecided message that has one left.
    schedule: BTreeSet<(Instant, HalfId)>,
    /// Not yet in the spool, in commit order.
    committed: VecDeque<Live>,
    /// Of the messages in `committed` and `finished`.
    decisions: HashMap<HalfId, Decision>,
    /// Spooled or rolled back, oldest first.
    finished: VecDeque<HalfId>,
    live_bytes: u64,
    /// Of prepares that are being written.
    reserved_bytes: u64,
}

#[derive(Debug)]
struct Live {
    message: HalfMessage,
    checked_at: Timestamp,
    due: Option<Instant>,
}

impl Now {
    pub(super) fn read() -> Self {
        Self { instant: Instant::now(), wall: SystemTime::now().into() }
    }
}

pub(super) fn weight(message: &HalfMessage) -> u64 {
    (message.record.size_bytes() + message.token.len()) as u64 + MESSAGE_BYTES
}

impl Table {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            undecided: HashMap::new(),
            doubts: Doubts::default(),
            schedule: BTreeSet::new(),
            committed: VecDeque::new(),
            decisions: HashMap::new(),
            finished: VecDeque::new(),
            live_bytes: 0,
            reserved_bytes: 0,
        }
    }

    /// Applies a stored entry. One that repeats the current state, as those of a snapshot do, changes nothing.
    /// Returns the message if this entry has used up its check-backs.
    pub(super) fn apply(&mut self, entry: Entry, now: Now) -> Option<HalfMessage> {
        let id = entry.id();
        match entry {
            Entry::Prepared(message, checked_at) => {
                if !self.undecided.contains_key(&id) && !self.decisions.contains_key(&id) {
                    self.live_bytes += weight(&message);
                    self.insert(message, checked_at, now);
                }
            }
            Entry::Checked(_, checks, checked_at) => {
                let message = HalfMessage { checks, ..self.remove(id)?.message };
                let unresolved = (checks == self.limits.checks_max).then(|| message.clone());
                self.doubts.insert(&message);
                self.insert(message, checked_at, now);
                return unresolved;
            }
            Entry::Committed(_) => {
                // A doubt stays until the record is in the spool, or a `send` could still overtake it.
                let live = self.remove(id)?;
                self.committed.push_back(live);
                self.decisions.insert(id, Decision::Commit);
            }
            Entry::RolledBack(_) => {
                let live = self.remove(id);
                self.finish(id, live, Decision::Rollback);
            }
            Entry::Spooled(_) => {
                let waits = self.decisions.contains_key(&id);
                let at =
                    waits.then(|| self.committed.iter().position(|live| live.message.id == id));
                let live = at.flatten().and_then(|at| self.committed.remove(at));
                self.finish(id, live, Decision::Commit);
            }
        }
        None
    }

    /// Reserves space for a prepare. Returns `false` if it would exceed `bytes_max`.
    pub(super) const fn reserve(&mut self, bytes: u64) -> bool {
        let fits = self.live_bytes + self.reserved_bytes + bytes <= self.limits.bytes_max;
        if fits {
            self.reserved_bytes += bytes;
        }
        fits
    }

    pub(super) const fn release(&mut self, bytes: u64) {
        self.reserved_bytes -= bytes;
    }

    /// The entry that records a decision; `None` if the same decision is already stored.
    pub(super) fn decide(&self, id: HalfId, decision: Decision) -> Result<Option<Entry>, Error> {
        let (verb, entry, opposite) = match decision {
            Decision::Commit => {
                ("commit", Entry::Committed(id), "rolled back, and its record was dropped")
            }
            Decision::Rollback => {
                ("roll back", Entry::RolledBack(id), "committed, and its record is sent")
            }
        };
        let error = |kind| Error::new(kind, format!("{verb} half message {id}"));
        match self.decisions.get(&id) {
            None if self.undecided.contains_key(&id) => Ok(Some(entry)),
            Some(earlier) if *earlier == decision => Ok(None),
            Some(_) => Err(error(ErrorKind::Mismatch).with_hint(format!(
                "it was already {opposite}; compensate for that, and make the check-back answer \
                 `Unknown` while a transaction is open"
            ))),
            None => Err(error(ErrorKind::NotFound).with_hint(format!(
                "it was not prepared in this spool, or its decision is older than the last \
                 {FINISHED_MAX}; check the id against `undecided()`"
            ))),
        }
    }

    /// The entry that counts a check-back without a decision; `None` if the message was decided meanwhile.
    pub(super) fn count_check(&self, id: HalfId, now: Now) -> Option<Entry> {
        let checks = self.undecided.get(&id)?.message.checks.saturating_add(1);
        Some(Entry::Checked(id, checks, now.wall))
    }

    /// Takes up to `max` messages whose check-back is due. If its answer is never stored, a message is due again one
    /// interval after the timeout.
    pub(super) fn take_due(&mut self, now: Instant, max: usize) -> Vec<HalfMessage> {
        let again = now + self.limits.check_timeout + self.limits.check_every;
        let mut messages = Vec::new();
        while messages.len() < max
            && self.next_due().is_some_and(|due| due <= now)
            && let Some((_, id)) = self.schedule.pop_first()
            && let Some(live) = self.undecided.get_mut(&id)
        {
            live.due = Some(again);
            self.schedule.insert((again, id));
            self.doubts.insert(&live.message);
            messages.push(live.message.clone());
        }
        messages
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.schedule.first().map(|(due, _)| *due)
    }

    /// The oldest committed records, up to the first whose key repeats. If two records of a key were in flight, a full
    /// spool could refuse the first and store the second.
    pub(super) fn next_to_spool(&self, max: usize) -> Vec<(HalfId, Record)> {
        let mut keys = HashSet::new();
        let messages = self.committed.iter().take(max).map(|live| &live.message);
        let distinct = messages.take_while(|message| keys.insert(message.record.key()));
        distinct.map(|message| (message.id, message.record.clone())).collect()
    }

    /// Entries that rebuild this state.
    pub(super) fn snapshot(&self) -> Vec<Entry> {
        let prepared = |live: &Live| Entry::Prepared(live.message.clone(), live.checked_at);
        let finished = self.finished.iter().map(|id| match self.decisions.get(id) {
            Some(Decision::Commit) => Entry::Spooled(*id),
            _ => Entry::RolledBack(*id),
        });
        let committed = self
            .committed
            .iter()
            .flat_map(|live| [prepared(live), Entry::Committed(live.message.id)]);
        finished.chain(committed).chain(self.undecided.values().map(prepared)).collect()
    }

    /// An upper bound on the size of the snapshot in the journal.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.live_bytes + (self.finished.len() * 2 * OVERHEAD_BYTES) as u64
    }

    /// Sets whether a message holds back the new ones of its key. Does nothing if it is decided.
    pub(super) fn set_in_doubt(&mut self, id: HalfId, is_in_doubt: bool) {
        match self.undecided.get(&id) {
            Some(live) if is_in_doubt => self.doubts.insert(&live.message),
            Some(live) => self.doubts.remove(&live.message),
            None => {}
        }
    }

    /// Call it after reading the journal, and at the close: no decision arrives for the transactions of that run.
    pub(super) fn set_all_in_doubt(&mut self) {
        self.undecided.values().for_each(|live| self.doubts.insert(&live.message));
    }

    pub(super) fn oldest_in_doubt(&self, key: &GroupKey) -> Option<HalfMessage> {
        self.in_doubt(key).next().cloned()
    }

    /// The oldest message in doubt with this one's key and token, unless that is this one.
    pub(super) fn predecessor(&self, message: &HalfMessage) -> Option<HalfMessage> {
        let oldest = self.in_doubt(message.record.key()?).find(|it| it.token == message.token)?;
        ((oldest.prepared_at, oldest.id) < (message.prepared_at, message.id))
            .then(|| oldest.clone())
    }

    fn in_doubt(&self, key: &GroupKey) -> impl Iterator<Item = &HalfMessage> {
        self.doubts.of(key).filter_map(|id| Some(&self.undecided.get(&id)?.message))
    }

    /// The undecided messages with at least so many check-backs, oldest first.
    pub(super) fn list(&self, checks_min: u32) -> Vec<HalfMessage> {
        let messages = self.undecided.values().map(|live| &live.message);
        let mut list: Vec<_> = messages.filter(|m| m.checks >= checks_min).cloned().collect();
        list.sort_unstable_by_key(|message| (message.prepared_at, message.id));
        list
    }

    /// The undecided messages, and the committed ones that are not in the spool.
    pub(super) fn live(&self) -> impl Iterator<Item = &HalfMessage> {
        self.undecided.values().chain(&self.committed).map(|live| &live.message)
    }

    pub(super) fn counts(&self) -> Counts {
        let undecided = self.schedule.len();
        let unresolved = self.undecided.len() - undecided;
        Counts { undecided, unresolved, committed: self.committed.len() }
    }

    fn insert(&mut self, message: HalfMessage, checked_at: Timestamp, now: Now) {
        // After a jump of the wall clock, the wait is still between zero and one interval.
        let elapsed_ms = now.wall.as_millis().saturating_sub(checked_at.as_millis()).max(0);
        let wait = self.limits.check_every.saturating_sub(Duration::from_millis(elapsed_ms as u64));
        let due = (message.checks < self.limits.checks_max).then(|| now.instant + wait);
        if let Some(due) = due {
            self.schedule.insert((due, message.id));
        }
        self.undecided.insert(message.id, Live { message, checked_at, due });
    }

    fn remove(&mut self, id: HalfId) -> Option<Live> {
        let live = self.undecided.remove(&id)?;
        if let Some(due) = live.due {
            self.schedule.remove(&(due, id));
        }
        Some(live)
    }

    fn finish(&mut self, id: HalfId, live: Option<Live>, decision: Decision) {
        match live {
            Some(live) => {
                self.live_bytes -= weight(&live.message);
                self.doubts.remove(&live.message);
            }
            None if self.decisions.contains_key(&id) => return,
            None => {}
        }
        self.decisions.insert(id, decision);
        self.finished.push_back(id);
        if self.finished.len() > FINISHED_MAX
            && let Some(oldest) = self.finished.pop_front()
        {
            self.decisions.remove(&oldest);
        }
    }
}

impl Holds for Mutex<Table> {
    fn reason(&self, spool: &str, key: &GroupKey) -> Option<String> {
        let table = lock(self);
        let (id, limits) = (table.doubts.of(key).next()?, table.limits);
        drop(table);
        if limits.allows_overtaking {
            report::overtaken(spool, id);
            return None;
        }
        Some(format!(
            "the record could overtake half message {id}, whose outcome is unknown; try again after its check-back, \
             or commit or roll back that message"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const LIMITS: Limits = Limits {
        check_every: MINUTE,
        check_timeout: MINUTE,
        checks_max: 2,
        bytes_max: 2000,
        allows_overtaking: false,
    };

    fn prepared(id: u128, key: &str, at: Timestamp) -> Entry {
        let (id, record) = (HalfId(id), Record::new(key, ""));
        Entry::Prepared(
            HalfMessage { id, token: "".into(), record, prepared_at: at, checks: 0 },
            at,
        )
    }

    fn table(entries: impl IntoIterator<Item = Entry>, now: Now) -> Table {
        let mut table = Table::new(LIMITS);
        entries.into_iter().for_each(|entry| drop(table.apply(entry, now)));
        table
    }

    #[test]
    fn a_check_is_due_one_interval_after_the_stored_time_whatever_the_wall_clock_does() {
        let now = Now::read();
        for (ago_s, wait_s) in [(0, 60), (45, 15), (1000, 0), (-1000, 60)] {
            let at = Timestamp::from_millis(now.wall.as_millis() - ago_s * 1000);
            let due = table([prepared(1, "a", at)], now).next_due();
            assert_eq!(due, Some(now.instant + Duration::from_secs(wait_s)));
        }
    }

    #[test]
    fn a_check_without_an_answer_is_repeated_and_the_last_one_is_reported() {
        let (now, id) = (Now::read(), HalfId(1));
        let mut table = table([prepared(1, "a", now.wall)], now);
        let taken = [0, 1, 2, 3].map(|n| table.take_due(now.instant + n * MINUTE, 9).len());
        assert_eq!(taken, [0, 1, 0, 1]);
        let reported =
            [(); 2].map(|()| table.apply(table.count_check(id, now).unwrap(), now).is_some());
        assert_eq!(reported, [false, true]);
        assert_eq!((table.next_due(), table.counts().unresolved), (None, 1));
    }

    #[test]
    fn a_snapshot_rebuilds_the_state_and_a_partial_one_changes_nothing() {
        let now = Now::read();
        let mut entries: Vec<_> = (1..=6).map(|id| prepared(id, "a", now.wall)).collect();
        entries.extend([4, 3, 1].map(|id| Entry::Committed(HalfId(id))));
        entries.extend([Entry::Spooled(HalfId(4)), Entry::RolledBack(HalfId(5))]);
        entries.extend([Entry::RolledBack(HalfId(6)), Entry::Checked(HalfId(2), 1, now.wall)]);
        let snapshot = table(entries.clone(), now).snapshot();
        assert_eq!(table(snapshot.clone(), now).snapshot(), snapshot);
        assert_eq!(table(snapshot.clone(), now).next_to_spool(9)[0].0, HalfId(3));
        for missing in 0..snapshot.len() {
            let mut partial = snapshot.clone();
            partial.remove(missing);
            let table = table(entries.iter().cloned().chain(partial), now);
            assert_eq!((table.snapshot(), table.live_bytes), (snapshot.clone(), 3 * 513));
        }
    }

    #[test]
    fn only_one_record_per_key_is_handed_over_at_a_time() {
        let now = Now::read();
        let entries = (0..).zip(["a", "b", "a", "c"]);
        let entries = entries
            .flat_map(|(id, key)| [prepared(id, key, now.wall), Entry::Committed(HalfId(id))]);
        assert_eq!(table(entries, now).next_to_spool(9).len(), 2);
    }

    #[test]
    fn the_oldest_decision_is_forgotten_at_the_limit() {
        let table =
            table((0..=FINISHED_MAX as u128).map(|id| Entry::Spooled(HalfId(id))), Now::read());
        let kind = |id| table.decide(HalfId(id), Decision::Rollback).unwrap_err().kind();
        assert_eq!([kind(0), kind(1)], [ErrorKind::NotFound, ErrorKind::Mismatch]);
    }
}
