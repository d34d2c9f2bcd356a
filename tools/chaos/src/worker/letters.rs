//! Records that fail permanently: another policy in each life, and a person who orders everything back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures::executor::block_on;
use procession_core::{Class, ConsumerBuilder, Error, ErrorKind, Letters, Log, Policy};

use super::Kind;

/// What becomes of a record that fails permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PolicyPlan {
    Park,
    DeadLetter,
    Skip,
    Cascade,
    Block,
    Stop,
}

/// The subscription in which every life cascades: of the others nobody can say which dead records are to
/// keep those behind them from their handlers.
pub(crate) const CASCADING: Kind = Kind::Batches;

impl PolicyPlan {
    const ALL: [Self; 6] =
        [Self::Park, Self::DeadLetter, Self::Skip, Self::Cascade, Self::Block, Self::Stop];

    /// That of a life, counted from 1, for members of this kind: all of them in turn.
    pub(crate) fn of(life: u64, kind: Kind, plants_loss: bool) -> Self {
        match kind {
            // A redrive is refused once the planted commit has passed a parked record, which would end the run early.
            Kind::Handlers if plants_loss => Self::DeadLetter,
            CASCADING => Self::Cascade,
            _ => Self::ALL[(life as usize + kind as usize) % Self::ALL.len()],
        }
    }

    /// Of ten thousand turns so many fail permanently. Under one policy each of them ends a run.
    pub(crate) const fn share(self) -> u32 {
        match self {
            Self::Stop => 5,
            _ => 100,
        }
    }

    /// Whatever this life does, groups may wait in the log of letters since another one: so it always
    /// has one policy that knows the log.
    pub(crate) fn set(
        self,
        builder: ConsumerBuilder,
        letters: impl Log + 'static,
    ) -> ConsumerBuilder {
        let letters: Arc<dyn Log> = Arc::new(letters);
        let policy = match self {
            Self::Stop => Policy::Stop,
            Self::Skip => Policy::Skip,
            Self::Block => Policy::Block,
            Self::DeadLetter => Policy::DeadLetter(Arc::clone(&letters)),
            Self::Cascade => Policy::Cascade(Arc::clone(&letters)),
            Self::Park => Policy::Park(Arc::clone(&letters)),
        };
        builder.on_exhausted(policy).on_exhausted_of(Class::Corrupt, Policy::Cascade(letters))
    }
}

/// Orders everything back now and then, until `wait` says that it is over.
///
/// # Errors
/// If an order fails, and the next one would too.
pub(crate) fn redrive_letters(
    letters: &Letters,
    seed: u64,
    wait: impl Fn(Duration) -> bool,
) -> Result<(), Error> {
    let (mut random, mut took) = (Rng::with_seed(seed ^ 0x1e77), Duration::ZERO);
    // The log grows, and each order reads all of it.
    while !wait(Duration::from_millis(random.u64(50..700)) + took * 10) {
        let begun = Instant::now();
        match block_on(order(letters, random.bool())) {
            // The disk is full, or the broker away.
            Err(error) if error.is_retryable() || error.kind() == ErrorKind::Unknown => {}
            ordered => ordered?,
        }
        took = begun.elapsed();
    }
    Ok(())
}

/// Redrives the letters of each subscription that shares the log, and returns their number.
///
/// # Errors
/// If the log cannot be read or written.
pub(crate) async fn redrive_all(letters: &Letters) -> Result<u64, Error> {
    let list = letters.list().await?;
    let names: BTreeSet<&str> = list.iter().map(|entry| &*entry.origin.subscription).collect();
    let mut count = 0;
    for name in names {
        count += letters.of_subscription(name).redrive_all().await?;
    }
    Ok(count)
}

/// All at once, or group by group.
async fn order(letters: &Letters, all: bool) -> Result<(), Error> {
    if all {
        return redrive_all(letters).await.map(drop);
    }
    for waiting in letters.list().await? {
        letters.redrive(&waiting).await?;
    }
    Ok(())
}
