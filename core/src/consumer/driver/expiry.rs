//! Copies commits that can expire to the log of the controls, and resumes from those copies.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{Either, select, try_join_all};

use super::wait::{retry, sleep, sleep_until};
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::controls::{Expiry, RawCommit};
use crate::log::LogInfo;
use crate::runtime::later;
use crate::signal::Seen;
use crate::store::Key;
use crate::sync::lock;
use crate::types::{Claim, Offset, Partition, PartitionId};
use crate::{Error, ErrorKind};

/// The shortest time between two copies of a claim.
const COPY_EVERY: Duration = Duration::from_secs(60);
/// That time grows by the subscription's partitions, because every start reads the copies that are not compacted yet.
const COPY_EVERY_PER_PARTITION: Duration = Duration::from_secs(6);
/// The claims of one rebalance share a request.
const COPY_AFTER_CLAIM: Duration = Duration::from_secs(1);
const LAST_COPY_WITHIN: Duration = Duration::from_secs(5);

/// Stores the copies of expired commits again. Call this before joining, and before anything reads the progress.
pub(super) async fn restore(engine: &Engine) -> Result<(), Error> {
    let Some(expiry) = &engine.options().expiry else { return Ok(()) };
    let (wanted, waits) = (|| !engine.is_stopping(), |error| Warning::StartWaits { error });
    retry(engine, wanted, waits, || restore_once(expiry, engine).boxed()).await
}

async fn restore_once(expiry: &Expiry, engine: &Engine) -> Result<(), Error> {
    let (subscription, logs) = (&engine.config.subscription, infos(engine));
    let mut known = engine.store.list_of(subscription, &logs).await?;
    known.sort_unstable();
    let keys = logs.iter().flat_map(|log| {
        let partitions = (0..log.partitions.get()).map(Partition::new);
        partitions.map(|partition| Key {
            subscription: Arc::clone(subscription),
            log: log.uuid,
            partition,
        })
    });
    let missing: Vec<_> = keys.filter(|key| known.binary_search(key).is_err()).collect();
    let commits = expired(expiry, engine, missing).await?;
    if commits.is_empty() {
        return Ok(());
    }
    match expiry.store.import(&logs, &commits).await {
        // Usually the member that has joined has restored them. If not, the claims find the copies.
        Err(error) if error.kind() == ErrorKind::Locked => return Ok(()),
        result => result?,
    }
    for log in &logs {
        let partitions = commits.iter().filter(|(key, _)| key.log == log.uuid).count();
        if partitions > 0 {
            engine.warn(&Warning::OffsetsRestored { log: log.name.clone(), partitions });
        }
    }
    Ok(())
}

/// Where a claim without progress resumes, if [`restore`] has missed its copy. A member can only
/// start a partition at an offset, so the finished records above that run again.
pub(super) async fn offset_for_claim(
    engine: &Engine,
    partition: PartitionId,
    key: &Key,
    wanted: impl Fn() -> bool + Sync,
) -> Result<Option<Offset>, Error> {
    let Some(expiry) = &engine.options().expiry else { return Ok(None) };
    let waits = |error| Warning::ClaimWaits { partition, error };
    let find = || expired(expiry, engine, vec![key.clone()]).boxed();
    let Some((_, commit)) = retry(engine, wanted, waits, find).await?.pop() else {
        return Ok(None);
    };
    if engine.options().exactly_once {
        return Err(engine.config.error(ErrorKind::Mismatch).in_partition(partition).with_hint(
            "its committed offset has expired, and cannot be restored exactly while the subscription has \
             members; stop them all, and start again",
        ));
    }
    let log = engine.log(partition).info().name.clone();
    engine.warn(&Warning::OffsetsRestored { log, partitions: 1 });
    Ok(commit.next)
}

/// The copies of those keys that have no commit. Fails if resuming from one could repeat outputs.
async fn expired(
    expiry: &Expiry,
    engine: &Engine,
    keys: Vec<Key>,
) -> Result<Vec<(Key, RawCommit)>, Error> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let loaded = expiry.copies.load().await?;
    let mut found: Vec<_> =
        keys.into_iter().filter_map(|key| loaded.get(&key).map(|copy| (key, copy))).collect();
    if found.is_empty() {
        return Ok(found);
    }
    let (logs, keys) = (infos(engine), Vec::from_iter(found.iter().map(|(key, _)| key.clone())));
    // Progress that was forgotten still has a commit.
    let committed = expiry.store.export(&logs, &keys).await?;
    found.retain(|(key, _)| !committed.contains_key(key));
    if engine.options().exactly_once
        && let Some((key, copy)) = found.iter().find(|(key, _)| !loaded.is_last(key))
    {
        let log = logs.iter().find(|log| log.uuid == key.log).map_or("", |log| &log.name);
        return Err(engine.config.error(ErrorKind::Mismatch).with_hint(format!(
            "the committed offsets of {log:?} have expired, and the last member did not shut down cleanly; \
             partition {} had reached offset {} or a later one, so continuing could repeat outputs; to accept \
             that, seek the partition to that offset",
            key.partition,
            copy.next.unwrap_or_default()
        )));
    }
    Ok(found)
}

/// Call this before the first turn of a claim.
pub(super) async fn claimed(
    engine: &Engine,
    Claim { partition, epoch }: Claim,
    key: &Key,
    wanted: impl Fn() -> bool + Sync,
) -> Result<(), Error> {
    let Some(expiry) = &engine.options().expiry else { return Ok(()) };
    lock(&expiry.claims).insert(key.clone(), epoch);
    if engine.options().exactly_once {
        let waits = |error| Warning::ClaimWaits { partition, error };
        retry(engine, wanted, waits, || expiry.copies.note_claim(key, epoch).boxed()).await?;
    }
    expiry.claimed.notify();
    Ok(())
}

/// Copies the commits that have changed: at an interval, and after a claim, which also follows each seek and skip.
pub(super) async fn copy_loop(engine: &Engine) {
    let Some(expiry) = &engine.options().expiry else { return };
    let (mut seen, mut copied, mut has_failed) = (Seen::default(), BTreeMap::new(), false);
    loop {
        let partitions: u32 = infos(engine).iter().map(|log| log.partitions.get()).sum();
        let interval = COPY_EVERY.max(COPY_EVERY_PER_PARTITION * partitions);
        select(pin!(expiry.claimed.changed(&mut seen)), pin!(sleep(engine, interval))).await;
        sleep(engine, COPY_AFTER_CLAIM).await;
        let result = copy(expiry, engine, &mut copied, false).await;
        if let Err(error) = &result
            && !has_failed
        {
            report_failure(engine, &error.to_string());
        }
        has_failed = result.is_err();
    }
}

/// Call this after the last commit.
pub(super) async fn copy_last(engine: &Engine, deadline: Instant) {
    let Some(expiry) = &engine.options().expiry else { return };
    let (mut timer, mut copied) = (engine.runtime.timer(), BTreeMap::new());
    let deadline = deadline.min(later(engine.runtime.now(), LAST_COPY_WITHIN));
    let copy = copy(expiry, engine, &mut copied, true).boxed();
    match select(copy, pin!(sleep_until(&mut *timer, deadline))).await {
        Either::Left((Ok(()), _)) => {}
        Either::Left((Err(error), _)) => report_failure(engine, &error.to_string()),
        Either::Right(_) => report_failure(engine, "no answer in time"),
    }
}

/// `copied` has the result of the previous call. A partition that was handed over is copied until its next claim.
async fn copy(
    expiry: &Expiry,
    engine: &Engine,
    copied: &mut BTreeMap<Key, RawCommit>,
    is_last: bool,
) -> Result<(), Error> {
    let (logs, claims) = (infos(engine), lock(&expiry.claims).clone());
    if claims.is_empty() {
        return Ok(());
    }
    let mut commits = expiry.store.export(&logs, &Vec::from_iter(claims.keys().cloned())).await?;
    commits.retain(|key, commit| commit.epoch == claims.get(key).copied());
    lock(&expiry.claims)
        .retain(|key, epoch| commits.contains_key(key) || claims.get(key) != Some(epoch));
    let changed = commits.iter().filter(|(key, commit)| copied.get(key) != Some(commit));
    let puts: Vec<_> =
        changed.map(|(key, commit)| expiry.copies.put(key, commit, is_last)).collect();
    try_join_all(puts).await?;
    *copied = commits;
    Ok(())
}

fn infos(engine: &Engine) -> Vec<Arc<LogInfo>> {
    engine.logs().iter().map(|(_, log)| log.info()).collect()
}

fn report_failure(engine: &Engine, cause: &str) {
    tracing::warn!(
        subscription = &*engine.config.subscription,
        "cannot copy the committed offsets to the log of the controls: {cause}; if they expire, the subscription \
         resumes from an older copy"
    );
}
