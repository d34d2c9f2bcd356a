//! Reads a log, and looks up the mark of each record.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use procession_core::{
    Budget, Error, ErrorKind, GroupKey, Key, Log, Offset, OffsetStore, Partition, Position, Record,
    RecordId, Stored, Want,
};

use super::keys::{Difference, DifferenceKind, Finding, Keys};
use super::layout::{Layout, Select};
use crate::database::Database;
use crate::errors::failed;
use crate::inbox::{Inbox, Mark, find_marks, is_event, pruned_below};
use crate::session::Session;
use crate::{outbox, schema, versions};

const PAGE: Budget = Budget::new(1000, 4 << 20);

type Extract = dyn Fn(&Record) -> Option<GroupKey> + Send + Sync;
type Keep = dyn Fn(&Record) -> bool + Send + Sync;
/// A part of a partition.
type Stretch = (Key, Range<Offset>);

#[derive(Clone, Copy)]
struct Sources<'a> {
    log: &'a dyn Log,
    store: &'a dyn OffsetStore,
    checks_numbers: bool,
}

/// Compares a log with an [`Inbox`], and reports the first [`Difference`] of each key in each partition.
///
/// ```
/// # use procession_sql::{Inbox, Reconcile};
/// # async fn f(inbox: Inbox<sqlx::Postgres>, log: procession_memory::MemoryLog) -> Result<(), procession_core::Error> {
/// let reconcile = Reconcile::new(&inbox, "billing");
/// let summary = reconcile.run(&log, &log.store(), |difference| println!("{difference}")).await?;
/// assert_eq!(summary.differences, 0);
/// # Ok(()) }
/// ```
///
/// It only reads, and consumers may keep running. It checks that each record's transaction was committed, not what the
/// handler wrote, and it does not look for marks whose records are no longer in the log.
///
/// It also reports an event id that is used on two keys and, if the database has version checks, an
/// outbox number that was used for two events. `Versions::compare_and_set` sees no event id, so it
/// cannot report the latter itself.
///
/// On a [resized](Log::resize) file log it follows each key from partition to partition, and reports it once. If keys have
/// moved in a Kafka topic, it reads the topic twice more, to compare their old partitions with their present ones. That
/// needs the producers' router. Two old partitions of a key are compared only with a growth barrier.
///
/// After a move to another server that does not copy sequences, it can report a wrong order if the inbox runs under
/// `SERIALIZABLE`, or continues without a new claim. Advance the sequence of `procession_inbox.serial` first.
#[must_use]
pub struct Reconcile<DB: Database> {
    inbox: Inbox<DB>,
    subscription: Arc<str>,
    extract: Box<Extract>,
    keep: Box<Keep>,
    memory_bytes_max: usize,
}

/// The counts of a [`Reconcile`]. Each record that was read is in one of the first six.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReconcileSummary {
    /// Records that were applied.
    pub applied: u64,
    /// Records whose event was applied from another record.
    pub duplicates: u64,
    /// Records that the subscription had not finished.
    pub pending: u64,
    /// Records that cannot be checked: they have no mark, and marks were pruned up to or past their offset.
    pub pruned: u64,
    /// Records that are [missing](DifferenceKind::Missing), including those after a key's first difference.
    pub missing: u64,
    /// Records that the [filter](Reconcile::filter) rejects, and that were not applied.
    pub filtered: u64,
    /// The differences that were reported.
    pub differences: u64,
}

impl<DB: Database> Reconcile<DB> {
    /// Creates a comparison for one subscription. `inbox` must have the consumer's [`event_id`](Inbox::event_id).
    pub fn new(inbox: &Inbox<DB>, subscription: impl Into<Arc<str>>) -> Self {
        Self {
            inbox: inbox.clone(),
            subscription: subscription.into(),
            extract: Box::new(|record| record.key().cloned()),
            keep: Box::new(|_| true),
            memory_bytes_max: 64 << 20,
        }
    }

    /// Sets the consumer's [`ordering_key`](procession_core::ConsumerBuilder::ordering_key). The default is the
    /// record's key.
    pub fn ordering_key(
        mut self,
        extract: impl Fn(&Record) -> Option<GroupKey> + Send + Sync + 'static,
    ) -> Self {
        self.extract = Box::new(extract);
        self
    }

    /// Sets the consumer's [`filter`](procession_core::ConsumerBuilder::filter). A record that it rejects is not missing.
    pub fn filter(mut self, keep: impl Fn(&Record) -> bool + Send + Sync + 'static) -> Self {
        self.keep = Box::new(keep);
        self
    }

    /// Limits the memory for keys. The default of 64 MiB holds about 260,000. A partition with more, or a
    /// resized log with more, is read once for each such set.
    pub const fn memory_bytes_max(mut self, bytes: usize) -> Self {
        self.memory_bytes_max = bytes;
        self
    }

    /// Checks each partition from its earliest record to its present end, and calls `report` for the differences, in
    /// no particular order. `store` holds the subscription's progress, and is usually `log.store()`.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// Any error of the database, the log or [`OffsetStore::read`].
    pub async fn run(
        &self,
        log: &dyn Log,
        store: &dyn OffsetStore,
        mut report: impl FnMut(Difference) + Send,
    ) -> Result<ReconcileSummary, Error> {
        schema::check(self.inbox.pool()).await?;
        // Without version checks, a number that is used twice does no harm, and two outboxes may share a key.
        let checks_numbers = versions::is_in_use(self.inbox.pool()).await?;
        let mut summary = ReconcileSummary::default();
        // In this order, so that every resize below the ends is listed.
        let (ends, resizes) = (log.ends(Position::End).await?, log.resizes().await?);
        let mut stretches = Vec::new();
        let mut starts = vec![Offset::ZERO; ends.len()];
        for limits in resizes.iter().map(|resize| &resize.ends).chain([&ends]) {
            for (number, ((start, limit), end)) in
                (0..).zip(starts.iter_mut().zip(limits).zip(&ends))
            {
                let subscription = Arc::clone(&self.subscription);
                let key =
                    Key { subscription, log: log.info().uuid, partition: Partition::new(number) };
                let end = *limit.min(end);
                stretches.push((key, std::mem::replace(start, end)..end));
            }
        }
        // Without a resize, no key spans partitions.
        let together = if resizes.is_empty() { 1 } else { stretches.len() };
        let (sources, mut has_moved) = (Sources { log, store, checks_numbers }, false);
        for stretches in stretches.chunks(together) {
            let stretches: Vec<_> = stretches.iter().map(|it| (it, Select::All)).collect();
            has_moved |= self.compare(sources, &stretches, &mut summary, &mut report).await?;
        }
        if has_moved {
            // A key's records in the partition that it has now are its newest.
            let stretches: Vec<_> = [Select::Moved, Select::InPlace]
                .into_iter()
                .flat_map(|select| stretches.iter().map(move |it| (it, select)))
                .collect();
            let mut report_new = |difference: Difference| {
                if let DifferenceKind::OutOfOrder { overtook } = difference.kind
                    && overtook.partition != difference.record.partition
                {
                    summary.differences += 1;
                    report(difference);
                }
            };
            let mut repeated = ReconcileSummary::default();
            self.compare(sources, &stretches, &mut repeated, &mut report_new).await?;
        }
        Ok(summary)
    }

    /// Checks parts of partitions, which are in the order of their routing epochs. Returns whether a key has moved in a
    /// log that has no routing epochs.
    async fn compare(
        &self,
        Sources { log, store, checks_numbers }: Sources<'_>,
        stretches: &[(&Stretch, Select)],
        summary: &mut ReconcileSummary,
        report: &mut (dyn FnMut(Difference) + Send),
    ) -> Result<bool, Error> {
        let (layout, mut has_moved) = (Layout::of(log), false);
        // Only the first pass counts, so only it looks up every record.
        let (mut pass, mut counts) = (Some(Keys::new(self.memory_bytes_max)), true);
        while let Some(mut keys) = pass {
            for &((key, offsets), select) in stretches {
                if offsets.is_empty() {
                    continue;
                }
                // Read before the marks: a record that it covers had committed its mark by then.
                let progress = store.read(key).await?.unwrap_or_default();
                let mut from = offsets.start;
                while let Some(records) =
                    read_page(log, key.partition, &mut from, offsets.end).await?
                {
                    has_moved =
                        has_moved || records.iter().any(|it| layout.has_moved(key.partition, it));
                    let records: Vec<_> = (records.iter())
                        .filter_map(|it| Some((it, layout.epoch(select, key.partition, it)?)))
                        .map(|(stored, routing)| (stored, routing, (self.extract)(&stored.record)))
                        .filter(|(.., group)| {
                            counts || group.as_ref().is_some_and(|it| keys.tracks(it))
                        })
                        .map(|(it, routing, group)| {
                            (it, routing, group, self.inbox.entry_of(key, it))
                        })
                        .collect();
                    let ids: Vec<_> = records.iter().map(|(.., it)| Some(&it.id[..])).collect();
                    let (marks, pruned_below) = self.look_up(key, &ids).await?;
                    for (stored, routing, group, entry) in records {
                        let offset = stored.offset;
                        let number = outbox::number(&stored.record)
                            .filter(|_| checks_numbers && group.as_ref() == stored.record.key());
                        let record = RecordId::new(key.log, key.partition, offset);
                        let mark = marks.get(&entry.id);
                        let is_foreign =
                            mark.and_then(|it| it.digest).is_some_and(|it| it != entry.digest);
                        // The inbox replaces the mark of another record at a reused offset.
                        let mark = mark.filter(|_| !is_foreign || is_event(&entry.id));
                        let is_applied = !is_foreign && mark.is_some_and(|it| it.applied == record);
                        let (count, finding) = match mark {
                            _ if !is_applied && !(self.keep)(&stored.record) => {
                                (&mut summary.filtered, None)
                            }
                            Some(_) if is_foreign => (
                                &mut summary.duplicates,
                                Some(Finding::Differs(DifferenceKind::EventIdReused)),
                            ),
                            Some(mark) if mark.applied == record => {
                                (&mut summary.applied, Some(Finding::Applied(mark.serial)))
                            }
                            Some(&Mark { serial, applied, .. }) => {
                                let in_same_log = applied.log == key.log;
                                (
                                    &mut summary.duplicates,
                                    Some(Finding::Duplicate { serial, in_same_log }),
                                )
                            }
                            None if offset < pruned_below && !is_foreign => {
                                (&mut summary.pruned, None)
                            }
                            None if progress.covers(offset) => (
                                &mut summary.missing,
                                Some(Finding::Differs(DifferenceKind::Missing)),
                            ),
                            None => (&mut summary.pending, None),
                        };
                        *count += u64::from(counts);
                        match (group, finding) {
                            (Some(group), Some(finding)) => {
                                keys.add(&group, record, routing, number, finding);
                            }
                            (None, Some(Finding::Differs(kind))) => {
                                summary.differences += 1;
                                report(Difference { key: None, record, kind });
                            }
                            _ => {}
                        }
                    }
                }
            }
            let (differences, next) = keys.finish();
            summary.differences += differences.map(&mut *report).count() as u64;
            (pass, counts) = (next, false);
        }
        Ok(has_moved)
    }

    async fn look_up(
        &self,
        key: &Key,
        ids: &[Option<&[u8]>],
    ) -> Result<(HashMap<Vec<u8>, Mark>, Offset), Error> {
        let look_up = async {
            let mut session = Session::acquire(self.inbox.pool()).await?;
            let found = session.run(|connection| async move {
                let marks = find_marks::<DB>(connection, &key.subscription, ids).await?;
                // Read after the marks: pruning raises it before it deletes them.
                let pruned_below = pruned_below::<DB>(connection, key).await?;
                Ok((marks.into_iter().map(|mark| (mark.id.clone(), mark)).collect(), pruned_below))
            });
            found.await
        };
        look_up.await.map_err(|error| failed(format!("read the inbox for {key}"), error))
    }
}

/// Reads the next records below `end`, and advances `from`. Skips what retention has deleted.
async fn read_page(
    log: &dyn Log,
    partition: Partition,
    from: &mut Offset,
    end: Offset,
) -> Result<Option<Vec<Stored>>, Error> {
    while *from < end {
        match log.read(&[Want { partition, from: *from, max: PAGE }], PAGE).await {
            Ok(mut chunks) => {
                let Some(mut chunk) = chunks.pop().filter(|it| it.next > *from) else { break };
                *from = chunk.next;
                chunk.records.retain(|stored| stored.offset < end);
                return Ok(Some(chunk.records));
            }
            Err(error) if error.kind() == ErrorKind::Trimmed => {
                let earliest = log.end(partition, Position::Earliest).await?;
                *from = earliest.filter(|earliest| earliest > from).ok_or(error)?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

impl<DB: Database> fmt::Debug for Reconcile<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reconcile")
            .field("subscription", &self.subscription)
            .finish_non_exhaustive()
    }
}
