//! Orders the executor's requests for evicted payloads.
//!
//! Claims take turns. Within a claim, retries alternate with the other requests, so that thousands of them delay no
//! key that has recovered. Each kind is served in ascending rounds, because a log reads forwards at the lowest cost.

use std::collections::{BTreeSet, HashMap, VecDeque};

use crate::types::{Claim, Offset};

#[derive(Default)]
pub(super) struct Reloads {
    requests: HashMap<Claim, Requests>,
    /// The claims of `requests` that have no read.
    waiting: VecDeque<Claim>,
}

#[derive(Default)]
struct Requests {
    retries: Rounds,
    others: Rounds,
    is_retry_next: bool,
}

#[derive(Default)]
struct Rounds {
    current: BTreeSet<Offset>,
    next: BTreeSet<Offset>,
}

impl Reloads {
    pub(super) fn request(&mut self, claim: Claim, offset: Offset, is_retry: bool) {
        let requests = self.requests.entry(claim).or_insert_with(|| {
            self.waiting.push_back(claim);
            Requests::default()
        });
        let rounds = if is_retry { &mut requests.retries } else { &mut requests.others };
        rounds.next.insert(offset);
    }

    /// A read has returned this record.
    pub(super) fn remove(&mut self, claim: Claim, offset: Offset) {
        let Some(requests) = self.requests.get_mut(&claim) else { return };
        for rounds in [&mut requests.retries, &mut requests.others] {
            rounds.current.remove(&offset);
            rounds.next.remove(&offset);
        }
    }

    /// Takes the next request. Its claim gets no other until its read [ends](Self::end).
    pub(super) fn begin(&mut self, reads_max: usize) -> Option<(Claim, Offset)> {
        while self.requests.len() - self.waiting.len() < reads_max {
            let claim = self.waiting.pop_front()?;
            if let Some(offset) = self.requests.get_mut(&claim).and_then(Requests::pop) {
                return Some((claim, offset));
            }
            self.requests.remove(&claim);
        }
        None
    }

    pub(super) fn end(&mut self, claim: Claim) {
        self.waiting.push_back(claim);
    }
}

impl Requests {
    fn pop(&mut self) -> Option<Offset> {
        let (first, second) = match self.is_retry_next {
            true => (&mut self.retries, &mut self.others),
            false => (&mut self.others, &mut self.retries),
        };
        self.is_retry_next = !self.is_retry_next;
        first.pop().or_else(|| second.pop())
    }
}

impl Rounds {
    fn pop(&mut self) -> Option<Offset> {
        if self.current.is_empty() {
            std::mem::swap(&mut self.current, &mut self.next);
        }
        self.current.pop_first()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::CLAIM;

    fn serve(reloads: &mut Reloads) -> Option<u64> {
        let (claim, offset) = reloads.begin(2)?;
        assert_eq!(reloads.begin(2), None);
        reloads.end(claim);
        Some(offset.get())
    }

    #[test]
    fn each_request_is_served_once_and_in_offset_order() {
        let mut reloads = Reloads::default();
        for offset in [2, 3, 1, 2] {
            reloads.request(CLAIM, Offset::new(offset), false);
        }
        reloads.remove(CLAIM, Offset::new(3));
        assert_eq!([(); 3].map(|()| serve(&mut reloads)), [Some(1), Some(2), None]);
    }

    #[test]
    fn retries_starve_neither_other_requests_nor_each_other() {
        let mut reloads = Reloads::default();
        (1..4).for_each(|offset| reloads.request(CLAIM, Offset::new(offset), true));
        assert_eq!(serve(&mut reloads), Some(1));
        reloads.request(CLAIM, Offset::new(1), true);
        reloads.request(CLAIM, Offset::new(9), false);
        assert_eq!([(); 4].map(|()| serve(&mut reloads)), [2, 9, 3, 1].map(Some));
    }
}
