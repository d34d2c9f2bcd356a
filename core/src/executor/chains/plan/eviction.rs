//! Decides when waiting groups leave their payloads in the log, and how much may be read again.

use super::tuning::{
    EVICT_AFTER, FREED_MIN, GROUP_MAX, HORIZON_EVERY, OVERSIZED, PAYLOADS_MIN, RELOAD_MIN,
    RELOAD_SHARE, RELOAD_SHARE_MAX, SHORT,
};
use crate::executor::timeline::Nanos;
use crate::types::{Budget, Offset};

/// The bytes of a reader, or of all readers together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) held: u64,
    pub(crate) room: u64,
}

impl Usage {
    #[inline]
    pub(crate) const fn is_small(self) -> bool {
        self.held < FREED_MIN.of(self.room)
    }

    pub(crate) const fn is_short(self) -> bool {
        self.held >= SHORT.of(self.room)
    }

    pub(crate) const fn is_oversized(self) -> bool {
        self.held > OVERSIZED.of(self.room)
    }

    pub(crate) const fn is_worth_evicting(self, waiting_bytes: u64) -> bool {
        waiting_bytes > FREED_MIN.of(self.held)
    }
}

/// Whether the readers hold so much that reloads could exceed the budget.
pub(crate) fn crowds_reloads(member: Usage, reloaded: u64) -> bool {
    member.held + reloaded.max(RELOAD_SHARE.of(member.room)) >= member.room
}

/// Whether a cursor has room for so few payloads of this size that it should keep the offsets of further records.
/// Otherwise each of many cursors would search the log again after every few records.
pub(crate) const fn keeps_offsets(cursor: Usage, record_bytes: u64, budget: Budget) -> bool {
    let do_bytes_bind = record_bytes.saturating_mul(budget.records) > budget.bytes;
    do_bytes_bind && cursor.room < GROUP_MAX.bytes && cursor.room < record_bytes * PAYLOADS_MIN
}

/// The bytes that may be reloaded now; 0 if reloads must wait. They also get what the readers leave unused.
pub(crate) fn reload_room(member: Usage, reloaded: u64) -> u64 {
    let share = RELOAD_SHARE.of(member.room).max(1);
    let unused = RELOAD_SHARE_MAX.of(member.room).saturating_sub(member.held);
    let room = share.max(unused).saturating_sub(reloaded);
    if room < RELOAD_MIN.of(share) { 0 } else { room }
}

/// When to search a window for waiting groups, which takes time linear in its records.
#[derive(Debug, Default)]
pub(crate) struct WindowSearch {
    /// Set while the window is short of bytes.
    not_before: Option<Nanos>,
    /// A counter of the executor's changes, as of the last search.
    changes: u64,
}

impl WindowSearch {
    /// `None` if no search is needed until something changes.
    pub(crate) fn due_at(
        &mut self,
        is_short: bool,
        has_evicted: bool,
        changes: u64,
        now: Nanos,
    ) -> Option<Nanos> {
        if !is_short {
            self.not_before = None;
            return None;
        }
        if has_evicted {
            return Some(now);
        }
        let at = *self.not_before.get_or_insert(now + EVICT_AFTER);
        (changes != self.changes).then_some(at)
    }

    pub(crate) const fn found_nothing(&mut self, changes: u64, now: Nanos) {
        *self = Self { not_before: Some(now + EVICT_AFTER), changes };
    }
}

/// Which payloads of a claim may be left in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evictable {
    /// The log keeps the records from here on for long enough to read them again.
    pub(crate) from: Offset,
    /// Compaction may remove any record before it is read again, so evict only when the claim cannot read on otherwise.
    pub(crate) is_last_resort: bool,
}

/// The log's latest answer to which records of a claim are [`Evictable`], and when to ask again.
#[derive(Debug, Default)]
pub(crate) struct Horizon {
    /// `None` until the first answer, and if the log could not be asked.
    evictable: Option<Evictable>,
    ask_at: Nanos,
    pending_since: Option<Nanos>,
}

impl Horizon {
    /// Returns true if the caller must ask the log. The previous answer holds meanwhile.
    pub(crate) const fn take_question(&mut self, now: Nanos) -> bool {
        let is_due = now >= self.ask_at && !self.is_pending();
        if is_due {
            self.pending_since = Some(now);
        }
        is_due
    }

    pub(crate) const fn is_pending(&self) -> bool {
        self.pending_since.is_some()
    }

    pub(crate) fn was_just_asked(&self, now: Nanos) -> bool {
        self.pending_since == Some(now)
    }

    pub(crate) const fn answer(&mut self, evictable: Option<Evictable>, now: Nanos) {
        *self = Self { evictable, ask_at: now + HORIZON_EVERY, pending_since: None };
    }

    pub(crate) const fn get(&self) -> Option<Evictable> {
        self.evictable
    }
}
