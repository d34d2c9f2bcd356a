//! Commits progress and outputs together, for `exactly_once`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use async_trait::async_trait;
use procession_core::{
    Commit, Committed, Emitted, Error, ErrorKind, Log, Timestamp, TransactionalStore,
};

use super::{MemoryLog, cost};
use crate::store::MemoryStore;

pub(super) struct Transactions {
    store: MemoryStore,
    /// Indexed by [`Emitted::log`].
    logs: Vec<MemoryLog>,
}

impl Transactions {
    pub(super) fn open(
        store: MemoryStore,
        logs: &[Arc<dyn Log>],
    ) -> Result<Arc<dyn TransactionalStore>, Error> {
        let memory = |log: &Arc<dyn Log>| {
            MemoryLog::of(&**log).cloned().ok_or_else(|| {
                let operation = format!("write to log {:?} exactly once", log.info().name);
                Error::new(ErrorKind::Config, operation)
                    .with_hint("it is not a memory log, as the source is; omit `exactly_once`")
            })
        };
        Ok(Arc::new(Self { store, logs: logs.iter().map(memory).collect::<Result<_, _>>()? }))
    }

    /// Appends all of the outputs or none.
    fn append(&self, outputs: &[Emitted], readers: &mut Vec<Waker>) -> Committed {
        // Every transaction locks its logs in this order.
        let logs: BTreeMap<_, _> = self.logs.iter().map(|log| (log.0.info.uuid, log)).collect();
        let times: Vec<_> =
            logs.iter().map(|(uuid, log)| (*uuid, Timestamp::from((log.0.clock)()))).collect();
        let mut states: BTreeMap<_, _> =
            logs.iter().map(|(uuid, log)| (*uuid, (log.lock(), 0))).collect();
        let mut refused = Vec::new();
        for (position, Emitted { log, partition, record, .. }) in outputs.iter().enumerate() {
            let log = &self.logs[*log];
            let (state, added) = states.get_mut(&log.0.info.uuid).expect("all are locked");
            *added += cost(record);
            let is_full = state.held_bytes.saturating_add(*added) > log.0.capacity_bytes;
            match log
                .check(state, *partition, record)
                .or_else(|| is_full.then_some(ErrorKind::Full))
            {
                Some(kind @ ErrorKind::TooLarge) => {
                    refused.push((position, log.refusal(kind, *partition, record)));
                }
                Some(kind) => return Committed::Aborted(log.refusal(kind, *partition, record)),
                None => {}
            }
        }
        if !refused.is_empty() {
            return Committed::Refused(refused);
        }
        for (uuid, now) in times {
            let (state, added) = states.get_mut(&uuid).expect("all are locked");
            if *added > 0 {
                state.log_time = state.log_time.max(now);
                state.version += 1;
                readers.extend(state.waiters.take());
            }
        }
        for Emitted { log, partition, record, .. } in outputs {
            let (state, _) = states.get_mut(&self.logs[*log].0.info.uuid).expect("all are locked");
            let partition = state.info.reroute(*partition, record, state.readable());
            state.store(partition, record.clone());
        }
        Committed::Done
    }
}

#[async_trait]
impl TransactionalStore for Transactions {
    async fn commit_with(&self, batch: &[Commit<'_>], outputs: &[&[Emitted]]) -> Vec<Committed> {
        let mut readers = Vec::new();
        let commit = |(commit, outputs): (_, &&[Emitted])| {
            self.store.commit_after(commit, || self.append(outputs, &mut readers))
        };
        let results = batch.iter().zip(outputs).map(commit).collect();
        // Waking can call back into a log or the store, so nothing is locked.
        readers.into_iter().for_each(Waker::wake);
        results
    }
}
