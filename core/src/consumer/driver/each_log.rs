//! Runs one loop for each source log, for as long as the consumer has that log.

use std::collections::HashMap;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::{AbortHandle, abortable, join_all, select};
use futures::stream::FuturesUnordered;

use crate::consumer::engine::Engine;
use crate::log::Log;
use crate::signal::Seen;
use crate::types::LogId;

pub(super) async fn for_each_log<F: Future<Output = ()>>(
    engine: &Engine,
    start: impl Fn(LogId, Arc<dyn Log>) -> F,
) {
    if !engine.options().adds_logs {
        join_all(engine.logs().into_iter().map(|(id, log)| start(id, log))).await;
        return;
    }
    let (mut seen, mut loops) = (Seen::default(), FuturesUnordered::new());
    let mut running = HashMap::<LogId, (Arc<dyn Log>, AbortHandle)>::new();
    loop {
        let mut before = std::mem::take(&mut running);
        for (id, log) in engine.logs() {
            let is_same = before.get(&id).is_some_and(|(known, _)| Arc::ptr_eq(known, &log));
            let kept = if is_same { before.remove(&id) } else { None };
            let entry = kept.unwrap_or_else(|| {
                let (future, handle) = abortable(start(id, Arc::clone(&log)));
                loops.push(future);
                (log, handle)
            });
            running.insert(id, entry);
        }
        before.into_values().for_each(|(_, handle)| handle.abort());
        let run = async {
            while loops.next().await.is_some() {}
            pending::<()>().await;
        };
        select(pin!(engine.logs_changed.changed(&mut seen)), pin!(run)).await;
    }
}
