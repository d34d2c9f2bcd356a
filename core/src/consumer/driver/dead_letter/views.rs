//! Reads the progress and the held groups of source partitions, whichever member owns them.

use std::collections::HashMap;
use std::sync::Arc;

use super::claim::check_held_logs;
use crate::Error;
use crate::consumer::driver::overflow;
use crate::consumer::engine::Engine;
use crate::consumer::state::{EarlierLetters, View};
use crate::dead_letter::HeldGroups;
use crate::store::Key;
use crate::types::{LogId, Offset, Partition, PartitionId, Progress};

/// Reads the held groups of the partitions that had records before the log's last resize, `except` one.
pub(crate) async fn read_earlier(
    engine: &Engine,
    log: LogId,
    except: Option<Partition>,
    cache: &mut HashMap<Partition, HashMap<usize, HeldGroups>>,
) -> Result<EarlierLetters, Error> {
    let source = engine.log(PartitionId::new(log, Partition::new(0)));
    let resizes = source.resizes().await?;
    let ends = resizes.last().map(|it| it.ends.clone()).unwrap_or_default();
    let mut earlier = EarlierLetters { resizes, ..EarlierLetters::default() };
    for (partition, end) in (0..).map(Partition::new).zip(ends) {
        if end > Offset::ZERO && Some(partition) != except {
            let (source, cache) =
                (PartitionId::new(log, partition), cache.entry(partition).or_default());
            let view = read_view(engine, source, cache).await;
            earlier
                .views
                .insert(partition, view.map_err(|it| engine.config.in_partition(it, source))?);
        }
    }
    Ok(earlier)
}

/// `cache` has the held groups as last read, by dead-letter log.
pub(crate) async fn read_view(
    engine: &Engine,
    source: PartitionId,
    cache: &mut HashMap<usize, HeldGroups>,
) -> Result<View, Error> {
    let config = &engine.config;
    let (subscription, log) = (Arc::clone(&config.subscription), config.log_uuid(source));
    let key = Arc::new(Key { subscription, log, partition: source.partition });
    let progress = overflow::read(engine, &key).await?;
    // The owner of a partition without progress is about to claim it.
    let Some(progress) = progress else { return Ok(View::default()) };
    view_of(engine, &key, &progress, cache).await
}

/// Like [`read_view`], for progress that was just read.
pub(crate) async fn view_of(
    engine: &Engine,
    key: &Arc<Key>,
    progress: &Progress,
    cache: &mut HashMap<usize, HeldGroups>,
) -> Result<View, Error> {
    let options = engine.options();
    check_held_logs(&engine.config, progress)?;
    let mut held = Vec::new();
    // After the progress, so that every parked record that it covers is found.
    for (number, loader) in engine.loaders.iter().enumerate() {
        let groups = loader.held_groups(key, progress, cache.remove(&number)).await?;
        held.push(groups.as_ref().map(|it| Arc::clone(&it.groups)).unwrap_or_default());
        cache.extend(groups.map(|it| (number, it)));
    }
    let isolated =
        progress.isolated_under(options.tenant.as_ref()).filter(|it| options.can_use(it));
    Ok(View::new(progress, isolated, held))
}
