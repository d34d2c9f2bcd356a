//! What members do with a turn.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use procession_core::{BoxFuture, Failure, Partition, Stored, Turn};
use procession_ordercheck::{Applied, Member};

use crate::coordinator::LEASE;
use crate::plan::{HandlerPlan, Lag};
use crate::scheduler::{Life, give_way};
use crate::stuck::Stuck;
use crate::world::World;

/// Handles turns. One for all members of a run.
pub(crate) trait Work: Send + Sync {
    fn handle(
        &self,
        turn: Turn,
        context: HandlerContext,
    ) -> BoxFuture<'static, Result<(), Failure>>;

    /// What a record holds; `None` leaves it to the run.
    fn payload(&self, number: u32, group: &str) -> Option<Vec<u8>> {
        let _ = (number, group);
        None
    }

    /// Looks at the end of a run, with all that the log holds, whether all is as it must be.
    fn check(&self, found: &[(Partition, Stored)]) -> Result<(), String> {
        let _ = found;
        Ok(())
    }
}

/// A handler's access to its member and to the simulated clock and scheduler.
#[derive(Clone)]
pub struct HandlerContext {
    pub(crate) world: Arc<World>,
    pub(crate) member: Member,
    pub(crate) life: Life,
    pub(crate) subscription: Arc<str>,
}

impl HandlerContext {
    /// A turn begins.
    pub(crate) fn begin(&self, turn: &Turn) {
        self.world.mark();
        let partition = turn.partition().partition;
        for stored in turn.records() {
            if self.world.ledger.given(&self.subscription, partition, stored) {
                self.world.counters.count(|c| c.overlap_opportunities += 1);
            }
        }
    }

    /// Yields to the scheduler, which may resume the handler soon, much later or never. Call it
    /// wherever the real handler waits, especially between effects.
    pub async fn step(&self) {
        let times = self.world.random().u32(1..4);
        for _ in 0..times {
            give_way().await;
        }
    }

    /// Waits, on the simulated clock.
    pub async fn sleep(&self, duration: Duration) {
        self.world.clock.sleep(duration).await;
    }

    /// The time since the run began, on the simulated clock.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.world.clock.elapsed()
    }

    /// The member's name, which changes when it restarts.
    #[must_use]
    pub fn member(&self) -> &str {
        self.member.name()
    }

    /// A number from the run's seeded generator, below the bound (which is at least 1).
    #[must_use]
    pub fn random(&self, below: u32) -> u32 {
        self.world.random().u32(..below.max(1))
    }
}

impl std::fmt::Debug for HandlerContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HandlerContext").field("member", &self.member()).finish_non_exhaustive()
    }
}

/// Quick, slow, blocking, failing and panicking turns, as the plan has them; each record's effect
/// goes to the fencing sink.
pub(crate) struct Mixed;

/// What a turn does before its effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Behaviour {
    Quick,
    Slow(u64),
    /// Waits so long that its member, which is or will be cut off, loses its lease meanwhile.
    OutlastsLease(Duration),
    /// Outlasts a lease while the servers are slow, and takes one of its member's connections.
    Long,
    Blocks(u64),
    Fails,
    Unavailable,
    Panics,
    Permanent,
}

impl Behaviour {
    /// One in three turns of a member outlasts the lease that a cut is about to end.
    fn of_cut_off(life: Life, world: &World) -> Option<Self> {
        let lease_left = world.cuts.lease_left(life)?;
        let mut random = world.random();
        let beyond = Duration::from_millis(random.u64(200..2000));
        (random.u8(..3) == 0).then_some(Self::OutlastsLease(lease_left + beyond))
    }

    /// The behaviour of a lagging group, unless it behaves like the others in this turn.
    fn of_lagging(turn: &Turn, world: &World) -> Option<Self> {
        let name = std::str::from_utf8(turn.group()?.as_ref()).ok()?;
        let lag = world.plan.lag.groups.get(name.strip_prefix('g')?.parse::<usize>().ok()?)?;
        let now_ms = world.clock.elapsed().as_millis() as u64;
        let mut random = world.random();
        match *lag {
            Lag::Slow(ms) => (random.u8(..16) > 0).then_some(Self::Slow(ms)),
            Lag::Hangs(ms) => (random.u8(..8) == 0).then(|| Self::Slow(random.u64(ms / 2..=ms))),
            Lag::BacksOff(ms) => (now_ms / ms).is_multiple_of(2).then_some(Self::Fails),
            Lag::Poisoned => (random.u8(..10) == 0).then_some(Self::Permanent),
        }
    }

    fn draw(plan: &HandlerPlan, random: &mut fastrand::Rng) -> Self {
        let at = random.u32(..1000);
        let mut bound = 0;
        let mut is = |share: u32| {
            bound += share;
            at < bound
        };
        if is(plan.slow) {
            Self::Slow(random.u64(1..=u64::from(plan.slow_ms)))
        } else if is(plan.blocks) {
            Self::Blocks(random.u64(1..3000))
        } else if is(plan.fails) {
            Self::Fails
        } else if is(plan.panics) {
            Self::Panics
        } else if is(plan.permanent) {
            Self::Permanent
        } else {
            Self::Quick
        }
    }
}

impl Work for Mixed {
    fn handle(
        &self,
        turn: Turn,
        context: HandlerContext,
    ) -> BoxFuture<'static, Result<(), Failure>> {
        Box::pin(async move {
            for at in 0..turn.records().len() {
                effect_of(&turn, at, &context).await.map_err(|e| e.after_first(at as u32))?;
            }
            Ok(())
        })
    }
}

/// Counts a turn that is dropped because its member is cut off.
struct CancelCounter<'a> {
    context: &'a HandlerContext,
    is_finished: bool,
}

impl Drop for CancelCounter<'_> {
    fn drop(&mut self) {
        let HandlerContext { world, life, .. } = self.context;
        if !self.is_finished && world.cuts.is_expiring(*life) {
            world.counters.count(|c| c.cancelled_by_cuts += 1);
        }
    }
}

/// Counts a long turn for as long as it runs.
struct LongTurn<'a>(&'a HandlerContext);

impl<'a> LongTurn<'a> {
    fn begin(context: &'a HandlerContext) -> Self {
        context.world.counters.count(|c| c.long_turns += 1);
        context.world.cuts.count_long_turn(context.life, 1);
        Self(context)
    }
}

impl Drop for LongTurn<'_> {
    fn drop(&mut self) {
        self.0.world.cuts.count_long_turn(self.0.life, -1);
    }
}

async fn effect_of(turn: &Turn, at: usize, context: &HandlerContext) -> Result<(), Failure> {
    let world = &context.world;
    let is_stuck = |from_ms| context.elapsed() >= Duration::from_millis(from_ms);
    if world.plan.lag.stuck_from_ms.is_some_and(is_stuck) && Stuck::is_group(turn.group()) {
        world.stuck.wait(turn).await;
    }
    let behaviour = if world.is_calm() {
        Behaviour::Quick
    } else if let Some(behaviour) = Behaviour::of_cut_off(context.life, world) {
        behaviour
    } else if world.cuts.slowdown().is_some() {
        Behaviour::Long
    } else if world.has_outage() {
        // The breaker must detect an outage from plain transient failures too.
        if world.plan.seed & 16 == 0 { Behaviour::Unavailable } else { Behaviour::Fails }
    } else if let Some(behaviour) = Behaviour::of_lagging(turn, world) {
        behaviour
    } else {
        Behaviour::draw(&world.plan.handler, &mut world.random())
    };
    match behaviour {
        Behaviour::Quick => {
            if world.random().bool() {
                context.step().await;
            }
        }
        Behaviour::Slow(ms) => context.sleep(Duration::from_millis(ms)).await,
        Behaviour::OutlastsLease(length) => {
            let mut counter = CancelCounter { context, is_finished: false };
            context.sleep(length).await;
            counter.is_finished = true;
        }
        Behaviour::Long => {
            let _running = LongTurn::begin(context);
            context.sleep(LEASE * 6 / 5).await;
            world.counters.count(|c| c.long_turns_finished += 1);
        }
        Behaviour::Blocks(ms) => {
            world.counters.count(|c| c.blocks += 1);
            world.freeze(Duration::from_millis(ms));
        }
        Behaviour::Fails => {
            context.step().await;
            return Err(Failure::transient("simulated: it may pass"));
        }
        Behaviour::Unavailable => return Err(Failure::unavailable("simulated outage")),
        Behaviour::Panics => {
            world.counters.count(|c| c.panics += 1);
            // As a panic, but without the hook, which would print it.
            resume_unwind(Box::new("simulated"));
        }
        Behaviour::Permanent => return Err(Failure::permanent("simulated: never")),
    }
    match world.sink.effect(&context.member, &context.subscription, turn, at) {
        Applied::Applied => {}
        Applied::Duplicate => world.counters.count(|c| c.duplicate_effects += 1),
        Applied::Fenced => world.counters.count(|c| c.fenced_effects += 1),
    }
    if world.random().u8(..4) == 0 {
        context.step().await;
    }
    Ok(())
}
