//! The faults of the successive processes in one seat.

use std::time::Duration;

use fastrand::Rng;

use super::workload::SESSION;

/// What happens to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Killed so long after it has joined.
    Killed(Duration),
    /// Works, stands still for longer than its session, and goes on for so long, as a zombie at first.
    Stopped(Duration, Duration, Duration),
    /// Works, and leaves by plan.
    Leaves(Duration),
    /// Works, stands still, and is killed without going on.
    KilledWhileStopped(Duration, Duration),
    /// Killed so long after it was started, joined or not.
    KilledAtStart(Duration),
    /// Works, is asked to leave, and killed so long after that.
    KilledWhileLeaving(Duration, Duration),
    /// Works, stands still for less than its session, and leaves by plan.
    Hiccups(Duration, Duration),
}

const KINDS: usize = 7;

impl Fault {
    fn draw(kind: usize, random: &mut Rng) -> Self {
        let mut ms = |from, to| Duration::from_millis(random.u64(from..to));
        match kind {
            0 => Self::Killed(ms(1500, 7000)),
            1 => Self::Stopped(ms(1500, 6000), SESSION + ms(800, 2500), ms(500, 4000)),
            2 => Self::Leaves(ms(1500, 7000)),
            3 => Self::KilledWhileStopped(ms(1500, 6000), ms(100, 4000)),
            4 => Self::KilledAtStart(ms(0, 600)),
            5 => Self::KilledWhileLeaving(ms(1500, 6000), ms(0, 300)),
            _ => Self::Hiccups(ms(1500, 6000), ms(50, 1500)),
        }
    }
}

/// An endless sequence of faults. The first ones are those that every run must have, and differ by seat.
#[derive(Debug)]
pub(super) struct FaultSchedule {
    random: Rng,
    pending: Vec<usize>,
}

impl FaultSchedule {
    pub(super) fn new(seed: u64, seat: u64) -> Self {
        // The last one is drawn first.
        Self { random: Rng::with_seed(seed), pending: vec![seat as usize % 3] }
    }

    pub(super) fn draw(&mut self) -> Fault {
        if self.pending.is_empty() {
            self.pending.extend(0..KINDS);
            self.random.shuffle(&mut self.pending);
        }
        let kind = self.pending.pop().unwrap_or_default();
        Fault::draw(kind, &mut self.random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_three_seats_begin_with_a_kill_a_stop_and_a_leave() {
        let first = |seat| FaultSchedule::new(7, seat).draw();
        assert!(matches!(first(0), Fault::Killed(_)));
        assert!(matches!(first(1), Fault::Stopped(_, still, _) if still > SESSION));
        assert!(matches!(first(2), Fault::Leaves(_)));
    }

    #[test]
    fn one_seed_always_gives_the_same_faults() {
        let draw = |seed| {
            let mut schedule = FaultSchedule::new(seed, 0);
            std::iter::repeat_with(move || schedule.draw()).take(50).collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }
}
