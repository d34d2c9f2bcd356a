//! The names of the logs that this process consumes. A turn carries only its log's identity, and so pays nothing for
//! the name.

use std::collections::VecDeque;
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};

use super::LogUuid;
use crate::sorted_map::SortedMap;

/// So many names are kept after their last consumer has ended, for turns that outlive it.
const RELEASED_MAX: usize = 1024;

static NAMES: RwLock<Names> = RwLock::new(Names::new());

/// Keeps a log's name known while it exists.
pub(crate) struct KnownName(LogUuid);

impl KnownName {
    pub(crate) fn new(log: LogUuid, name: &str) -> Self {
        names().hold(log, name);
        Self(log)
    }

    /// Empty if the log is not known.
    pub(crate) fn of(log: LogUuid) -> Arc<str> {
        NAMES.read().unwrap_or_else(PoisonError::into_inner).get(log)
    }
}

impl Drop for KnownName {
    fn drop(&mut self) {
        names().release(self.0);
    }
}

fn names() -> RwLockWriteGuard<'static, Names> {
    NAMES.write().unwrap_or_else(PoisonError::into_inner)
}

struct Names {
    /// Each name, with the number of its holders.
    known: SortedMap<LogUuid, (Arc<str>, usize)>,
    /// The logs without holders, oldest first.
    released: VecDeque<LogUuid>,
}

impl Names {
    const fn new() -> Self {
        Self { known: SortedMap::new(), released: VecDeque::new() }
    }

    fn get(&self, log: LogUuid) -> Arc<str> {
        self.known.get(&log).map(|(name, _)| Arc::clone(name)).unwrap_or_default()
    }

    fn hold(&mut self, log: LogUuid, name: &str) {
        let holders = self.known.get(&log).map(|(_, holders)| *holders);
        if holders == Some(0) {
            self.released.retain(|released| *released != log);
        }
        self.known.insert(log, (name.into(), holders.unwrap_or(0) + 1));
    }

    fn release(&mut self, log: LogUuid) {
        let Some((_, holders)) = self.known.get_mut(&log) else { return };
        *holders -= 1;
        if *holders == 0 {
            self.released.push_back(log);
        }
        if self.released.len() > RELEASED_MAX
            && let Some(oldest) = self.released.pop_front()
        {
            self.known.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_names_stay_and_released_ones_are_bounded() {
        let (mut names, log) = (Names::new(), LogUuid::from_u128);
        names.hold(log(0), "old");
        names.release(log(0));
        names.hold(log(0), "held");
        for number in 1..=2000 {
            names.hold(log(number), "released");
            names.release(log(number));
        }
        assert_eq!(names.known.len(), RELEASED_MAX + 1);
        assert_eq!([0, 1, 2000].map(|it| names.get(log(it)).to_string()), ["held", "", "released"]);
    }
}
