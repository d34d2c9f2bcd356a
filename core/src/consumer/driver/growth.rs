//! Notices when partitions are added to a log that does not keep order by itself; see [`Growth`].
//!
//! A subscription has progress in every partition that it has seen, in whichever store. So the first claim of a higher
//! partition reveals growth, also after a restart, and reveals it only once.
//!
//! Such a log also stores a record wherever its sender says, so a claim brings the counts of the outputs up to date.

mod count;
mod origin;
mod survey;

pub(super) use count::{confirm_count, note_count};
pub(super) use origin::Origins;
pub(super) use survey::look_up_moved;

use std::collections::HashMap;

use futures::FutureExt;
use futures::future::{join3, try_join_all};

use super::each_log::for_each_log;
use super::wait::{RETRY_AFTER, retry, sleep};
use crate::Error;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::executor::Order;
use crate::log::{Log, LogInfo, Position};
use crate::resize::Growth;
use crate::signal::Seen;
use crate::store::Key;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::{Mutex, lock};
use crate::types::{LogId, LogUuid, PartitionId};

/// Watches the partition count of each log whose growth the consumer follows, and surveys it during a change.
pub(super) async fn run(engine: &Engine) {
    for_each_log(engine, |id, log| async move {
        if follows(engine, &*log) {
            let log = &*log;
            join3(
                count::poll(engine, id, log),
                count::move_cuts(engine, id, log),
                survey::run(engine, id, log),
            )
            .await;
        }
    })
    .await;
}

/// Whether the consumer keeps the order of keys that move in this log. With `global_order`, it stops at a growth.
fn follows(engine: &Engine, log: &dyn Log) -> bool {
    let options = engine.options();
    log.growth() != Growth::Coordinated
        && !options.allows_split_groups
        && !options.global_order
        && engine.locked(|state| state.ordering()) != Order::Unordered
}

#[derive(Default)]
pub(super) struct KnownPartitions {
    pub(super) origins: Origins,
    /// The number of partitions that the subscription is known to have seen, by log.
    seen: Mutex<HashMap<LogId, (LogUuid, u32)>>,
    /// How many refreshes of the outputs were requested, and how many of those are done. One serves all that were
    /// requested before it began.
    requested: AtomicU64,
    refreshed: futures::lock::Mutex<u64>,
}

impl KnownPartitions {
    /// Call this before joining: the claims of members that start together must not count as an earlier run.
    pub(super) async fn load(&self, engine: &Engine) {
        let logs = engine.logs();
        if logs.iter().all(|(_, log)| log.growth() == Growth::Coordinated) {
            return;
        }
        let infos: Vec<_> = logs.iter().map(|(_, log)| log.info()).collect();
        let (wanted, waits) = (|| !engine.is_stopping(), |error| Warning::StartWaits { error });
        let list = || engine.store.list_of(&engine.config.subscription, &infos);
        // A store that cannot list its keys still works. If it does not work at all, joining or claiming fails.
        let keys = retry(engine, wanted, waits, list).await.unwrap_or_else(|error| {
            tracing::warn!(
                subscription = &*engine.config.subscription,
                "cannot check whether partitions were added since the last run: {error}"
            );
            Vec::new()
        });
        self.origins.load(&keys);
        *lock(&self.seen) = (logs.iter().zip(&infos))
            .map(|((id, _), info)| (*id, (info.uuid, count(info, &keys))))
            .collect();
    }

    /// Call this after a claim and before its first turn. The previous owner may have known of added partitions, and
    /// an older count would send a key's later outputs back to its old partition, which no barrier covers.
    pub(super) async fn refresh_outputs(
        &self,
        engine: &Engine,
        partition: PartitionId,
    ) -> Result<(), Error> {
        let logs = engine.config.output_logs.iter();
        let logs: Vec<_> = logs.filter(|log| log.growth() != Growth::Coordinated).collect();
        if logs.is_empty() {
            return Ok(());
        }
        let number = self.requested.fetch_add(1, Ordering::SeqCst);
        let logs = &logs;
        let refresh = || async move {
            let mut refreshed = self.refreshed.lock().await;
            if *refreshed <= number {
                let requested = self.requested.load(Ordering::SeqCst);
                try_join_all(logs.iter().map(|log| log.ends(Position::Earliest))).await?;
                *refreshed = requested;
            }
            Ok(())
        };
        let wanted = || engine.locked(|state| state.assignment().wants(partition));
        let waits = |error| Warning::ClaimWaits { partition, error };
        retry(engine, wanted, waits, || refresh().boxed()).await
    }

    /// A partition without progress was claimed.
    pub(super) fn claimed(&self, engine: &Engine, partition: PartitionId) {
        let (log, number) = (engine.log(partition), partition.partition.get());
        let info = log.info();
        let to = info.partitions.get().max(number.saturating_add(1));
        // For a log that was added after the start.
        let added = (info.uuid, engine.original_partitions(partition.log));
        let from = {
            let mut all = lock(&self.seen);
            let known = all.entry(partition.log).or_insert(added);
            if known.0 != info.uuid {
                *known = added;
            }
            if number < known.1 {
                return;
            }
            std::mem::replace(&mut known.1, to)
        };
        if log.growth() != Growth::Coordinated {
            let ordered = follows(engine, &*log);
            engine.warn(&Warning::PartitionsChanged { log: info.name.clone(), from, to, ordered });
        }
    }
}

/// Warns of a record key in two partitions, unless a growth that this member had not noticed has moved it.
pub(super) async fn report_split(engine: &Engine) {
    let mut seen = Seen::default();
    loop {
        let split = lock(&engine.record_key_splits).take();
        let Some(split) = split else {
            engine.split_found.changed(&mut seen).await;
            continue;
        };
        let log = engine.log(split.partition);
        if log.ends(Position::Earliest).await.is_ok_and(|it| it.len() == split.partitions as usize)
        {
            lock(&engine.record_key_splits).finish();
            let (partition, other) = (split.partition, split.other);
            return engine.warn(&Warning::GroupSplit { partition, other, group: split.key });
        }
        sleep(engine, RETRY_AFTER).await;
    }
}

/// A new subscription starts with all partitions that exist.
fn count(info: &LogInfo, keys: &[Key]) -> u32 {
    let partitions = keys.iter().filter(|key| key.log == info.uuid).map(|key| key.partition.get());
    partitions.max().map_or_else(|| info.partitions.get(), |last| last.saturating_add(1))
}
