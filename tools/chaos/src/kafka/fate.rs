//! What happens to the members on one seat, one after the other.

use std::time::Duration;

use fastrand::Rng;

use super::cast::SESSION;

/// What happens to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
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

impl Fate {
    fn deal(kind: usize, random: &mut Rng) -> Self {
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

/// Deals fates without end. The first ones are those that the shortest run must meet, another one on
/// each seat.
#[derive(Debug)]
pub(super) struct Deck {
    random: Rng,
    cards: Vec<usize>,
}

impl Deck {
    pub(super) fn new(seed: u64, seat: u64) -> Self {
        // The last one is dealt first.
        Self { random: Rng::with_seed(seed), cards: vec![seat as usize % 3] }
    }

    pub(super) fn deal(&mut self) -> Fate {
        if self.cards.is_empty() {
            self.cards.extend(0..KINDS);
            self.random.shuffle(&mut self.cards);
        }
        let card = self.cards.pop().unwrap_or_default();
        Fate::deal(card, &mut self.random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_three_seats_begin_with_a_kill_a_stop_and_a_leave() {
        let first = |seat| Deck::new(7, seat).deal();
        assert!(matches!(first(0), Fate::Killed(_)));
        assert!(matches!(first(1), Fate::Stopped(_, still, _) if still > SESSION));
        assert!(matches!(first(2), Fate::Leaves(_)));
    }

    #[test]
    fn one_seed_always_deals_the_same_fates() {
        let deal = |seed| {
            let mut deck = Deck::new(seed, 0);
            std::iter::repeat_with(move || deck.deal()).take(50).collect::<Vec<_>>()
        };
        assert_eq!(deal(7), deal(7));
        assert_ne!(deal(7), deal(8));
    }
}
