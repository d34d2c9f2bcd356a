//! One run: a safety phase with faults, a liveness phase without, then the verdict.
//!
//! ```text
//!  mod.rs      the loop: who moves next, and when time passes
//!  faults.rs   what goes wrong, and when
//!  lives.rs    processes and members: started, killed, started again
//!  end.rs      everything drains; the log is closed, cut off, opened and read once more
//! ```

mod end;
mod faults;
mod lives;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use procession_core::PartitionId;

use self::lives::Slot;
use crate::coverage::Coverage;
use crate::judge::{self, Failure};
use crate::node::Node;
use crate::plan::{Fault, Plan};
use crate::scheduler::Life;
use crate::work::Work;
use crate::world::World;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The plan.
    pub plan: Plan,
    /// The history, in the format of `ordercheck`.
    pub history: String,
    /// The event counts.
    pub coverage: Coverage,
    /// The failure, if any.
    pub failure: Option<Failure>,
}

/// A run that takes more steps than this is stuck in a circle.
const STEPS_MAX: u64 = 300_000;
/// With faults on: so long without anything sent or begun, and the next fault comes.
const BORED_AFTER: Duration = Duration::from_secs(4);
/// With faults off: everything is done after this.
const CALM_MAX: Duration = Duration::from_secs(300);

pub(crate) struct Run {
    world: Arc<World>,
    work: Arc<dyn Work>,
    node: Option<Node>,
    /// When the process is started, if it is not there.
    start_at: Duration,
    slots: Vec<Slot>,
    lives: u32,
    faults: VecDeque<Fault>,
    /// Steps until the fault in front happens, once the run has come so far.
    countdown: Option<u32>,
    /// The machine, too, dies when the disk says that it is off.
    power: bool,
    /// All is drained: who leaves does not come back.
    finishing: bool,
    later: Vec<(Duration, Later)>,
    steps: u64,
    /// When anything was last sent or begun, and how much by then.
    moved: (Duration, u32),
    random: fastrand::Rng,
}

/// What a fault leaves to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Later {
    Resume(Life),
    Unmute(Life),
    MakeRoom,
    Shuffle,
    ResumeMember(Life),
    ResumePartition(Life, PartitionId),
    ResumeGroup(String),
}

/// What is wrong with a run beside its history.
pub(crate) type Broken = (&'static str, String);

/// Runs a plan.
pub(crate) fn run(plan: &Plan, work: &Arc<dyn Work>) -> Outcome {
    // What the library draws without a seed comes from here.
    fastrand::seed(plan.seed);
    let world = World::new(plan.clone(), Arc::clone(work));
    let mut run = Run::new(Arc::clone(&world), Arc::clone(work));
    let broken = match catch_unwind(AssertUnwindSafe(|| run.play())) {
        Ok(Ok(())) => None,
        Ok(Err(broken)) => Some(broken),
        Err(panic) => Some(("panic", judge::message_of(&*panic))),
    };
    let steps = run.steps;
    // After a panic a drop may panic again.
    let _ = catch_unwind(AssertUnwindSafe(move || drop(run)));
    world.counters.count(|c| {
        c.seeds = 1;
        c.steps = steps;
    });
    judge::judge(&world, broken)
}

impl Run {
    fn new(world: Arc<World>, work: Arc<dyn Work>) -> Self {
        let random = fastrand::Rng::with_seed(world.plan.seed ^ 4);
        let slots = Slot::all(&world.plan);
        let faults = world.plan.faults.iter().copied().collect();
        Self {
            world,
            work,
            node: None,
            start_at: Duration::ZERO,
            slots,
            lives: 0,
            faults,
            countdown: None,
            power: false,
            finishing: false,
            later: Vec::new(),
            steps: 0,
            moved: (Duration::ZERO, 0),
            random,
        }
    }

    fn play(&mut self) -> Result<(), Broken> {
        while !self.is_safety_over() {
            self.faults()?;
            self.step()?;
        }
        self.calm()?;
        self.finish()
    }

    fn is_safety_over(&self) -> bool {
        let plan = &self.world.plan;
        let total = plan.records * (1 + plan.subscriptions);
        let all = self.moved.1 >= total - total / 16;
        self.faults.is_empty() && self.world.cuts.are_over() && (all || self.is_bored())
    }

    fn is_bored(&self) -> bool {
        self.world.clock.elapsed() > self.moved.0 + BORED_AFTER
    }

    /// Something moves: a task is polled, a worker of the log works, or time passes.
    fn step(&mut self) -> Result<(), Broken> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return Err(("circle", format!("{STEPS_MAX} steps, and no end")));
        }
        if self.world.disk.is_off() {
            self.die(self.power)?;
        }
        self.lives()?;
        let marks = self.world.marks();
        if marks > self.moved.1 {
            self.moved = (self.world.clock.elapsed(), marks);
        }
        let tasks = self.world.scheduler.ready();
        let crew = self.node.as_ref().map(Node::ready).unwrap_or_default();
        if tasks + crew.len() == 0 {
            return self.let_time_pass();
        }
        let slow = self.world.plan.log.slow;
        let disk = !crew.is_empty() && (tasks == 0 || self.random.u8(..8) >= slow);
        if disk {
            let at = self.random.usize(..crew.len());
            if let Some(node) = &mut self.node {
                node.step(crew[at]);
            }
        } else {
            self.world.scheduler.poll_one();
        }
        if self.random.u8(..32) == 0 {
            self.world.clock.pass(Duration::from_micros(self.random.u64(1..2000)));
        }
        self.world.clock.fire_due();
        Ok(())
    }

    /// Nothing can move: on to the next moment at which something can.
    fn let_time_pass(&mut self) -> Result<(), Broken> {
        let next = [
            self.world.clock.next_timer(),
            self.node.as_ref().and_then(|node| node.next_due()),
            self.node.is_none().then_some(self.start_at),
            self.slots.iter().filter_map(Slot::due).min().filter(|_| self.node.is_some()),
            self.later.iter().map(|(at, _)| *at).min(),
        ];
        let bored = (!self.world.is_calm()).then_some(self.moved.0 + BORED_AFTER * 2);
        let Some(next) = next.into_iter().flatten().chain(bored).min() else {
            return Err(("asleep", self.what_is_left()));
        };
        self.world.clock.advance_to(next);
        self.world.clock.fire_due();
        Ok(())
    }
}
