//! Adds slow turns and moves to a random scenario.

use fastrand::Rng;

use super::{KILLS, Point, Trouble, Victim};
use crate::scenario::{Command, Feature, Handling, Id, Key, Scenario, Step, pick};

/// Of four consecutive seeds, one has no fault, one has kills, one has failing controls, and one has both.
pub(super) fn draw(seed: u64) -> Scenario {
    use Feature::*;
    let mut random = Rng::with_seed(seed ^ (29 << 32));
    let mut scenario = Scenario::draw(seed, false);
    scenario.features.retain(|it| !matches!(it, Slots | Leases | Sharing));
    scenario.features.insert(Handovers);
    scenario.features.extend((random.u8(..3) == 0).then_some(Batches));
    scenario.features.extend((random.u8(..3) == 0).then_some(MixedSettings));
    scenario = scenario.with_options();
    scenario = match random.u8(..10) {
        0 => scenario.with_bulks(),
        1 => scenario.with_delay(),
        2..6 => scenario.with_live_commands(),
        _ => scenario,
    };
    let (has_kills, has_trouble) = (seed & 1 != 0, seed & 2 != 0);
    let usual = std::mem::take(&mut scenario.steps);
    // A shorter scenario has fewer commands, so that `ordercheck` can judge more.
    let length = if random.u8(..3) == 0 { usual.len().min(12) } else { usual.len() };
    let episodes: Vec<_> = (0..random.u8(2..6)).map(|_| random.usize(..length)).collect();
    let mut author = Author { random, steps: Vec::new(), sent: 0, kills: seed as usize / 2 };
    for (index, step) in usual.into_iter().take(length).enumerate() {
        match step {
            Step::Send(_, key, handling) => author.send(key, handling),
            Step::Crash if !has_kills => author.steps.push(Step::Leave(0)),
            step => author.steps.push(step),
        }
        for _ in episodes.iter().filter(|at| **at == index) {
            author.episode(has_kills, has_trouble);
        }
    }
    Scenario { steps: author.steps, ..scenario }
}

struct Author {
    random: Rng,
    steps: Vec<Step>,
    sent: Id,
    /// Selects the next kill.
    kills: usize,
}

impl Author {
    /// Starts slow turns, moves their partitions, and goes on while they run.
    fn episode(&mut self, has_kills: bool, has_trouble: bool) {
        self.steps.extend([Step::Start, Step::Resume(None), Step::WaitMs(100)]);
        let slow = self.sent;
        for _ in 0..self.random.u8(1..5) {
            let key = self.key();
            let ms = pick(&mut self.random, &[2_000, 2_100, 4_000, 9_000, 20_000, 30_000, 60_000]);
            self.send(key, Handling::TakesMs(ms));
            // In a batch, these are part of the slow turn.
            (0..self.random.u8(..4)).for_each(|_| self.send_any(key));
        }
        self.steps.push(Step::WaitMs(100));
        let mut moves = self.random.u8(..8);
        if has_kills {
            let point = KILLS[self.kills % KILLS.len()].0;
            let victim = pick(&mut self.random, &[Victim::Old, Victim::New]);
            self.steps.push(Step::KillAt(point, victim));
            // A member that shuts down is gone before the removal.
            if victim == Victim::Old && matches!(point, Point::BeforeRemoval | Point::AfterRemoval)
            {
                moves = 1;
            }
            self.kills += 1;
        }
        if has_trouble && self.random.u8(..4) == 0 {
            self.trouble();
        }
        match moves {
            0 => self.steps.extend([Step::Leave(0); 3]),
            1..4 => self.steps.push(Step::Start),
            _ => self.steps.extend([Step::Start, Step::Leave(0)]),
        }
        self.steps.push(Step::WaitMs(pick(&mut self.random, &[1_990, 2_200, 2_200, 3_000])));
        match self.random.u8(..4) {
            0 | 1 if has_trouble => self.trouble(),
            // The results arrive after the lease.
            2 if has_trouble => self.steps.push(Step::TroubleMs(Trouble::LateWrites, 50_000)),
            _ => {}
        }
        (0..self.random.u8(1..8)).for_each(|_| self.meanwhile(slow));
        self.steps.push(Step::Start);
        self.steps.push(Step::WaitMs(pick(&mut self.random, &[1, 5_000, 50_000, 70_000])));
    }

    fn meanwhile(&mut self, slow: Id) {
        let key = self.key();
        let step = match self.random.u8(..20) {
            0..3 => Step::Start,
            3..7 => Step::Leave(self.random.usize(..3)),
            7..12 => return self.send_any(key),
            12 => Step::Run(Command::Resize(self.random.u32(1..6))),
            13 => Step::Run(pick(&mut self.random, &[Command::SeekEarliest, Command::SeekLatest])),
            14 => Step::Run(Command::Skip(slow)),
            15 => Step::Run(Command::Redrive(None)),
            _ => Step::WaitMs(pick(&mut self.random, &[500, 2_500, 10_000, 44_000])),
        };
        self.steps.extend([step, Step::WaitMs(pick(&mut self.random, &[1, 30, 600]))]);
    }

    fn trouble(&mut self) {
        use Trouble::*;
        let troubles = [FailedWrites, LostReplies, SlowWrites, LateWrites, FailedLoads, SlowLoads];
        let trouble = pick(&mut self.random, &troubles);
        let ms = pick(&mut self.random, &[700, 6_000, 39_000, 46_000, 50_000, 70_000]);
        self.steps.push(Step::TroubleMs(trouble, ms));
    }

    fn send_any(&mut self, key: Key) {
        use Handling::*;
        let handling =
            pick(&mut self.random, &[Works, Works, Works, TakesMs(3_000), Fails(2), Rejects(2)]);
        self.send(key, handling);
    }

    fn send(&mut self, key: Key, handling: Handling) {
        self.steps.push(Step::Send(self.sent, key, handling));
        self.sent += 1;
    }

    fn key(&mut self) -> Key {
        self.random.u8(..8)
    }
}
