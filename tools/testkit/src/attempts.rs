//! Settings under which a test can predict every retry.

use procession_core::{ConsumerBuilder, Retry};

pub trait CountAttempts {
    /// Makes every transient failure one of eight attempts, however many keys fail.
    #[must_use]
    fn count_attempts(self) -> Self;
}

impl CountAttempts for ConsumerBuilder {
    fn count_attempts(self) -> Self {
        self.retry(Retry::exponential()).circuit_breaker(None)
    }
}
