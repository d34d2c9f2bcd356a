//! Reads the payloads that the executor has evicted, and tells it which records the log will keep.

use futures::FutureExt;

use super::catch_up::{empty_read, last_quarter_end};
use super::wait::{retry, run_jobs};
use crate::ErrorKind;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::executor::Evictable;
use crate::log::{CleanupPolicy, Want};
use crate::membership::OutOfRange;
use crate::runtime::yield_now;
use crate::types::{Budget, Claim, Offset};

pub(super) async fn reload_loop(engine: &Engine) {
    run_jobs(engine, |jobs, _| {
        let (reads, questions): (Vec<_>, _) = engine.locked(|state| {
            (std::iter::from_fn(|| state.begin_reload()).collect(), state.take_horizon_questions())
        });
        for (claim, offset, max) in reads {
            let job = async move {
                reload(engine, claim, offset, max).await;
                // A log that answers at once must not keep the driver's other loops from running.
                yield_now().await;
                engine.locked(|state| state.end_reload(claim));
            };
            jobs.push(job.left_future());
        }
        for claim in questions {
            jobs.push(find_horizon(engine, claim).right_future());
        }
    })
    .await;
}

async fn find_horizon(engine: &Engine, claim: Claim) {
    let log = engine.log(claim.partition);
    let policy = log.cleanup_policy();
    let from = if policy.keeps_unfinished {
        Some(Offset::ZERO)
    } else {
        let request = || last_quarter_end(engine, &*log, claim, policy).boxed();
        let warning = |error| Warning::CatchUpWaits { log: log.info().name.clone(), error };
        retry(engine, || !engine.is_cancelled(claim), warning, request).await.ok()
    };
    let now = engine.runtime.now();
    let evictable = from.map(|from| Evictable { from, is_last_resort: may_compact(policy) });
    engine.update(|state, effects| state.set_horizon(claim, evictable, now, effects));
}

const fn may_compact(policy: CleanupPolicy) -> bool {
    policy.compacts || policy.is_unknown
}

async fn reload(engine: &Engine, claim: Claim, offset: Offset, max: Budget) {
    let (partition, log) = (claim.partition, engine.log(claim.partition));
    let wants = [Want { partition: partition.partition, from: offset, max }];
    let is_wanted = || {
        !engine.is_cancelled(claim)
            && engine.locked(|state| state.reload_size(claim, offset).is_some())
    };
    let warning = |error| Warning::CatchUpWaits { log: log.info().name.clone(), error };
    let request = async || {
        let chunks = log.read(&wants, max).await?;
        // Only an answer that passes the offset shows that its record is gone.
        let chunk = chunks.into_iter().find(|chunk| offset < chunk.next);
        chunk.ok_or_else(|| empty_read(engine).in_partition(partition))
    };
    let read = retry(engine, is_wanted, warning, || request().boxed()).await;
    let now = engine.runtime.now();
    // The read succeeded without this record, so compaction has replaced it. A restart would skip it too.
    // The read may have shown the log that compaction was turned on.
    let is_replaced = read.is_ok() && may_compact(log.cleanup_policy());
    let error = match read {
        Ok(mut chunk) if chunk.records.first().is_some_and(|first| first.offset == offset) => {
            engine.config.rekey(&mut chunk.records);
            return engine.update(|state, effects| state.reloaded(claim, chunk, now, effects));
        }
        Err(error) if error.kind() != ErrorKind::Trimmed => error,
        _ => {
            let hint = "the record was deleted while it waited; keep records for longer, or set `out_of_range` to skip it";
            let error = engine.config.error(ErrorKind::Trimmed).in_partition(partition);
            error.at_offset(offset).with_hint(hint)
        }
    };
    if !is_wanted() {
        // The new owner of the partition may have handled the record.
        return;
    }
    if !is_replaced {
        if error.kind() != ErrorKind::Trimmed || engine.options().out_of_range == OutOfRange::Fail {
            return engine.fail(error);
        }
        if !engine.begin_out_of_range(claim, offset..offset.after()) {
            return;
        }
    }
    engine.warn(&Warning::Skipped { partition, from: offset, to: offset.after() });
    engine.update(|state, effects| state.skip_deleted(claim, offset, now, effects));
}
