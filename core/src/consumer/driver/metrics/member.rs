//! Numbers the members of a subscription within this process, so that their gauges are separate series.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use crate::sync::ignore_poison;

static IN_USE: Mutex<BTreeSet<(Arc<str>, u32)>> = Mutex::new(BTreeSet::new());

/// Holds the lowest free number until it is dropped. Numbers are reused, so restarts add no series.
pub(super) struct Member((Arc<str>, u32));

impl Member {
    pub(super) fn of(subscription: &Arc<str>) -> Self {
        let (mut in_use, mut id) = (ignore_poison(IN_USE.lock()), (Arc::clone(subscription), 0));
        while !in_use.insert(id.clone()) {
            id.1 += 1;
        }
        Self(id)
    }

    pub(super) const fn number(&self) -> u32 {
        self.0.1
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        ignore_poison(IN_USE.lock()).remove(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_a_stopped_member_is_reused() {
        let of = |name: &str| Member::of(&name.into());
        let (first, second) = (of("numbered"), of("numbered"));
        assert_eq!((first.number(), second.number(), of("numbered too").number()), (0, 1, 0));
        drop(first);
        assert_eq!(of("numbered").number(), 0);
    }
}
