//! What handlers do: most are quick, some are slow, block, fail or panic; and each good end has an
//! effect in the history, at its place.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use fastrand::Rng;
use procession_core::{Bare, Failure, Runtime as _, Stored, Turn};
use procession_ordercheck::{Applied, Member, Place};

use super::PLANNED;

/// What becomes of one record in one turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behaviour {
    Quick,
    /// Awaits for so long.
    Waits(Duration),
    /// Holds its thread for so long.
    Blocks(Duration),
    Fails,
    Postpones,
    /// What becomes of the record is a matter of policy.
    FailsPermanently,
    Panics,
}

/// Attempts above this always end well, so that no record ever uses up all of its attempts.
const ATTEMPTS_BAD: u32 = 4;

/// The group that gets records faster than most members handle them, so that it is isolated.
pub(crate) const LAGGING: &str = "lagging";

impl Behaviour {
    /// `slow` is the usual wait, and up to three times it; so many in ten thousand are `bad`.
    pub(crate) fn of(random: &mut Rng, attempt: u32, slow: Duration, bad: u32) -> Self {
        let ms = |most| Duration::from_millis(most);
        if attempt <= ATTEMPTS_BAD && random.u32(..10_000) < bad {
            return Self::FailsPermanently;
        }
        match random.u32(..1000) {
            0..600 => Self::Quick,
            600..900 => Self::Waits(slow * random.u32(1..4)),
            900..920 => Self::Waits(ms(random.u64(20..150))),
            920..935 => Self::Blocks(ms(random.u64(1..10))),
            935..945 => Self::Postpones,
            945..985 if attempt <= ATTEMPTS_BAD => Self::Fails,
            985..999 if attempt <= ATTEMPTS_BAD => Self::Panics,
            _ => Self::Quick,
        }
    }
}

/// Where effects go, and where their order is decided.
pub(crate) trait Sink: Send + Sync + std::fmt::Debug {
    fn apply(&self, place: Place, number: Option<i64>, epoch: i64) -> Applied;
}

/// In one process nothing comes between an effect and its line.
impl Sink for Member {
    fn apply(&self, place: Place, number: Option<i64>, epoch: i64) -> Applied {
        self.effect(place, number, epoch, Applied::Applied);
        Applied::Applied
    }
}

/// The handler of one member.
#[derive(Debug)]
pub(crate) struct Handler {
    pub(crate) sink: Arc<dyn Sink>,
    pub(crate) subscription: String,
    pub(crate) random: Mutex<Rng>,
    /// See [`Behaviour::of`].
    pub(crate) slow: Duration,
    /// How long a record of [`LAGGING`] takes.
    pub(crate) lagging: Duration,
    /// So many turns in ten thousand fail permanently.
    pub(crate) bad: u32,
    /// Set if a turn that blocks its thread can outlast the member's drain. The history then shows each as a pause.
    pub(crate) records_blocks: Option<Member>,
    /// The planted bug: effects are left to tasks of this runtime.
    pub(crate) leaves_effects: Option<tokio::runtime::Handle>,
}

impl Handler {
    /// Handles the records of a turn, one after the other.
    pub(crate) async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        for (done, stored) in turn.records().iter().enumerate() {
            let attempt = if done == 0 { turn.attempt() } else { 1 };
            let behaviour = self.behaviour(stored, attempt);
            if let Behaviour::Waits(time) = behaviour {
                wait(time).await;
            }
            self.end(&turn, stored, behaviour).map_err(|e| e.after_first(done as u32))?;
        }
        Ok(())
    }

    /// The same on a thread of its own.
    pub(crate) fn handle_blocking(&self, turn: &Turn) -> Result<(), Failure> {
        match self.behaviour(turn.record(), turn.attempt()) {
            Behaviour::Waits(time) => self.end(turn, turn.record(), Behaviour::Blocks(time)),
            behaviour => self.end(turn, turn.record(), behaviour),
        }
    }

    /// One time in so many.
    pub(crate) fn now_and_then(&self, times: u32) -> bool {
        self.random().u32(..times) == 0
    }

    fn end(&self, turn: &Turn, stored: &Stored, behaviour: Behaviour) -> Result<(), Failure> {
        match behaviour {
            Behaviour::Quick | Behaviour::Waits(_) => {}
            Behaviour::Blocks(time) => {
                // Ended at once, because the driver takes a lasting pause for a stopped process.
                if let Some(member) = &self.records_blocks {
                    member.pause();
                    member.resume();
                }
                std::thread::sleep(time);
            }
            Behaviour::Fails => return Err(Failure::transient("planned to fail")),
            Behaviour::Postpones => return Err(Failure::postpone(Duration::from_millis(20))),
            Behaviour::FailsPermanently => {
                return Err(Failure::permanent("planned to fail permanently"));
            }
            Behaviour::Panics => std::panic::panic_any(PLANNED),
        }
        // The last thing before the good end: nothing can come between but the death of the process.
        match self.effect(turn, stored) {
            Applied::Fenced => Err(Failure::transient("the sink knows a newer epoch")),
            _ => Ok(()),
        }
    }

    fn effect(&self, turn: &Turn, stored: &Stored) -> Applied {
        let number = crate::compare::number(stored);
        let place = Place {
            sub: self.subscription.clone(),
            partition: i64::from(turn.partition().partition.get()),
            offset: stored.offset.get() as i64,
            group: stored.key().map(|key| key.as_bytes().to_vec()).unwrap_or_default(),
        };
        let epoch = turn.epoch().get() as i64;
        match &self.leaves_effects {
            None => self.sink.apply(place, number, epoch),
            Some(tasks) => {
                let (sink, late) = (Arc::clone(&self.sink), self.random().u64(..40));
                drop(tasks.spawn(async move {
                    wait(Duration::from_millis(late)).await;
                    sink.apply(place, number, epoch);
                }));
                Applied::Applied
            }
        }
    }

    fn behaviour(&self, stored: &Stored, attempt: u32) -> Behaviour {
        let lags = stored.key().is_some_and(|key| key.as_bytes() == LAGGING.as_bytes());
        let behaviour = Behaviour::of(&mut self.random(), attempt, self.slow, self.bad);
        match behaviour {
            Behaviour::Quick | Behaviour::Waits(_) if lags && self.lagging.is_zero() => {
                Behaviour::Quick
            }
            Behaviour::Quick | Behaviour::Waits(_) if lags => Behaviour::Waits(self.lagging),
            behaviour => behaviour,
        }
    }

    fn random(&self) -> std::sync::MutexGuard<'_, Rng> {
        self.random.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// On any runtime and none.
pub(crate) async fn wait(time: Duration) {
    let (mut timer, at) = (Bare.timer(), Instant::now() + time);
    poll_fn(|cx| timer.poll_at(at, cx)).await;
}
