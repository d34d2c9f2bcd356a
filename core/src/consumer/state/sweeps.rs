//! Decides when the second reader *sweeps*: it then continues its lowest read instead of serving the groups in turn.
//!
//! On Kafka, a read at a new offset can take a hundred times as long as one that continues the last. If both kinds
//! alternated, hundreds of groups would each search the backlog alone.

use std::time::{Duration, Instant};

use crate::runtime::later;

/// A sweep lasts this many times as long as the read before it has exceeded the fastest one.
const FACTOR: u32 = 3;
/// So the groups at higher offsets wait at most this long for it.
const SWEEP_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Sweeps {
    fastest: Option<Duration>,
    /// The length and the end of the last sweep.
    last: Option<(Duration, Instant)>,
}

impl Sweeps {
    /// The length of the sweep that is under way.
    pub(crate) fn current(&self, now: Instant) -> Option<Duration> {
        self.last.filter(|(_, end)| now < *end).map(|(length, _)| length)
    }

    pub(crate) fn note_read(&mut self, started: Instant, now: Instant) {
        let took = now.saturating_duration_since(started);
        let fastest = *self.fastest.insert(self.fastest.map_or(took, |it| it.min(took)));
        if self.current(started).is_none() {
            let length = took.saturating_sub(fastest).saturating_mul(FACTOR).min(SWEEP_MAX);
            self.last = Some((length, later(now, length)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_read_outside_a_sweep_starts_one() {
        let (mut sweeps, mut now) = (Sweeps::default(), Instant::now());
        let lengths = [2, 2, 12, 20, 20, 2, 5000].map(|took| {
            let started = now;
            now += Duration::from_millis(took);
            sweeps.note_read(started, now);
            sweeps.current(now).map(|length| length.as_millis())
        });
        assert_eq!(lengths, [None, None, Some(30), Some(30), None, None, Some(1000)]);
    }
}
