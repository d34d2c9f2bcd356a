//! Reads the bodies that the executor dropped to save memory.

use std::collections::HashSet;
use std::pin::pin;

use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;

use super::engine::Engine;
use crate::ErrorKind;
use crate::consumer::report::Warning;
use crate::log::Want;
use crate::membership::OutOfRange;
use crate::signal::Seen;
use crate::types::{Claim, Offset};

/// Serves the executor's requests, with one read at a time per claim. Never returns.
pub(super) async fn reload_bodies(engine: &Engine) {
    let (mut seen, mut busy) = (Seen::default(), HashSet::new());
    let mut running = FuturesUnordered::new();
    loop {
        for (claim, offsets) in engine.pending_reloads(&busy) {
            busy.insert(claim);
            running.push(async move {
                // Ascending, so that one read answers the requests that follow it.
                for offset in offsets {
                    reload(engine, claim, offset).await;
                }
                claim
            });
        }
        let changed = pin!(engine.control.changed(&mut seen));
        if running.is_empty() {
            changed.await;
        } else if let Either::Left((Some(claim), _)) = select(running.next(), changed).await {
            busy.remove(&claim);
        }
    }
}

async fn reload(engine: &Engine, claim: Claim, offset: Offset) {
    let Some(max) = engine.begin_reload(claim, offset) else { return };
    let log = &engine.logs[claim.partition.log.get() as usize];
    let want = Want { partition: claim.partition.partition, from: offset, max };
    let error = match log.read(&[want], max).await {
        Ok(chunks) => match chunks.into_iter().next() {
            Some(chunk) if chunk.records.first().is_some_and(|r| r.offset == offset) => {
                return engine.reloaded(claim, chunk);
            }
            _ => engine
                .error(ErrorKind::Trimmed)
                .in_partition(claim.partition)
                .at_offset(offset)
                .with_hint("a record that was read once is not there any more"),
        },
        Err(error) => error,
    };
    if engine.is_cut(claim) {
        // The new owner of the partition may have handled the record.
        return;
    }
    if error.kind() == ErrorKind::Trimmed && engine.options.out_of_range != OutOfRange::Fail {
        let (partition, to) = (claim.partition, offset.after());
        engine.warn(&Warning::Skipped { partition, from: offset, to });
        engine.gone(claim, offset);
    } else {
        engine.fail(error);
    }
}
