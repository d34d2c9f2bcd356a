//! Settings under which a test can predict every retry.

use std::time::Duration;

use procession_core::{ConsumerBuilder, Retry};

pub trait CountAttempts {
    /// Makes every transient failure one of eight attempts, however many keys fail. No turn is overdue or
    /// handed over, however long it takes.
    #[must_use]
    fn count_attempts(self) -> Self;
}

impl CountAttempts for ConsumerBuilder {
    fn count_attempts(self) -> Self {
        let builder = self.retry(Retry::exponential()).circuit_breaker(None);
        builder.turn_timeout(Duration::MAX).hand_over_after(Duration::MAX)
    }
}
