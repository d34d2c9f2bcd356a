//! The executor's pending requests for record bodies that it dropped to save memory.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::types::{Claim, Offset};

#[derive(Default)]
pub(crate) struct Reloads(BTreeMap<Claim, BTreeSet<Offset>>);

impl Reloads {
    pub(super) fn request(&mut self, claim: Claim, offset: Offset) {
        self.0.entry(claim).or_default().insert(offset);
    }

    /// Removes a request. Returns false if an earlier read has answered it.
    pub(super) fn take(&mut self, claim: Claim, offset: Offset) -> bool {
        self.0.get_mut(&claim).is_some_and(|offsets| offsets.remove(&offset))
    }

    /// The requested offsets of each claim that is not `busy`, ascending.
    pub(crate) fn pending(&mut self, busy: &HashSet<Claim>) -> Vec<(Claim, Vec<Offset>)> {
        self.0.retain(|_, offsets| !offsets.is_empty());
        let idle = self.0.iter().filter(|(claim, _)| !busy.contains(claim));
        idle.map(|(claim, offsets)| (*claim, offsets.iter().copied().collect())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::CLAIM;

    #[test]
    fn each_request_is_served_once_and_in_offset_order() {
        let (mut reloads, [first, second]) = (Reloads::default(), [1, 2].map(Offset::new));
        [second, first, second].into_iter().for_each(|offset| reloads.request(CLAIM, offset));
        assert_eq!(reloads.pending(&[CLAIM].into()), []);
        assert_eq!(reloads.pending(&HashSet::new()), [(CLAIM, vec![first, second])]);
        assert_eq!([first, second, second].map(|at| reloads.take(CLAIM, at)), [true, true, false]);
        assert_eq!(reloads.pending(&HashSet::new()), []);
    }
}
