//! Decides when a handle that is the primary stops sending its records through the socket.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts the records that the socket may still store, which a direct append would overtake.
///
/// The switch is final, because the client does not see the numbers that direct appends use.
#[derive(Debug, Default)]
pub(super) struct Bypass(AtomicUsize);

const DIRECT: usize = usize::MAX;

impl Bypass {
    /// Returns whether the records are appended directly. Otherwise they are counted until [`settle`](Self::settle).
    pub(super) fn admits(&self, records: usize, is_primary: bool) -> bool {
        let next = |count| match count {
            DIRECT => None,
            0 if is_primary => Some(DIRECT),
            _ => Some(count + records),
        };
        let before = self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, next);
        before.ok().is_none_or(|count| count == 0 && is_primary)
    }

    /// These records are stored or refused. Those with an unknown outcome stay counted.
    pub(super) fn settle(&self, records: usize) {
        self.0.fetch_sub(records, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_become_direct_only_once_the_socket_has_none_and_then_stay_so() {
        let bypass = Bypass::default();
        assert!(!bypass.admits(2, false) && !bypass.admits(1, true));
        bypass.settle(2);
        assert!(!bypass.admits(1, true));
        bypass.settle(2);
        assert!(bypass.admits(1, true) && bypass.admits(1, false));
    }
}
