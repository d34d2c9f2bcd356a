//! Bugs to plant, so that a run can show that it finds them.

use clap::ValueEnum;
use futures::executor::block_on;
use procession_core::{
    Chains, ChainsOptions, Commit, ConsumerBuilder, Epoch, Error, Key, Log, Offset,
    OffsetStore as _, Order, Partition, Policy, Position, Progress,
};
use procession_file::FileLog;

/// Bugs that a run is to find, each in [`SUBSCRIPTION`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Plant {
    /// It goes on at the latest record after a crash, not where it stopped.
    Lost,
    /// Its effects are left to tasks that nobody waits for.
    Reordered,
    /// It keeps no order.
    Overlap,
}

/// Where bugs are.
pub(crate) const SUBSCRIPTION: &str = "handlers";

/// Commits everything that is there, whoever has handled it.
pub(crate) fn skip_to_the_end(log: &FileLog) -> Result<(), Error> {
    let (store, uuid) = (log.store(), log.info().uuid);
    for (index, end) in block_on(log.ends(Position::End))?.into_iter().enumerate() {
        let partition = Partition::new(index as u32);
        let key = Key { subscription: SUBSCRIPTION.into(), log: uuid, partition };
        let Some((epoch, _)) = block_on(store.claim(&key, Epoch::FIRST, Some(Offset::ZERO)))?
        else {
            continue;
        };
        let progress = Progress::at(end);
        block_on(store.commit(&[Commit { key: &key, epoch, progress: &progress }]))?;
    }
    Ok(())
}

/// Runs records in any order. Failures are dead-lettered, since parking and cascading need an order.
pub(crate) fn without_order(
    builder: ConsumerBuilder,
    letters: impl Log + 'static,
) -> ConsumerBuilder {
    builder
        .executor(Chains::new(ChainsOptions::default().order(Order::Unordered)))
        .on_exhausted(Policy::dead_letter(letters))
}
