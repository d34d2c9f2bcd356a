//! Deletes marks in bounded steps.
//!
//! It scans the primary key, because an index on the time would slow down every turn. Each statement commits
//! by itself, so a process that is stopped here holds no lock.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use procession_core::{
    Budget, Error, ErrorKind, Key, Log, LogUuid, Offset, OffsetStore, Partition, PartitionSeek,
    Position, RoutingEpoch, SeekRequest, Timestamp, Want,
};

use super::shared::Shared;
use super::tables::{self, Mark};
use crate::database::Database;
use crate::errors::failed;
use crate::session::Session;

/// The marks of one partition that are to be deleted.
#[derive(Clone, Copy)]
enum Selection {
    /// Those whose records are all below `committed`, and were last seen before `before`.
    Expired {
        committed: Offset,
        before: Timestamp,
    },
    From(Offset),
}

impl Selection {
    fn includes(self, mark: &Mark) -> bool {
        match self {
            Self::Expired { committed, before } => {
                mark.last_offset < committed && mark.seen_at < before
            }
            Self::From(offset) => mark.applied.offset >= offset,
        }
    }
}

pub(super) async fn prune<DB: Database>(
    shared: &Shared<DB>,
    subscription: &str,
    log: &dyn Log,
    store: &dyn OffsetStore,
    keep: Duration,
) -> Result<u64, Error> {
    let (info, now) = (log.info(), Timestamp::from(SystemTime::now()));
    let keep_ms = i64::try_from(keep.as_millis()).unwrap_or(i64::MAX);
    let (mut backlogs, mut oldest) = (Vec::new(), now);
    for (partition, earliest) in (0..).map(Partition::new).zip(log.ends(Position::Earliest).await?)
    {
        let key = Key { subscription: subscription.into(), log: info.uuid, partition };
        let committed = store.read(&key).await?.map(|progress| progress.next);
        // A duplicate may wait in the backlog, so the age of a mark is measured from the start of the backlog.
        let one = Budget::new(1, u64::MAX);
        let mut want =
            Want { partition, from: committed.unwrap_or(earliest).max(earliest), max: one };
        let reached = loop {
            match log.read(&[want], one).await?.pop() {
                Some(chunk) if !chunk.records.is_empty() => {
                    break now.min(chunk.records[0].log_time);
                }
                Some(chunk) if chunk.next > want.from => want.from = chunk.next,
                _ => break now,
            }
        };
        oldest = oldest.min(reached);
        if let Some(committed) = committed {
            backlogs.push((key, committed, reached));
        }
    }
    let before =
        |reached: Timestamp| Timestamp::from_millis(reached.as_millis().saturating_sub(keep_ms));
    let failed = |error| failed(format!("prune the inbox of {subscription:?}"), error);
    let mut selections = HashMap::new();
    for (key, committed, mut reached) in backlogs {
        // After a resize, a mark's duplicates can be in any partition. Those of an expired mark are older than it.
        if info.routing > RoutingEpoch::FIRST {
            reached = oldest;
            let end = log.end(key.partition, Position::Time(before(oldest))).await?;
            let (_access, mut session) = shared.writer().await.map_err(failed)?;
            let end = end.unwrap_or(Offset::ZERO).min(committed);
            session
                .run(|it| tables::raise_pruned_below::<DB>(it, &key, end))
                .await
                .map_err(failed)?;
        }
        selections.insert(key.partition, Selection::Expired { committed, before: before(reached) });
    }
    delete(shared, subscription.into(), info.uuid, &selections).await.map_err(failed)
}

pub(super) async fn seek<DB: Database>(
    shared: &Shared<DB>,
    request: &SeekRequest,
) -> Result<Vec<PartitionSeek>, Error> {
    let (subscription, log) = request.target();
    let operation = || format!("seek the inbox of {subscription:?}");
    let claims = || async {
        let mut session = Session::acquire(&shared.pool).await?;
        session.run(|it| tables::epoch_sum::<DB>(it, subscription, log)).await
    };
    let before = claims().await.map_err(|error| failed(operation(), error))?;
    // First, because it is refused while consumers run, and they need their marks.
    let moved = request.execute().await?;
    let from = moved.iter().map(|it| (it.partition, it.to)).collect();
    forget(shared, subscription, log, from).await?;
    if claims().await.map_err(|error| failed(operation(), error))? != before {
        return Err(Error::new(ErrorKind::Locked, operation()).with_hint(
            "a consumer started during the seek, and may have skipped records; stop it and repeat the seek",
        ));
    }
    Ok(moved)
}

pub(super) async fn forget<DB: Database>(
    shared: &Shared<DB>,
    subscription: &str,
    log: LogUuid,
    from: HashMap<Partition, Offset>,
) -> Result<u64, Error> {
    let forget = async {
        let selections = from.iter().map(|(it, offset)| (*it, Selection::From(*offset))).collect();
        let deleted = delete(shared, subscription.into(), log, &selections).await?;
        let (_access, mut session) = shared.writer().await?;
        for (&partition, &offset) in &from {
            let key = Key { subscription: subscription.into(), log, partition };
            session.run(|it| tables::lower_pruned_below::<DB>(it, &key, offset)).await?;
        }
        Ok(deleted)
    };
    let operation = || format!("delete marks from the inbox of {subscription:?}");
    forget.await.map_err(|error| failed(operation(), error))
}

async fn delete<DB: Database>(
    shared: &Shared<DB>,
    subscription: Arc<str>,
    log: LogUuid,
    selections: &HashMap<Partition, Selection>,
) -> sqlx::Result<u64> {
    let (mut deleted, mut after) = (0, Vec::new());
    loop {
        let (_access, mut session) = shared.writer().await?;
        let page = session.run(|it| tables::marks_after::<DB>(it, &subscription, &after)).await?;
        let Some(last) = page.last() else { return Ok(deleted) };
        after.clone_from(&last.id);
        let mut selected = BTreeMap::<_, Vec<_>>::new();
        for mark in page.iter().filter(|mark| mark.applied.log == log) {
            if selections.get(&mark.applied.partition).is_some_and(|it| it.includes(mark)) {
                selected.entry(mark.applied.partition).or_default().push(mark);
            }
        }
        for (partition, marks) in selected {
            let mut seen_before = Timestamp::from_millis(i64::MAX);
            if let Selection::Expired { before, .. } = selections[&partition] {
                // First, so that a reconciliation never reports a pruned record as missing.
                let key = Key { subscription: Arc::clone(&subscription), log, partition };
                let end =
                    marks.iter().fold(Offset::ZERO, |end, it| end.max(it.last_offset.after()));
                session.run(|it| tables::raise_pruned_below::<DB>(it, &key, end)).await?;
                seen_before = before;
            }
            let ids: Vec<_> = marks.iter().map(|mark| Some(&mark.id[..])).collect();
            deleted += session
                .run(|it| tables::delete_marks::<DB>(it, &subscription, &ids, seen_before))
                .await?;
        }
    }
}
