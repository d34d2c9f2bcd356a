//! Which fate each life meets: a deck of cards, shuffled by the seed, so that no kind is left to luck.

use std::time::Duration;

use fastrand::Rng;

/// What happens to a life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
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

impl Fate {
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

    fn deal(kind: usize, random: &mut Rng) -> Self {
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

/// Cards of one round.
const CARDS: usize = 10;
/// What even the shortest run must meet comes first.
const FIRST: usize = 4;

/// Deals fates without end.
#[derive(Debug)]
pub(crate) struct Deck {
    random: Rng,
    cards: Vec<usize>,
    dealt: usize,
}

impl Deck {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let (mut first, mut later): (Vec<_>, Vec<_>) = (0..CARDS).partition(|card| *card < FIRST);
        random.shuffle(&mut first);
        random.shuffle(&mut later);
        // The last one is dealt first.
        later.append(&mut first);
        Self { random, cards: later, dealt: 0 }
    }

    pub(crate) fn deal(&mut self) -> Fate {
        if self.cards.is_empty() {
            self.cards.extend(0..CARDS);
            self.random.shuffle(&mut self.cards);
        }
        self.dealt += 1;
        let card = self.cards.pop().unwrap_or_default();
        Fate::deal(card, &mut self.random)
    }

    /// Whether all was dealt that even the shortest run must meet.
    pub(crate) const fn has_shown_the_least(&self) -> bool {
        self.dealt >= FIRST
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_run_meets_a_kill_a_stop_a_full_disk_and_a_kill_in_recovery() {
        for seed in 0..100 {
            let mut deck = Deck::new(seed);
            let mut names: Vec<_> =
                std::iter::from_fn(|| (!deck.has_shown_the_least()).then(|| deck.deal().name()))
                    .collect();
            names.sort_unstable();
            let least =
                ["full disk", "killed at work", "killed in recovery", "stopped and continued"];
            assert_eq!(names, least, "seed {seed}");
        }
    }

    #[test]
    fn one_seed_always_deals_the_same_fates_and_each_of_them_in_a_round() {
        let deal = |seed, count| {
            let mut deck = Deck::new(seed);
            std::iter::repeat_with(move || deck.deal()).take(count).collect::<Vec<_>>()
        };
        assert_eq!(deal(7, 100), deal(7, 100));
        assert_ne!(deal(7, 100), deal(8, 100));
        let mut names: Vec<_> = deal(7, CARDS).iter().map(|fate| fate.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), CARDS - 1, "killed at work is there twice: {names:?}");
    }
}
