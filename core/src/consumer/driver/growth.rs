//! Warns when partitions were added to a log that does not keep order by itself; see [`Growth`].
//!
//! A subscription has progress in every partition that it has seen, in whichever store. So the first claim of a higher
//! partition reveals growth, also after a restart, and reveals it only once.

use std::collections::HashMap;

use super::wait::retry;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::log::LogInfo;
use crate::resize::Growth;
use crate::store::Key;
use crate::sync::{Mutex, lock};
use crate::types::{LogId, LogUuid, PartitionId};

/// The number of partitions that the subscription is known to have seen, by log.
#[derive(Default)]
pub(super) struct KnownPartitions(Mutex<HashMap<LogId, (LogUuid, u32)>>);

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
        *lock(&self.0) = (logs.iter().zip(&infos))
            .map(|((id, _), info)| (*id, (info.uuid, count(info, &keys))))
            .collect();
    }

    /// A partition without progress was claimed.
    pub(super) fn claimed(&self, engine: &Engine, partition: PartitionId) {
        let (log, number) = (engine.log(partition), partition.partition.get());
        let (info, growth) = (log.info(), log.growth());
        let to = info.partitions.get().max(number.saturating_add(1));
        // For a log that was added after the start.
        let added = (info.uuid, engine.original_partitions(partition.log));
        let from = {
            let mut all = lock(&self.0);
            let known = all.entry(partition.log).or_insert(added);
            if known.0 != info.uuid {
                *known = added;
            }
            if number < known.1 {
                return;
            }
            std::mem::replace(&mut known.1, to)
        };
        let ordered = match growth {
            Growth::Coordinated => return,
            Growth::Unordered => false,
            Growth::Multiples { original } => {
                from.is_multiple_of(original) && to.is_multiple_of(from)
            }
        };
        engine.warn(&Warning::PartitionsChanged { log: info.name.clone(), from, to, ordered });
    }
}

/// A new subscription starts with all partitions that exist.
fn count(info: &LogInfo, keys: &[Key]) -> u32 {
    let partitions = keys.iter().filter(|key| key.log == info.uuid).map(|key| key.partition.get());
    partitions.max().map_or_else(|| info.partitions.get(), |last| last.saturating_add(1))
}
