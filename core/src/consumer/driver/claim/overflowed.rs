//! Gives a new owner the progress that is in the overflow log. If that cannot be used, its records repeat.

use futures::FutureExt;

use super::rewind::{Cause, discard};
use crate::Error;
use crate::consumer::driver::overflow::follow;
use crate::consumer::driver::wait::retry;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::types::{PartitionId, Progress};

/// Returns progress without a pointer. `is_outdated`: dead letters have been finished since it was committed.
pub(super) async fn restore(
    engine: &Engine,
    partition: PartitionId,
    stored: Progress,
    is_outdated: bool,
    wanted: impl Fn() -> bool + Sync,
) -> Result<Progress, Error> {
    let waits = |error| Warning::ClaimWaits { partition, error };
    if let Some(left) = stored.left_by_seek().filter(|it| it.overflow().is_some()) {
        let whole = retry(engine, &wanted, waits, || follow(engine, &left).boxed()).await?;
        return Ok(stored.with_left_by_seek(Some(whole.as_ref().unwrap_or(&left))));
    }
    let cause = if stored.overflow().is_none() {
        return Ok(stored);
    } else if engine.options().progress_overflow.is_none() {
        Cause::NoOverflowLog
    } else {
        match retry(engine, &wanted, waits, || follow(engine, &stored).boxed()).await? {
            Some(whole) if is_outdated => {
                let plain = discard(engine, partition, &stored, Cause::Outdated, &wanted).await?;
                return Ok(plain.with_left_by_seek(Some(&whole)));
            }
            Some(whole) => return Ok(whole),
            None => Cause::OverflowLost,
        }
    };
    discard(engine, partition, &stored, cause, &wanted).await
}
