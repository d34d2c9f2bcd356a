//! Until a batch has succeeded, decides whether a refusal means a bad record or an endpoint that takes no batches.
//!
//! Such an endpoint refuses every record. So after [`REFUSED_MAX`] records, the others wait as in an outage, until a
//! probe succeeds or [`PATIENCE`] has passed.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

const REFUSED_MAX: usize = 10;
/// How long refused records wait. It matches the extra retries that the consumer gives a degraded service.
const PATIENCE: Duration = Duration::from_secs(15 * 60);

#[derive(Default)]
pub(super) struct Refusals {
    count: AtomicUsize,
    too_many_since: OnceLock<Instant>,
}

impl Refusals {
    /// Counts a refused record. Returns true if it must wait instead of failing permanently.
    pub(super) fn is_one_too_many(&self, now: Instant) -> bool {
        self.count.fetch_add(1, Relaxed) >= REFUSED_MAX
            && now < *self.too_many_since.get_or_init(|| now) + PATIENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_after_the_tenth_wait_for_15_minutes() {
        let (refusals, now) = (Refusals::default(), Instant::now());
        assert_eq!((0..30).filter(|_| refusals.is_one_too_many(now)).count(), 20);
        assert!(!refusals.is_one_too_many(now + PATIENCE));
    }
}
