//! Plans and commits the change of a live seek or skip, by the rules of `offsets`.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};

use super::plan;
use crate::consumer::driver::commit::{RETRY_AFTER, commit};
use crate::consumer::driver::overflow;
use crate::consumer::driver::wait::sleep;
use crate::consumer::engine::Engine;
use crate::consumer::observe::observe;
use crate::consumer::report::NotMoved;
use crate::consumer::state::{Change, Reply, Target};
use crate::log::Position;
use crate::offsets::{SeekCounts, SkippedRecord, Tally, progress_after_seek, replayed_from};
use crate::resize::Growth;
use crate::store::{Commit, Committed, Key};
use crate::types::{Claim, Epoch, Offset, PartitionId, Progress, Stored};
use crate::{Error, ErrorKind};

/// How often a commit without an acknowledgement is sent.
const COMMITS_MAX: usize = 3;

/// A partition under the epoch of the change.
struct Claimed {
    target: Target,
    key: Key,
    epoch: Epoch,
    from: Offset,
    progress: Progress,
    counts: Option<SeekCounts>,
    skipped: Option<SkippedRecord>,
}

/// Checks the change against the committed progress. Returns whether it is to be applied, and replies otherwise.
pub(super) async fn preview(
    engine: &Arc<Engine>,
    change: &Change,
    targets: &[Target],
    is_dry_run: bool,
) -> bool {
    if matches!(change, Change::ClaimAgain) {
        return true;
    }
    let is_counted = is_dry_run && matches!(change, Change::Seek { .. });
    if is_counted {
        plan::commit_first(engine).await;
    }
    let committed = |id| engine.locked(|state| state.assignment().last_commit(id)).map(|it| it.0);
    let planned = match change {
        Change::Seek { replays: true, .. } => plan_replay(engine, targets, committed).await,
        _ => Ok(targets.to_vec()),
    };
    let targets = &match planned {
        Ok(planned) => planned,
        Err(error) => {
            targets.iter().for_each(|target| fail(target, &error));
            return false;
        }
    };
    let check = async {
        check_handovers(engine, change, targets)?;
        let Change::Skip(stored) = change else {
            return check_seek(engine, targets).await.map(|()| None);
        };
        // The rules for isolated groups need their current cursors.
        commit(engine).await?;
        let id = targets[0].id;
        let progress = overflow::read(engine, &key_of(engine, id)).await?;
        let progress = progress.or_else(|| committed(id).map(Progress::at)).unwrap_or_default();
        Ok(Some(plan_skip(engine, id, stored, &progress).await?.0))
    };
    let skipped = match check.await {
        Ok(skipped) => skipped,
        Err(error) => {
            targets.iter().for_each(|target| fail(target, &error));
            return false;
        }
    };
    if !is_dry_run && skipped.as_ref().is_none_or(|it| !it.was_finished) {
        return true;
    }
    let mut tally =
        if is_counted { plan::count_stored(engine, targets).await } else { Tally::new() };
    for target in targets {
        let counts = tally.take(target.id.partition);
        target.reply(match committed(target.id) {
            Some(from) => success(from, target.offset, counts, skipped.clone(), false),
            None => Reply::NotMoved(engine.locked(|state| state.seek_interruption()), None),
        });
    }
    false
}

/// Lowers the targets to the `committed` offsets. The replay reads those again after its drain.
async fn plan_replay(
    engine: &Engine,
    targets: &[Target],
    committed: impl Fn(PartitionId) -> Option<Offset>,
) -> Result<Vec<Target>, Error> {
    let starts = engine.log(targets[0].id).ends(Position::Earliest).await?;
    let lowered = |target: &Target| {
        let start = starts.get(target.id.number() as usize).copied().unwrap_or_default();
        let next = committed(target.id).unwrap_or(target.offset);
        Target { offset: replayed_from(target.offset, next, start), ..target.clone() }
    };
    Ok(targets.iter().map(lowered).collect())
}

/// How long a drained partition waits for the others. Those of a resized log must move together.
pub(super) async fn batch_within(engine: &Engine, targets: &[Target], usual: Duration) -> Duration {
    let log = engine.log(targets[0].id);
    let is_resized = match log.growth() {
        Growth::Coordinated => !log.resizes().await.is_ok_and(|resizes| resizes.is_empty()),
        Growth::Unordered => engine.locked(|state| {
            let mut marks = state.growths().marks(targets[0].id.log);
            marks.any(|(_, mark)| mark.is_changing() || mark.settled.is_some())
        }),
    };
    if is_resized { Duration::MAX } else { usual }
}

/// Claims released partitions of one log, commits their new progress, and replies.
pub(super) async fn apply(engine: Arc<Engine>, change: Change, targets: Vec<Target>) {
    let engine = &*engine;
    let claims = join_all(targets.into_iter().map(|target| claim(engine, target))).await;
    let mut claims: Vec<_> = claims.into_iter().flatten().collect();
    let planned = match (&change, &mut claims[..]) {
        (Change::ClaimAgain, _) | (_, []) => return,
        (Change::Skip(stored), [claimed, ..]) => skip(engine, stored, claimed).await,
        (&Change::Seek { is_exact, forgets, replays, counts }, _) => {
            let planned = seek(engine, &mut claims, is_exact, forgets, replays).await;
            if counts && planned.is_ok() {
                count(engine, &mut claims).await;
            }
            for claimed in &mut claims {
                claimed.progress = progress_after_seek(&claimed.progress, claimed.target.offset);
            }
            planned
        }
    };
    if let Err(error) = planned {
        return claims.iter().for_each(|claimed| fail(&claimed.target, &error));
    }
    // This stands if the consumer stops before the store has answered.
    claims.iter().for_each(|claimed| claimed.target.refuse(NotMoved::Unknown, None));
    let ids: Vec<_> = claims.iter().map(|claimed| claimed.target.id).collect();
    for attempt in 0..COMMITS_MAX {
        if attempt > 0 && !claims.is_empty() {
            sleep(engine, RETRY_AFTER).await;
        }
        claims = store(engine, claims, attempt == 0).await;
    }
    engine.locked(|state| ids.iter().for_each(|id| state.barriers().forget_view(*id)));
}

/// Raises the epoch, so that a late commit of the old claim cannot undo the change.
async fn claim(engine: &Engine, target: Target) -> Option<Claimed> {
    let key = key_of(engine, target.id);
    // Raising the epoch of a partition that was revoked would fence its new owner.
    let claimed = match engine.locked(|state| state.assignment().wants(target.id)) {
        true => engine.store.claim(&key, Epoch::FIRST, None).await,
        false => Ok(None),
    };
    match claimed {
        Ok(Some((epoch, progress))) => {
            let from = progress.next;
            return Some(Claimed {
                target,
                key,
                epoch,
                from,
                progress,
                counts: None,
                skipped: None,
            });
        }
        Ok(None) => target.refuse(engine.locked(|state| state.seek_interruption()), None),
        Err(error) => target.refuse(NotMoved::Failed, Some(&error)),
    }
    None
}

async fn skip(engine: &Engine, stored: &Stored, claimed: &mut Claimed) -> Result<(), Error> {
    let whole = overflow::follow(engine, &claimed.progress).await?;
    let old = whole.as_ref().unwrap_or(&claimed.progress);
    let (skipped, progress) = plan_skip(engine, claimed.target.id, stored, old).await?;
    (claimed.skipped, claimed.progress) = (Some(skipped), progress);
    Ok(())
}

/// Settles the targets, and prepares the inbox.
async fn seek(
    engine: &Engine,
    claims: &mut Vec<Claimed>,
    is_exact: bool,
    forgets: bool,
    replays: bool,
) -> Result<(), Error> {
    let log = engine.log(claims[0].target.id);
    // Retention may have run during the drain.
    let starts = log.ends(Position::Earliest).await?;
    claims.retain_mut(|Claimed { target, from, .. }| {
        let start = starts.get(target.id.number() as usize).copied().unwrap_or_default();
        if is_exact && target.offset < start {
            let detail = format!("retention has deleted the offset; the earliest one is {start}");
            target.reply(Reply::NotMoved(NotMoved::Refused, Some(detail)));
            return false;
        }
        target.offset = target.offset.max(start);
        if replays {
            target.offset = replayed_from(target.offset, *from, start);
        }
        true
    });
    if claims.is_empty() {
        return Ok(());
    }
    let targets: Vec<_> = claims.iter().map(|claimed| claimed.target.clone()).collect();
    check_seek(engine, &targets).await?;
    if forgets && let Some(forget) = &engine.options().forget {
        // The transaction of a cancelled turn could otherwise add a mark after the deletion.
        for fence in &engine.options().fences {
            try_join_all(claims.iter().map(|it| fence.raise(&it.key, it.epoch))).await?;
        }
        // Before the commit: with only some marks deleted, a replay would apply old events and drop newer ones.
        let from = claims.iter().map(|it| (it.key.partition, it.target.offset)).collect();
        forget(Arc::clone(&engine.config.subscription), log.info().uuid, from).await?;
    }
    Ok(())
}

async fn count(engine: &Engine, claims: &mut [Claimed]) {
    let moves = claims.iter().map(|claimed| (claimed.target.clone(), claimed.progress.clone()));
    let mut tally = plan::count(engine, moves.collect()).await;
    for claimed in claims {
        claimed.counts = tally.take(claimed.key.partition);
    }
}

/// Commits once and replies. Returns the claims whose commit may be sent again.
async fn store(engine: &Engine, claims: Vec<Claimed>, is_first: bool) -> Vec<Claimed> {
    if claims.is_empty() {
        return claims;
    }
    let batch =
        claims.iter().map(|it| Commit { key: &it.key, epoch: it.epoch, progress: &it.progress });
    let results = overflow::commit(engine, &batch.collect::<Vec<_>>()).await;
    let results = match results {
        // The file log refuses to move back to records that its retention has just chosen to delete.
        Err(error) if is_first && error.kind() == ErrorKind::Trimmed => {
            claims.iter().for_each(|it| it.target.refuse(NotMoved::Refused, Some(&error)));
            return Vec::new();
        }
        results => results.unwrap_or_else(|error| vec![Committed::Unknown(error); claims.len()]),
    };
    let mut again = Vec::new();
    for (claimed, result) in claims.into_iter().zip(results) {
        match result {
            Committed::Done => report(engine, claimed),
            Committed::Fenced(_) if is_first => claimed.target.refuse(NotMoved::Rebalancing, None),
            // The new owner may have got the result of an earlier attempt.
            Committed::Fenced(_) => {}
            failed => {
                let Some(error) = failed.into_error() else { continue };
                claimed.target.refuse(NotMoved::Unknown, Some(&error));
                if error.is_transient() {
                    again.push(claimed);
                }
            }
        }
    }
    again
}

fn report(engine: &Engine, Claimed { target, epoch, from, counts, skipped, .. }: Claimed) {
    let (config, Target { id, offset, .. }) = (&engine.config, &target);
    let (subscription, log) = (&*config.subscription, config.log_name(*id));
    let (claim, partition) = (Claim { partition: *id, epoch }, config.describe(*id));
    match &skipped {
        None => {
            observe(config, claim, |events| events.moved(*offset));
            let from = from.get();
            tracing::info!(
                subscription,
                log,
                from,
                "partition {partition}: moved to offset {offset} by a seek"
            );
        }
        Some(SkippedRecord { stored, was_finished: false, .. }) => {
            let record = config.rekeyed(&stored.record);
            observe(config, claim, |events| events.skipped(*offset, record.key(), "on request"));
            tracing::info!(
                subscription,
                log,
                "partition {partition}: skipped offset {offset} on request"
            );
        }
        Some(_) => {}
    }
    let is_running = engine.locked(|state| state.running().has(*id, *offset));
    target.reply(success(from, *offset, counts, skipped, is_running));
}

fn success(
    from: Offset,
    to: Offset,
    counts: Option<SeekCounts>,
    skipped: Option<SkippedRecord>,
    is_running: bool,
) -> Reply {
    match skipped {
        None => Reply::Moved { from, to, counts },
        Some(record) => Reply::Skipped { from, record: Box::new(record), is_running },
    }
}

fn fail(target: &Target, error: &Error) {
    let is_refusal = matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::TooLarge);
    target.refuse(if is_refusal { NotMoved::Refused } else { NotMoved::Failed }, Some(error));
}

/// A seek or a skip cannot cancel a turn that runs on an earlier owner.
fn check_handovers(engine: &Engine, change: &Change, targets: &[Target]) -> Result<(), Error> {
    let record = match change {
        Change::Skip(stored) => Some(engine.config.rekeyed(&stored.record)),
        _ => None,
    };
    let now = engine.runtime.now();
    for Target { id, offset, .. } in targets {
        let skipped = record.as_ref().map(|it| (it.key(), *offset));
        if let Some(why) = engine.locked(|state| state.handover_refusal(*id, skipped, now)) {
            return Err(engine
                .config
                .error(ErrorKind::Unsupported)
                .in_partition(*id)
                .with_hint(why));
        }
    }
    Ok(())
}

/// There must be a target.
async fn check_seek(engine: &Engine, targets: &[Target]) -> Result<(), Error> {
    let moved = targets.iter().map(|it| (it.id.partition, it.offset)).collect();
    engine.offsets(targets[0].id.log).check_live_seek(moved).await
}

async fn plan_skip(
    engine: &Engine,
    id: PartitionId,
    stored: &Stored,
    old: &Progress,
) -> Result<(SkippedRecord, Progress), Error> {
    engine.offsets(id.log).skip(id.partition, stored.offset).plan(stored.clone(), old).await
}

fn key_of(engine: &Engine, id: PartitionId) -> Key {
    let subscription = Arc::clone(&engine.config.subscription);
    Key { subscription, log: engine.config.log_uuid(id), partition: id.partition }
}
