//! Isolates the groups that lag in a partition that barriers may refer to.
//!
//! A barrier for everything below an offset opens for a group once the committed progress shows that group as
//! finished. It does so for the others only if those that lag have cursors. The waiting groups may belong to another
//! member, so the owner of the partition acts without being asked.

use std::time::Duration;

use crate::consumer::driver::wait::{sleep, until};
use crate::consumer::engine::Engine;
use crate::log::Log;
use crate::resize::Resize;
use crate::sync::lock;
use crate::types::{LogId, Offset, PartitionId, RoutingEpoch};

/// A group lags if one of its records is unfinished this long after it was read.
const LAG: Duration = Duration::from_secs(1);

/// It checks while records are unfinished, because a member that gains no partition is not told of a resize.
pub(super) async fn run(engine: &Engine, id: LogId, log: &dyn Log) {
    let mut last = None::<Resize>;
    loop {
        let read = until(engine, || engine.locked(|state| state.unfinished_claims(id))).await;
        sleep(engine, LAG).await;
        let info = log.info();
        if last.as_ref().map_or(RoutingEpoch::FIRST, |it| it.routing) < info.routing {
            // The members that look up barriers report a failure.
            last = log.resizes().await.ok().and_then(|mut all| all.pop()).or(last);
        }
        // The offset below which barriers may wait for a partition.
        let awaited =
            |partition: PartitionId| match engine.locked(|state| state.growths().mark(partition)) {
                Some(mark) if mark.is_changing() => {
                    let surveys = lock(&engine.surveys);
                    let survey = surveys.get(&id);
                    let is_any = survey
                        .is_some_and(|(_, survey)| survey.has_transactions(partition.partition));
                    Some(if is_any { Offset::new(u64::MAX) } else { mark.cut })
                }
                _ => last.as_ref()?.ends.get(partition.number() as usize).copied(),
            };
        for (claim, unfinished) in read {
            let end = awaited(claim.partition).filter(|end| unfinished.start < *end);
            if let Some(end) = end {
                let (end, now) = (end.min(unfinished.end), engine.runtime.now());
                engine.update(|state, _| state.isolate_below(claim, end, now));
            }
        }
    }
}
