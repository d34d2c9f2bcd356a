//! Reads all partitions of a log while its count changes, and looks up what new records must wait for.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::try_join_all;

use super::count::note_count;
use super::origin::read_all;
use crate::consumer::driver::dead_letter::view_of;
use crate::consumer::driver::overflow;
use crate::consumer::driver::wait::{retry, sleep, until};
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::consumer::state::{Basis, CountChange, Survey, SurveyStart, Surveyed, View};
use crate::dead_letter::{HeldGroups, Spans, read_next};
use crate::log::{Chunk, Log, Position};
use crate::runtime::yield_now;
use crate::sync::lock;
use crate::types::{Claim, LogId, Offset, Partition, PartitionId, Progress, Stored};
use crate::{Error, ErrorKind};

/// The pause between two rounds. A predecessor that is stored later than this after its successor is missed.
const ROUND_EVERY: Duration = Duration::from_millis(250);
/// How often the progress of all partitions is read, unless the survey waits for room.
const VIEWS_EVERY: Duration = Duration::from_secs(2);
/// The most unfinished records that a survey keeps, at about 100 bytes each.
const RECORDS_MAX: usize = 1 << 20;

pub(super) async fn run(engine: &Engine, id: LogId, log: &dyn Log) {
    loop {
        let change = until(engine, || engine.locked(|state| state.growths().change(id))).await;
        let is_current =
            || engine.locked(|state| state.growths().generation(id)) == change.generation;
        let reader = futures::lock::Mutex::new(Reader::new(engine, id, log, change));
        let first = PartitionId::new(id, Partition::new(0));
        let warning = |error| Warning::BarrierUnavailable { partition: first, error };
        while is_current() {
            let round = || async { reader.lock().await.round().await }.boxed();
            match retry(engine, is_current, warning, round).await {
                Err(error) if is_current() => return engine.fail(error),
                _ => engine.surveyed.notify(),
            }
            sleep(engine, ROUND_EVERY).await;
        }
        lock(&engine.surveys).remove(&id);
        engine.surveyed.notify();
    }
}

/// Adds the waits of the chunk's records. Returns the offset of the first one that the survey cannot answer yet, which
/// must not be admitted. The records must have their own keys.
pub(in crate::consumer::driver) fn look_up_moved(
    engine: &Engine,
    claim: Claim,
    chunk: &Chunk,
) -> Option<Offset> {
    let id = claim.partition;
    let (mark, generation, given_up) = engine.locked(|state| {
        let growths = state.growths();
        Some((growths.mark(id)?, growths.generation(id.log), growths.given_up(id)))
    })?;
    if !mark.is_changing() {
        return None;
    }
    let cut = if engine.options().extractor.is_none() { mark.cut } else { Offset::ZERO };
    let above_cut = &chunk.records[chunk.records.partition_point(|stored| stored.offset < cut)..];
    let records = surveyed(engine, above_cut);
    let first = records.first()?.stored.offset;
    // The survey forgets finished records, so it cannot tell whether a key has run elsewhere since the restore.
    if engine.options().hooks.restore.is_some() {
        engine.fail(engine.config.error(ErrorKind::Config).in_partition(id).with_hint(
            "the topic has gained partitions, and a key that has moved would miss the state that `on_claim` restores; \
             nothing was skipped; if all records from before the growth are finished, set `allow_split_groups` and \
             restart; otherwise follow \"Adding partitions\" in the guide \"State per key\"",
        ));
        return Some(first);
    }
    let answer = match lock(&engine.surveys).get(&id.log) {
        Some((of, survey)) if *of == generation => survey.look_up(id.partition, records, given_up),
        _ => return Some(first),
    };
    match answer {
        Ok(answer) => {
            engine.locked(|state| state.add_moved(claim, &answer.waits));
            answer.unanswered
        }
        Err(split) => {
            engine.fail(
                engine.config.split_error(&split.group, split.other, id).at_offset(split.offset),
            );
            Some(first)
        }
    }
}

/// It calls the user's functions, so nothing may be locked.
fn surveyed<'a>(engine: &Engine, records: &'a [Stored]) -> Vec<Surveyed<'a>> {
    let surveyed = |stored| Some(Surveyed { stored, group: engine.config.group_of(stored)? });
    records.iter().filter_map(surveyed).collect()
}

/// The offset from which a partition without progress will be read.
async fn start_of(engine: &Engine, id: PartitionId, log: &dyn Log) -> Result<Offset, Error> {
    match engine.locked(|state| state.assignment().start_of(id)) {
        Some(start) => Ok(start),
        None => Ok(log.end(id.partition, Position::Earliest).await?.unwrap_or_default()),
    }
}

/// Feeds the survey of one change. A round that fails can be repeated.
struct Reader<'a> {
    engine: &'a Engine,
    id: LogId,
    log: &'a dyn Log,
    change: CountChange,
    /// When the progress was last read. `None` before the survey exists.
    viewed_at: Option<Instant>,
    /// The held groups as last read, by partition and dead-letter log.
    held: Vec<HashMap<usize, HeldGroups>>,
}

impl<'a> Reader<'a> {
    fn new(engine: &'a Engine, id: LogId, log: &'a dyn Log, change: CountChange) -> Self {
        let held = (0..change.to.get()).map(|_| HashMap::new()).collect();
        Self { engine, id, log, change, viewed_at: None, held }
    }

    async fn round(&mut self) -> Result<(), Error> {
        let (engine, log) = (self.engine, self.log);
        let is_due =
            |at| engine.runtime.now() >= at + VIEWS_EVERY || self.survey(|it| it.is_behind());
        let reads_views = self.viewed_at.is_none_or(is_due);
        if reads_views {
            self.read_views().await?;
        }
        let appended = log.uncommitted();
        if !self.survey(|survey| survey.is_settled()) {
            let is_settled = engine.now().1 >= self.change.settles_at;
            let ends = appended.as_deref().unwrap_or(log).ends(Position::End).await?;
            if ends.len() != self.change.to.get() as usize {
                // Another growth starts a new survey.
                note_count(engine, self.id, log);
                return Ok(());
            }
            self.survey(|survey| survey.set_ends(&ends, is_settled));
        }
        if let Err(error) = self.read(appended.as_deref()).await {
            if error.kind() != ErrorKind::Trimmed {
                return Err(error);
            }
            let starts = log.ends(Position::Earliest).await?;
            self.survey(|survey| survey.set_starts(&starts));
            return Ok(());
        }
        self.survey(Survey::finish_round);
        if reads_views {
            self.conclude();
        }
        Ok(())
    }

    async fn read_views(&mut self) -> Result<(), Error> {
        let (engine, id) = (self.engine, self.id);
        let stored = read_all(engine, id, self.change.to).await?;
        let read =
            (0..).zip(&stored).zip(&mut self.held).map(async |((number, progress), held)| {
                let Some(progress) = progress else { return Ok(View::default()) };
                let source = PartitionId::new(id, Partition::new(number));
                let whole = overflow::follow(engine, progress).await?;
                let key = Arc::new(engine.config.store_key(source));
                let view = view_of(engine, &key, whole.as_ref().unwrap_or(progress), held).await;
                view.map_err(|error| engine.config.in_partition(error, source))
            });
        let views = try_join_all(read.collect::<Vec<_>>()).await?;
        if self.viewed_at.is_none() {
            self.start(&stored).await?;
        }
        let now = engine.runtime.now();
        self.survey(|survey| survey.set_views(views, now));
        self.viewed_at = Some(now);
        Ok(())
    }

    async fn start(&self, stored: &[Option<Progress>]) -> Result<(), Error> {
        let (engine, CountChange { to, generation, .. }) = (self.engine, self.change);
        let mut starts = Vec::new();
        for (partition, progress) in (0..).map(Partition::new).zip(stored) {
            starts.push(match progress {
                Some(progress) => SurveyStart { next: progress.next, mark: progress.growth() },
                None => {
                    let next =
                        start_of(engine, PartitionId::new(self.id, partition), self.log).await?;
                    SurveyStart { next, mark: None }
                }
            });
        }
        // These may not be committed yet.
        for (id, mark) in engine.locked(|state| state.growths().marks(self.id).collect::<Vec<_>>())
        {
            if let Some(start) = starts.get_mut(id.number() as usize) {
                start.mark = Some(mark);
            }
        }
        let marks = starts.iter().filter_map(|start| start.mark);
        let basis = Basis {
            from: marks.clone().map(|mark| mark.count).fold(to, Ord::min),
            to,
            hash: marks.filter_map(|mark| mark.hash).next(),
            is_by_record_key: engine.options().extractor.is_none(),
        };
        let survey = Survey::new(basis, &starts, RECORDS_MAX, engine.runtime.now());
        lock(&engine.surveys).insert(self.id, (generation, survey));
        Ok(())
    }

    /// Reads as far as the survey has room. `appended` also has the records from the first open transaction on.
    async fn read(&self, appended: Option<&dyn Log>) -> Result<(), Error> {
        if self.survey(|survey| survey.unread().is_empty()) {
            return Ok(());
        }
        if let Some(appended) = appended {
            let committed = self.log.ends(Position::End).await?;
            self.read_from(self.log, &committed, false).await?;
            return self.read_from(appended, &committed, true).await;
        }
        self.read_from(self.log, &[], false).await
    }

    /// Reads either the records below the `committed` ends, or those from there on.
    async fn read_from(
        &self,
        log: &dyn Log,
        committed: &[Offset],
        is_uncommitted: bool,
    ) -> Result<(), Error> {
        let tenants = self.engine.options().tenant.as_ref();
        loop {
            let mut spans: Spans = self.survey(|survey| survey.unread());
            spans.retain(|partition, span| {
                let end = committed.get(partition.get() as usize).copied().unwrap_or(span.end);
                if is_uncommitted {
                    return span.start >= end;
                }
                span.end = span.end.min(end);
                true
            });
            let Some(chunks) = read_next(log, &mut spans).await? else { return Ok(()) };
            for chunk in &chunks {
                let records = surveyed(self.engine, &chunk.records);
                let tenants: Vec<_> = records
                    .iter()
                    .map(|record| tenants.map_or(0, |rule| rule.hash_of(&record.group)))
                    .collect();
                let records = records.into_iter().zip(tenants);
                self.survey(|survey| {
                    survey.add((chunk.partition, chunk.next), records, is_uncommitted);
                });
            }
            yield_now().await;
        }
    }

    /// Breaks the cycles that owned partitions are stuck behind, and ends a change that is over.
    fn conclude(&self) {
        let (engine, now) = (self.engine, self.engine.runtime.now());
        let owned = engine.locked(|state| state.growths().marks(self.id).collect::<Vec<_>>());
        for (id, _) in owned {
            let before = engine.locked(|state| state.growths().given_up(id));
            if let Some(given_up) = self.survey(|survey| survey.deadlock(id.partition, before, now))
            {
                engine.update(|state, effects| state.give_up_waits(id, given_up, effects));
            }
        }
        let CountChange { to, generation, .. } = self.change;
        if let Some(ends) = self.survey(|survey| survey.finished())
            && engine.update(|state, effects| state.end_growth(self.id, generation, &ends, effects))
        {
            tracing::info!(
                subscription = &*engine.config.subscription,
                log = self.log.info().name,
                "all records from before the change to {to} partitions are finished"
            );
        }
    }

    fn survey<T>(&self, access: impl FnOnce(&mut Survey) -> T) -> T {
        let mut surveys = lock(&self.engine.surveys);
        access(&mut surveys.get_mut(&self.id).expect("the first round has started the survey").1)
    }
}
