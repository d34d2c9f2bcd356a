//! The fault of each worker process. The seed shuffles rounds that hold every kind, so none is missed.

use std::time::Duration;

use fastrand::Rng;

/// What happens to a life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Killed so long after it was started, open or not.
    AtStart(Duration),
    /// Killed so long after it began to open the log.
    InRecovery(Duration),
    /// Killed so long after the log is open.
    AtWork(Duration),
    /// Works, stands still, goes on, and is killed.
    Stopped(Duration, Duration),
    /// Works, stands still, and is killed without going on.
    KilledWhileStopped(Duration, Duration),
    /// The disk fills up; then there is room again for so long, and it is killed.
    FullDisk(Duration),
    /// The disk fills up, it is killed, and the next life opens the log without any room.
    KilledOnFullDisk(Duration),
    /// Works, and ends in order.
    InOrder(Duration),
    /// Works, is asked to end, and killed so long after that.
    WhileEnding(Duration, Duration),
}

impl Fault {
    /// In a few words.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::AtStart(_) => "killed at start",
            Self::InRecovery(_) => "killed in recovery",
            Self::AtWork(_) => "killed at work",
            Self::Stopped(..) => "stopped and continued",
            Self::KilledWhileStopped(..) => "killed while stopped",
            Self::FullDisk(_) => "full disk",
            Self::KilledOnFullDisk(_) => "killed on a full disk",
            Self::InOrder(_) => "ended in order",
            Self::WhileEnding(..) => "killed while ending",
        }
    }

    fn draw(kind: usize, random: &mut Rng) -> Self {
        let mut ms = |from, to| Duration::from_millis(random.u64(from..to));
        match kind {
            0 => Self::AtWork(ms(200, 1500)),
            1 => Self::Stopped(ms(100, 600), ms(20, 600)),
            2 => Self::FullDisk(ms(50, 500)),
            3 => Self::InRecovery(ms(0, 12)),
            4 => Self::KilledWhileStopped(ms(100, 600), ms(20, 300)),
            5 => Self::KilledOnFullDisk(ms(0, 300)),
            6 => Self::AtStart(ms(0, 30)),
            7 => Self::InOrder(ms(200, 800)),
            8 => Self::WhileEnding(ms(200, 800), ms(0, 60)),
            _ => Self::AtWork(ms(20, 400)),
        }
    }
}

/// Faults in one round.
const ROUND: usize = 10;
/// The faults that every run must have. They come first.
const FIRST: usize = 4;

/// An endless sequence of faults.
#[derive(Debug)]
pub(crate) struct FaultSchedule {
    random: Rng,
    pending: Vec<usize>,
    drawn: usize,
}

impl FaultSchedule {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let (mut first, mut later): (Vec<_>, Vec<_>) = (0..ROUND).partition(|kind| *kind < FIRST);
        random.shuffle(&mut first);
        random.shuffle(&mut later);
        // The last one is drawn first.
        later.append(&mut first);
        Self { random, pending: later, drawn: 0 }
    }

    pub(crate) fn draw(&mut self) -> Fault {
        if self.pending.is_empty() {
            self.pending.extend(0..ROUND);
            self.random.shuffle(&mut self.pending);
        }
        self.drawn += 1;
        let kind = self.pending.pop().unwrap_or_default();
        Fault::draw(kind, &mut self.random)
    }

    /// Whether the faults that every run must have were drawn.
    pub(crate) const fn has_covered_required_faults(&self) -> bool {
        self.drawn >= FIRST
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_run_meets_a_kill_a_stop_a_full_disk_and_a_kill_in_recovery() {
        for seed in 0..100 {
            let mut schedule = FaultSchedule::new(seed);
            let mut names: Vec<_> = std::iter::from_fn(|| {
                (!schedule.has_covered_required_faults()).then(|| schedule.draw().name())
            })
            .collect();
            names.sort_unstable();
            let least =
                ["full disk", "killed at work", "killed in recovery", "stopped and continued"];
            assert_eq!(names, least, "seed {seed}");
        }
    }

    #[test]
    fn one_seed_always_gives_the_same_faults_and_each_of_them_in_a_round() {
        let draw = |seed, count| {
            let mut schedule = FaultSchedule::new(seed);
            std::iter::repeat_with(move || schedule.draw()).take(count).collect::<Vec<_>>()
        };
        assert_eq!(draw(7, 100), draw(7, 100));
        assert_ne!(draw(7, 100), draw(8, 100));
        let mut names: Vec<_> = draw(7, ROUND).iter().map(|fault| fault.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), ROUND - 1, "killed at work is there twice: {names:?}");
    }
}
