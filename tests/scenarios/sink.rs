//! What the sink of a bulk handler does to whole calls: it has a quota, hangs, or fails them.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use procession::Failure;

use crate::world::World;

const QUOTA: u32 = 8;
const QUOTA_PER: Duration = Duration::from_millis(20);

pub(crate) struct Sink {
    random: Mutex<fastrand::Rng>,
    /// The start of the quota's period, and its calls.
    used: Mutex<(Instant, u32)>,
}

impl Sink {
    pub(crate) fn new(world: &World) -> Self {
        Self {
            random: fastrand::Rng::with_seed(world.scenario.seed).into(),
            used: (world.runtime.now(), 0).into(),
        }
    }

    /// Fails unless the sink goes on to the call's records.
    pub(crate) async fn accept(&self, world: &World, turns: usize) -> Result<(), Failure> {
        let draw = self.random.lock().expect("no call panics").u8(..30);
        let failure = match (self.is_over_quota(world.runtime.now()), draw) {
            (true, 0..10) | (_, 0) => Failure::postpone_tenant(QUOTA_PER),
            (true, 10..20) | (_, 1) => Failure::postpone(QUOTA_PER),
            (true, _) | (_, 2) => Failure::transient("over the quota").retry_after(QUOTA_PER),
            (_, 3) => {
                world.sleep_ms(200).await;
                Failure::transient("no answer in time").timed_out()
            }
            (_, 4) => Failure::transient("connection reset").unanswered(),
            (_, 5 | 6) => Failure::transient("deadlock"),
            (_, 7..10) if turns > 1 => Failure::permanent("too large"),
            _ => return Ok(()),
        };
        if turns > 1 {
            world.fire("failed bulk");
        }
        Err(failure)
    }

    fn is_over_quota(&self, now: Instant) -> bool {
        let mut used = self.used.lock().expect("no call panics");
        *used = if now < used.0 + QUOTA_PER { (used.0, used.1 + 1) } else { (now, 1) };
        used.1 > QUOTA
    }
}
