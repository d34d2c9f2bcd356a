//! The time at which a timer or a scheduled record is due.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use procession_core::{Error, ErrorKind, Timestamp};

use super::statement::int;
use crate::database::Param;

/// The end of the year 9999.
const MILLIS_MAX: i64 = 253_402_300_800_000;

/// When a [timer](crate::Timers) or a [scheduled record](crate::Outbox::enqueue_at) is due, by the database's clock.
///
/// A `Duration`, a `SystemTime` and a `Timestamp` convert into it. Times are rounded up to milliseconds, and one in the
/// past is due at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Due {
    /// At this time.
    At(Timestamp),
    /// This long after the statement that stores it.
    After(Duration),
}

impl Due {
    /// The parameters of `coalesce(time, clock + delay)`.
    pub(super) fn params(
        self,
        operation: impl FnOnce() -> String,
    ) -> Result<[Param<'static>; 2], Error> {
        let (time, delay) = match self {
            // Kafka refuses a negative timestamp.
            Self::At(time) => (Some(time.as_millis().max(0)), 0),
            // The database's clock is rounded down.
            Self::After(delay) => (None, millis(delay).saturating_add((!delay.is_zero()).into())),
        };
        if time.unwrap_or(delay) > MILLIS_MAX {
            let hint = "the due time is after the year 9999; check its unit";
            return Err(Error::new(ErrorKind::Config, operation()).with_hint(hint));
        }
        Ok([Param::Int(time), int(delay)])
    }
}

impl From<Duration> for Due {
    fn from(delay: Duration) -> Self {
        Self::After(delay)
    }
}

impl From<Timestamp> for Due {
    fn from(time: Timestamp) -> Self {
        Self::At(time)
    }
}

impl From<SystemTime> for Due {
    fn from(time: SystemTime) -> Self {
        Self::At(Timestamp::from_millis(time.duration_since(UNIX_EPOCH).map_or(0, millis)))
    }
}

fn millis(duration: Duration) -> i64 {
    duration.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(i64::MAX)
}
