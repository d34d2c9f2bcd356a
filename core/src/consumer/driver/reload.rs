//! Reads the bodies that the executor dropped to save memory.

use std::collections::HashSet;

use super::wait::run_jobs;
use crate::ErrorKind;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::log::Want;
use crate::membership::OutOfRange;
use crate::types::{Claim, Offset};

/// Serves the executor's requests, with one read at a time per claim.
pub(super) async fn reload_loop(engine: &Engine) {
    let mut busy = HashSet::new();
    run_jobs(engine, |jobs, finished: Option<Claim>| {
        if let Some(claim) = finished {
            busy.remove(&claim);
        }
        for (claim, offsets) in engine.locked(|state| state.reloads().pending(&busy)) {
            busy.insert(claim);
            jobs.push(async move {
                // Ascending, so that one read answers the requests that follow it.
                for offset in offsets {
                    reload(engine, claim, offset).await;
                }
                claim
            });
        }
    })
    .await;
}

async fn reload(engine: &Engine, claim: Claim, offset: Offset) {
    let Some(max) = engine.locked(|state| state.begin_reload(claim, offset)) else { return };
    let partition = claim.partition;
    let want = Want { partition: partition.partition, from: offset, max };
    let read = engine.log(partition).read(&[want], max).await;
    let now = engine.runtime.now();
    let error = match read.map(|chunks| chunks.into_iter().next()) {
        Ok(Some(mut chunk))
            if chunk.records.first().is_some_and(|first| first.offset == offset) =>
        {
            engine.config.rekey(&mut chunk.records);
            return engine.update(|state, effects| state.reloaded(claim, chunk, now, effects));
        }
        Ok(_) => {
            let hint = "the record was deleted while it waited; increase retention, or set `out_of_range` to skip it";
            let error = engine.config.error(ErrorKind::Trimmed).in_partition(partition);
            error.at_offset(offset).with_hint(hint)
        }
        Err(error) => error,
    };
    if engine.is_cancelled(claim) {
        // The new owner of the partition may have handled the record.
        return;
    }
    if error.kind() == ErrorKind::Trimmed && engine.options().out_of_range != OutOfRange::Fail {
        if !engine.begin_out_of_range(claim, offset..offset.after()) {
            return;
        }
        engine.warn(&Warning::Skipped { partition, from: offset, to: offset.after() });
        engine.update(|state, effects| state.skip_deleted(claim, offset, now, effects));
    } else {
        engine.fail(error);
    }
}
