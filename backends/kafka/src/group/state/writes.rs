//! Decides how long the member's last stored commit lets turns run, and when to repeat a commit.

use std::collections::HashMap;
use std::time::Duration;

use super::expiry::Session;
use crate::native::Contact;

/// How long a `SyncGroup` may take once the last commit is too old. A coordinator that cannot write refuses it after
/// 5 s, and the member would then wait in another join.
const SYNC_WITHIN: Duration = Duration::from_secs(4);

/// Expires [`Session::turns_run_for`] after the last stored commit was sent.
///
/// A coordinator that has lost its cluster still answers heartbeats from memory, while its successor gives the member
/// one more session. Only a write needs the replicas. So a member that has stored nothing for a ninth of the session
/// repeats a commit, also while it is idle, because a turn may start at any time.
///
/// Under the classic protocols, commits wait behind a `JoinGroup`. A member that joins before its deadline therefore has
/// none until its `SyncGroup`, which is a write too.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// When the last stored write was sent.
    stored: Duration,
    /// When each commit that awaits its response was sent, by its id.
    in_flight: HashMap<usize, Duration>,
    /// The one of them that is a repeat.
    repeat: Option<usize>,
    repeat_at: Duration,
    /// The generation or member epoch of the last assignment.
    generation: Option<i32>,
    /// The member is in a join that began before its deadline.
    is_excused: bool,
    /// The last such join has left time for a write until then.
    excused_until: Duration,
}

impl Writes {
    /// Records an iteration of the poll loop, and returns until when turns may run.
    pub(crate) fn tick(&mut self, contact: Contact, session: Session, now: Duration) -> Duration {
        if self.is_excused && !contact.is_joining {
            self.excused_until = now + SYNC_WITHIN;
        }
        self.is_excused &= contact.is_joining;
        self.is_excused = contact.is_joining && now < self.deadline(contact, session);
        self.deadline(contact, session)
    }

    fn deadline(&self, contact: Contact, session: Session) -> Duration {
        let excused_until = match (self.is_excused, contact.syncing_since) {
            (true, None) => Duration::MAX,
            (true, Some(since)) => since + SYNC_WITHIN,
            (false, _) => self.excused_until,
        };
        excused_until.max(self.stored + session.turns_run_for())
    }

    /// The member has got an assignment for the request that it sent at `asked`. The coordinator stores a new generation
    /// before it answers, but repeats an old one from memory.
    pub(crate) fn assigned(&mut self, generation: Option<i32>, asked: Duration) {
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.stored = self.stored.max(asked);
        }
    }

    pub(crate) const fn repeat_at(&self) -> Duration {
        self.repeat_at
    }

    /// The member needs a stored commit before the next repeat is due.
    pub(crate) const fn repeat_now(&mut self) {
        self.repeat_at = Duration::ZERO;
    }

    /// A repeat has failed, or could not be sent.
    pub(crate) fn back_off(&mut self, session: Session, now: Duration) {
        self.repeat_at = now + session.timeout / 32;
    }

    pub(crate) fn sent(&mut self, id: usize, now: Duration) {
        self.in_flight.insert(id, now);
    }

    /// The commit with this id is a repeat. Returns whether it was sent.
    pub(crate) fn mark_repeat(&mut self, id: usize) -> bool {
        self.repeat = self.in_flight.contains_key(&id).then_some(id);
        self.is_repeating()
    }

    pub(crate) const fn is_repeating(&self) -> bool {
        self.repeat.is_some()
    }

    /// Whether no commit awaits its response.
    pub(crate) fn is_quiet(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// The commit with this id has ended. Returns whether it was a repeat.
    pub(crate) fn answered(
        &mut self,
        id: usize,
        is_stored: bool,
        session: Session,
        now: Duration,
    ) -> bool {
        let is_repeat = self.repeat.take_if(|repeat| *repeat == id).is_some();
        match self.in_flight.remove(&id) {
            Some(sent) if is_stored => {
                self.stored = self.stored.max(sent);
                self.repeat_at = self.stored + session.timeout / 9;
            }
            _ if is_repeat => self.back_off(session, now),
            _ => {}
        }
        is_repeat
    }

    /// The client was replaced, so its commits get no response.
    pub(crate) fn forget_in_flight(&mut self) {
        self.in_flight.clear();
        self.repeat = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: fn(u64) -> Duration = Duration::from_secs;
    const SESSION: Session =
        Session { timeout: Duration::from_secs(45), heartbeat_interval: Duration::from_secs(3) };
    /// Heartbeats are always accepted.
    const STEADY: Contact =
        Contact { renewed: Duration::MAX, is_joining: false, syncing_since: None };
    const JOINING: Contact = Contact { is_joining: true, ..STEADY };

    /// Its last commit was sent at 100 s, in generation 1.
    fn writes() -> Writes {
        let mut writes = Writes::default();
        writes.assigned(Some(1), S(90));
        writes.sent(1, S(100));
        assert!(!writes.answered(1, true, SESSION, S(102)));
        writes
    }

    #[test]
    fn only_a_stored_commit_postpones_the_deadline() {
        let mut writes = writes();
        assert_eq!((writes.tick(STEADY, SESSION, S(105)), writes.repeat_at()), (S(136), S(105)));
        writes.sent(2, S(105));
        assert!(writes.mark_repeat(2) && !writes.is_quiet());
        assert!(writes.answered(2, false, SESSION, S(110)));
        assert_eq!(writes.tick(STEADY, SESSION, S(110)), S(136));
        assert!((S(111)..S(112)).contains(&writes.repeat_at()));
        writes.sent(3, S(112));
        writes.answered(3, true, SESSION, S(130));
        assert_eq!((writes.tick(STEADY, SESSION, S(130)), writes.repeat_at()), (S(148), S(117)));
    }

    #[test]
    fn a_long_join_has_no_deadline_and_its_new_generation_is_a_write() {
        let mut writes = writes();
        for now in [110, 200, 400] {
            assert_eq!(writes.tick(JOINING, SESSION, S(now)), Duration::MAX);
        }
        assert_eq!(writes.tick(STEADY, SESSION, S(410)), S(414));
        writes.assigned(Some(1), S(409));
        assert_eq!(writes.tick(STEADY, SESSION, S(411)), S(414), "an old generation");
        writes.assigned(Some(2), S(409));
        assert_eq!(writes.tick(STEADY, SESSION, S(411)), S(445));
    }

    #[test]
    fn a_sync_that_hangs_ends_the_excuse_for_later_joins_too() {
        let mut writes = writes();
        writes.tick(JOINING, SESSION, S(110));
        let syncing = Contact { syncing_since: Some(S(145)), ..JOINING };
        assert_eq!(writes.tick(syncing, SESSION, S(146)), S(149));
        for (contact, now) in [(syncing, 149), (STEADY, 150), (JOINING, 151)] {
            assert!(writes.tick(contact, SESSION, S(now)) <= S(149), "at {now}");
        }
    }

    #[test]
    fn a_join_after_the_deadline_excuses_nothing() {
        assert_eq!(writes().tick(JOINING, SESSION, S(136)), S(136));
    }
}
