//! Keeps the last error of a service, and the one that most recent failures have.

use crate::executor::ERROR_BYTES_MAX;
use crate::failure::{truncate, without_ids};

/// After this many failures with other errors, the most frequent one has been replaced.
const LEAD_MAX: u32 = 100;

/// A majority vote (Boyer and Moore). Errors that differ only in ids count as one.
#[derive(Default)]
pub(super) struct Errors {
    last: String,
    frequent: String,
    /// By how many failures `frequent` leads all other errors.
    lead: u32,
}

impl Errors {
    pub(super) fn add(&mut self, error: &str) {
        let error = truncate(error, ERROR_BYTES_MAX);
        error.clone_into(&mut self.last);
        if self.lead == 0 || is_alike(error, &self.frequent) {
            error.clone_into(&mut self.frequent);
            self.lead = LEAD_MAX.min(self.lead + 1);
        } else {
            self.lead -= 1;
        }
    }

    pub(super) fn last(&self) -> &str {
        &self.last
    }

    /// If no error has a majority, it is any recent one.
    pub(super) fn most_frequent(&self) -> &str {
        &self.frequent
    }
}

fn is_alike(error: &str, other: &str) -> bool {
    error == other || without_ids(error).eq(without_ids(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rare_error_does_not_hide_the_frequent_one_and_a_new_majority_replaces_it() {
        let mut errors = Errors::default();
        (0..1000).for_each(|id| errors.add(&format!("order {id} has no total")));
        errors.add("deadlock");
        assert_eq!((errors.last(), errors.most_frequent()), ("deadlock", "order 999 has no total"));
        (0..LEAD_MAX).for_each(|_| errors.add("deadlock"));
        assert_eq!(errors.most_frequent(), "deadlock");
    }

    #[test]
    fn status_codes_tell_errors_apart() {
        let mut errors = Errors::default();
        (0..10).for_each(|id| errors.add(&format!("order {id}: the service answered 500")));
        errors.add("order 10: the service answered 422");
        assert_eq!(errors.most_frequent(), "order 9: the service answered 500");
    }
}
