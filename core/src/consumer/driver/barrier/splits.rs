//! Stops the consumer before it runs an ordering key that has unfinished records in two partitions.
//!
//! The other partitions may belong to other members, so this member reads them itself: before it admits a chunk, it
//! reads all partitions up to that chunk's log time.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use futures::lock::Mutex;

use crate::consumer::config::Start;
use crate::consumer::driver::dead_letter::read_view;
use crate::consumer::driver::growth::note_count;
use crate::consumer::engine::Engine;
use crate::consumer::state::{Parked, Sighting, Splits, View};
use crate::dead_letter::{Spans, read_next, read_offsets};
use crate::log::{Chunk, Log, Position};
use crate::resize::{Growth, Resize};
use crate::sorted_map::SortedMap;
use crate::store::Key;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::types::{
    Budget, Claim, LogId, LogUuid, Offset, Partition, PartitionId, RoutingEpoch, Stored, Timestamp,
};
use crate::{Error, ErrorKind};

/// What a member reads for one chunk, in equal parts for the partitions. The next chunks catch up with the rest.
const SURVEY_MAX: Budget = Budget::new(1 << 16, 256 << 20);
/// The table of groups exceeds its size by at most this many.
const STEP_RECORDS: usize = 1024;

/// The checks of all logs.
#[derive(Default)]
pub(super) struct SplitChecks(SortedMap<LogId, (LogUuid, Arc<SplitCheck>)>);

impl SplitChecks {
    /// The check of a partition's log. A log that reuses an id gets a new one.
    pub(super) fn of(&mut self, engine: &Engine, partition: PartitionId) -> Arc<SplitCheck> {
        let (id, uuid) = (partition.log, engine.config.log_uuid(partition));
        if self.0.get(&id).is_none_or(|(known, _)| *known != uuid) {
            let survey = Mutex::new(Survey::new(engine, partition));
            self.0
                .insert(id, (uuid, Arc::new(SplitCheck { requested: AtomicU64::new(0), survey })));
        }
        Arc::clone(&self.0[&id].1)
    }
}

/// The check of one log.
pub(super) struct SplitCheck {
    /// How many checks have been requested. One query of the ends serves all that were requested before it began.
    requested: AtomicU64,
    survey: Mutex<Survey>,
}

impl SplitCheck {
    /// Fails if a group has unfinished records in two partitions. The chunk's records must have their own keys.
    pub(super) async fn check(
        &self,
        engine: &Engine,
        claim: Claim,
        chunk: &Chunk,
    ) -> Result<(), Error> {
        let log = engine.log(claim.partition);
        // The survey of a growing log orders a group across all partitions.
        let is_changing = || engine.locked(|state| state.growths().is_changing(claim.partition));
        if chunk.records.is_empty() || log.readable_partitions().get() == 1 || is_changing() {
            return Ok(());
        }
        // A predecessor may wait behind an open transaction.
        let source = log.uncommitted().unwrap_or_else(|| Arc::clone(&log));
        let number = self.requested.fetch_add(1, Ordering::SeqCst);
        let mut survey = self.survey.lock().await;
        if let Some(failure) = &survey.failure {
            return Err(failure.clone());
        }
        let generation = engine.locked(|state| state.growths().generation(claim.partition.log));
        if survey.claims.insert(chunk.partition, claim).is_some_and(|last| last != claim)
            || survey.generation != generation
        {
            // A seek may have made finished records unfinished, and a growth has moved groups.
            *survey = Survey::new(engine, claim.partition);
            survey.claims.insert(chunk.partition, claim);
        }
        if survey.answered <= number {
            let requested = self.requested.load(Ordering::SeqCst);
            // This also asks for the partition count, which a member may not know: growth moves keys too.
            let ends = source.ends(Position::End).await?;
            if log.growth() == Growth::Coordinated {
                // After the ends, so that it has every epoch that begins below them.
                survey.resizes = log.resizes().await?;
            }
            survey.ends = ends;
            survey.answered = requested;
        }
        note_count(engine, claim.partition.log, &*log);
        if is_changing() {
            return Ok(());
        }
        let pass = Pass { engine, source: &*source, survey: &mut survey, views: SortedMap::new() };
        match pass.check(chunk).await {
            Err(error) if error.kind() == ErrorKind::Trimmed => {
                survey.earliest.clear();
                Err(Error::new(ErrorKind::Unavailable, "look for split groups").caused_by(error))
            }
            result => result,
        }
    }
}

/// What a member has read of one log.
struct Survey {
    log: LogId,
    /// The generation of the log's growth at which it began.
    generation: u64,
    splits: Splits,
    /// The claim under which each partition was last checked.
    claims: SortedMap<Partition, Claim>,
    /// The ends and the resizes serve this many requests.
    answered: u64,
    ends: Vec<Offset>,
    resizes: Vec<Resize>,
    /// It is read again only when retention has overtaken a position.
    earliest: Vec<Offset>,
    /// Where each partition is read next, and the log time of the last record that was read in it.
    positions: SortedMap<RoutingEpoch, SortedMap<Partition, (Offset, Option<Timestamp>)>>,
    failure: Option<Error>,
}

impl Survey {
    fn new(engine: &Engine, partition: PartitionId) -> Self {
        Self {
            log: partition.log,
            generation: engine.locked(|state| state.growths().generation(partition.log)),
            splits: Splits::default(),
            claims: SortedMap::new(),
            answered: 0,
            ends: Vec::new(),
            resizes: Vec::new(),
            earliest: Vec::new(),
            positions: SortedMap::new(),
            failure: None,
        }
    }

    /// The offsets of a routing epoch in each partition.
    fn spans(&self, routing: RoutingEpoch) -> Vec<(PartitionId, Range<Offset>)> {
        let first = self.resizes.iter().rfind(|resize| resize.routing <= routing);
        let following = self.resizes.iter().find(|resize| resize.routing > routing);
        let span = |(number, end): (u32, &Offset)| {
            let at =
                |resize: &Resize| resize.ends.get(number as usize).copied().unwrap_or_default();
            let end = following.map_or(*end, |resize| at(resize).min(*end));
            (
                PartitionId::new(self.log, Partition::new(number)),
                first.map_or(Offset::ZERO, at)..end,
            )
        };
        (0..).zip(&self.ends).map(span).collect()
    }
}

/// The check of one chunk. After an error it can be repeated, because a position passes only records that were checked.
struct Pass<'a> {
    engine: &'a Engine,
    source: &'a dyn Log,
    survey: &'a mut Survey,
    /// Of the partitions in which a split was suspected.
    views: SortedMap<Partition, View>,
}

impl Pass<'_> {
    async fn check(mut self, chunk: &Chunk) -> Result<(), Error> {
        for run in chunk.records.chunk_by(|a, b| a.routing == b.routing) {
            let (first, last) = (&run[0], &run[run.len() - 1]);
            let mut spans = self.unread(last).await?;
            self.see(chunk.partition, run).await?;
            // The chunk need not be read again.
            if let Some(span) = spans.get_mut(&chunk.partition)
                && (first.offset..=last.offset).contains(&span.start)
            {
                span.start = last.offset.after();
                let position = (span.start, Some(last.log_time));
                self.survey
                    .positions
                    .get_or_insert_default(last.routing)
                    .insert(chunk.partition, position);
            }
            self.read(spans, last).await?;
        }
        Ok(())
    }

    /// The unread offsets of the epoch of `last`, in the partitions that have not been read beyond its time.
    async fn unread(&mut self, last: &Stored) -> Result<Spans, Error> {
        if self.survey.earliest.is_empty() {
            self.survey.earliest = self.source.ends(Position::Earliest).await?;
        }
        let mut spans = Spans::new();
        for (id, span) in self.survey.spans(last.routing) {
            let positions = self.survey.positions.get_or_insert_default(last.routing);
            let (from, time) = if let Some(known) = positions.get(&id.partition) {
                *known
            } else {
                let start = span.start.max(first_unfinished(self.engine, id).await?);
                positions.insert(id.partition, (start, None));
                (start, None)
            };
            let earliest = self.survey.earliest.get(id.partition.get() as usize);
            let span = from.max(earliest.copied().unwrap_or_default())..span.end;
            if !span.is_empty() && time <= Some(last.log_time) {
                spans.insert(id.partition, span);
            }
        }
        Ok(spans)
    }

    /// Reads the spans until their records are later than `last`.
    async fn read(&mut self, mut spans: Spans, last: &Stored) -> Result<(), Error> {
        let count = spans.len().max(1) as u64;
        let share = Budget::new(SURVEY_MAX.records / count, SURVEY_MAX.bytes / count);
        let mut left = SortedMap::new();
        while let Some(chunks) = read_next(self.source, &mut spans).await? {
            for Chunk { partition, records, next } in chunks {
                self.see(partition, &records).await?;
                let time = records.last().map(|stored| stored.log_time);
                self.survey
                    .positions
                    .get_or_insert_default(last.routing)
                    .insert(partition, (next, time));
                let bytes = records.iter().map(|stored| stored.record.size_bytes() as u64).sum();
                let left = left.get_or_insert_with(partition, || share);
                *left = left.minus(Budget::new(records.len() as u64, bytes));
                if left.is_spent() || time > Some(last.log_time) {
                    spans.remove(&partition);
                }
            }
        }
        Ok(())
    }

    /// The records must be of one routing epoch.
    async fn see(&mut self, partition: Partition, records: &[Stored]) -> Result<(), Error> {
        for step in records.chunks(STEP_RECORDS) {
            self.survey.splits.make_room(self.engine.log_count());
            if !self.survey.splits.knows_parked(step[0].routing) {
                self.load_parked(step[0].routing).await?;
            }
            for stored in step {
                let Some(sighting) = sighting_of(self.engine, partition, stored) else { continue };
                // All are read before any is noted, because a group that has been seen is not looked up again.
                let mut heads = Vec::new();
                for parked in self.survey.splits.parked_elsewhere(&sighting) {
                    heads.push(read_parked(self.engine, self.source, parked, &sighting).await?);
                }
                for head in &heads {
                    self.survey.splits.see(head);
                }
                if self.survey.splits.see(&sighting) {
                    self.confirm(&sighting).await?;
                }
            }
        }
        Ok(())
    }

    /// Parked records are below the committed offset, so their groups are taken from the index of the park log. Call it
    /// after the positions are set, so that it has every group that was parked below them.
    async fn load_parked(&mut self, routing: RoutingEpoch) -> Result<(), Error> {
        let mut parked = Vec::new();
        for (id, span) in self.survey.spans(routing) {
            if span.is_empty() || self.engine.loaders.is_empty() {
                continue;
            }
            let view = read_view(self.engine, id, &mut HashMap::new()).await?;
            let held = view.held_groups().filter(|(_, offset)| span.contains(offset));
            parked.extend(held.map(|(group, offset)| Parked::new(group, id.partition, offset)));
        }
        self.survey.splits.set_parked(routing, parked);
        Ok(())
    }

    /// Fails unless the group has finished in all partitions but one, or has moved between them.
    async fn confirm(&mut self, sighting: &Sighting) -> Result<(), Error> {
        while let Some(places) = self.survey.splits.split(sighting) {
            let mut is_split = true;
            for place in places {
                if !self.views.contains_key(&place.partition) {
                    let id = PartitionId::new(self.survey.log, place.partition);
                    self.views.insert(
                        place.partition,
                        read_view(self.engine, id, &mut HashMap::new()).await?,
                    );
                }
                if self.views[&place.partition].has_finished(&sighting.group, place.last_offset) {
                    self.survey.splits.forget(sighting, place.partition);
                    is_split = false;
                }
            }
            if is_split {
                let [one, other] = places;
                let partition = PartitionId::new(self.survey.log, other.partition);
                let error =
                    self.engine.config.split_error(&sighting.group, one.partition, partition);
                let error = error.at_offset(other.last_offset);
                return Err(self.survey.failure.insert(error).clone());
            }
        }
        Ok(())
    }
}

/// The first parked record of the group of `successor`. Its record key tells a move from a split.
async fn read_parked(
    engine: &Engine,
    source: &dyn Log,
    parked: Parked,
    successor: &Sighting,
) -> Result<Sighting, Error> {
    let read = |stored: &Stored| sighting_of(engine, parked.partition, stored);
    let (mut found, _) =
        read_offsets(source, parked.partition, &[parked.offset].into(), read).await?;
    let head = found.remove(&parked.offset).flatten().filter(|head| head.group == successor.group);
    Ok(head.unwrap_or_else(|| successor.of_deleted(parked)))
}

fn sighting_of(engine: &Engine, partition: Partition, stored: &Stored) -> Option<Sighting> {
    Some(Sighting::new(partition, stored, engine.config.ordering_key_of(stored)?))
}

/// Records below this offset are finished or parked.
async fn first_unfinished(engine: &Engine, id: PartitionId) -> Result<Offset, Error> {
    let (subscription, log) = (Arc::clone(&engine.config.subscription), engine.config.log_uuid(id));
    let progress = engine.store.read(&Key { subscription, log, partition: id.partition }).await?;
    let start = match (progress, engine.options().start) {
        (Some(progress), _) => return Ok(progress.next),
        (None, Start::Earliest) => return Ok(Offset::ZERO),
        (None, Start::Latest) => Position::End,
        (None, Start::At(time)) => Position::Time(time),
    };
    Ok(engine.log(id).end(id.partition, start).await?.unwrap_or_default())
}
