//! Loads the dead-letter state of many source partitions in shared passes over the log.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::{Arc, Weak};

use futures::FutureExt;

use super::admin::{GroupLetters, Letters};
use super::batcher::Batcher;
use super::control::ControlRecord;
use super::expiry::release;
use super::heard::{Heard, Pass};
use super::index::{Group, IndexBuilder, PartitionIndex};
use super::letter::{Letter, is_key};
use super::reconcile::{Loss, Reconciler, Resolution, Uncovered, fingerprint};
use super::replaced::{ReplacedLetters, Sources};
use super::scan::{Spans, each_in, end_of, offsets_of, read_next};
use super::summary::{Epochs, Summary};
use super::survey::{Survey, key_of};
use super::tenants::with_tenant_function;
use crate::log::{Chunk, Log, Position};
use crate::sorted_map::SortedMap;
use crate::store::Key;
use crate::sync::{Mutex, lock};
use crate::types::{Epoch, LetterKind, Offset, Partition, Progress, Record, Stored};
use crate::{Error, ErrorKind};

/// The minimum number of offsets in the first step of a backward search. Each step doubles it.
const TAIL_MIN: u64 = 256;
/// Reading this many offsets again costs less than writing a snapshot to skip them.
const SHORT_SCAN_MAX: u64 = 16;
/// A summary is written only if it saves reading one offset for this many entries.
const ENTRIES_PER_OFFSET: u64 = 4;
/// The size of the control records that the search for snapshots keeps. If it finds more, they are read again.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Reads one dead-letter log for the claims of a consumer. Concurrent calls share their reads.
pub(crate) struct Loader {
    log: Arc<dyn Log>,
    surveying: Batcher<(), Arc<Survey>>,
    /// Weak, so that the survey is dropped when no claim uses it. A later restore of the log would make it wrong.
    survey: Arc<Mutex<Weak<Survey>>>,
    heard: Mutex<Heard>,
    locating: Batcher<Arc<Key>, Partition>,
    loading: Batcher<LoadRequest, LoadedIndex>,
    finding_replaced: Batcher<(), Arc<[GroupLetters]>>,
}

impl Loader {
    pub(crate) fn new(log: Arc<dyn Log>) -> Self {
        Self {
            log,
            surveying: Batcher::new(),
            survey: Arc::default(),
            heard: Mutex::default(),
            locating: Batcher::new(),
            loading: Batcher::new(),
            finding_replaced: Batcher::new(),
        }
    }

    pub(crate) fn log(&self) -> &dyn Log {
        &*self.log
    }

    /// Finds the subscription's first record in each partition. While the caller keeps the result, loads skip the older
    /// records.
    pub(crate) async fn survey(&self, subscription: &Arc<str>) -> Result<Arc<Survey>, Error> {
        let (log, shared, name) =
            (Arc::clone(&self.log), Arc::clone(&self.survey), Arc::clone(subscription));
        let read = |requests: Vec<()>| {
            async move {
                let known = lock(&shared).upgrade();
                let survey = match known {
                    Some(survey) => survey,
                    None => Arc::new(Survey::read(&*log, &name).await?),
                };
                *lock(&shared) = Arc::downgrade(&survey);
                Ok(vec![survey; requests.len()])
            }
            .boxed()
        };
        self.surveying.submit((), read).await.map_err(retry_if_trimmed)
    }

    fn surveyed(&self) -> Arc<Survey> {
        lock(&self.survey).upgrade().unwrap_or_default()
    }

    /// Takes a chunk that the listener has read at `from`.
    pub(crate) fn note_heard(&self, from: Offset, chunk: &Chunk) {
        lock(&self.heard).add(from, chunk);
    }

    /// Whether the listener follows the partition, and has not reached `end`.
    pub(crate) fn is_listener_behind(&self, partition: Partition, end: Offset) -> bool {
        lock(&self.heard).get(partition, Pass::Controls).is_some_and(|it| it.offsets.end < end)
    }

    /// The partition that stores the dead letters of `key`, or that will store them.
    pub(crate) async fn locate(&self, key: &Arc<Key>) -> Result<Partition, Error> {
        let (log, survey) = (Arc::clone(&self.log), self.surveyed());
        let partition =
            self.locating.submit(Arc::clone(key), |keys| locate(log, survey, keys).boxed());
        partition.await.map_err(retry_if_trimmed)
    }

    /// Loads the index from the records below its claim.
    pub(crate) async fn load(&self, request: &LoadRequest) -> Result<LoadedIndex, Error> {
        let log = Arc::clone(&self.log);
        // A new claim may follow a failover in which the log lost records, so the cached ones cannot be trusted.
        *lock(&self.heard) = Heard::default();
        let known = Known { survey: self.surveyed(), ..Known::default() };
        let found =
            self.loading.submit(request.clone(), |requests| load(log, known, requests).boxed());
        found.await.map_err(retry_if_trimmed)
    }

    /// The letters of the subscription's replaced sources that the owner of `key`, one of `count` partitions, reports.
    pub(crate) async fn replaced(
        &self,
        key: &Key,
        count: NonZeroU32,
    ) -> Result<Vec<ReplacedLetters>, Error> {
        let (log, survey) = (Arc::clone(&self.log), self.surveyed());
        let find = |requests: Vec<()>| {
            async move { Ok(vec![list_replaced(log, &survey).await?; requests.len()]) }.boxed()
        };
        let all = self.finding_replaced.submit((), find).await.map_err(retry_if_trimmed)?;
        let own = all.iter().filter(|GroupLetters { origin, .. }| {
            origin.subscription == key.subscription
                && origin.log != key.log
                && origin.partition.get() % count == key.partition.get()
        });
        let describe = |it: &GroupLetters| {
            Some(ReplacedLetters {
                cause: it.replaced?,
                letters: it.letters,
                is_held: it.kind.holds(),
            })
        };
        Ok(own.filter_map(describe).collect())
    }

    /// The records of a new summary for each request. It joins no batch, so it delays no claim.
    pub(crate) async fn summarize(
        &self,
        requests: Vec<LoadRequest>,
    ) -> Result<Vec<Vec<Record>>, Error> {
        let known = Known { heard: lock(&self.heard).clone(), ..Known::default() };
        let loaded = load(Arc::clone(&self.log), known, requests).await?;
        Ok(loaded.into_iter().map(|it| it.summary).collect())
    }

    /// Reads the held groups of a partition without claiming it; `None` if its `progress` says that it has none in
    /// this log. `last` is an earlier result, which is reused if the log has not changed.
    pub(crate) async fn held_groups(
        &self,
        key: &Arc<Key>,
        progress: &Progress,
        last: Option<HeldGroups>,
    ) -> Result<Option<HeldGroups>, Error> {
        let info = self.log.info();
        let progress = &progress.with_renamed_log(self.log.former_uuid(), info.uuid);
        let reconciler = Reconciler::new(progress, info.uuid.into())?;
        let undecided = |why| {
            // The partition's owner decides what happens to these groups.
            let operation = format!("find the held groups of {key} in log \"{}\"", info.name);
            Error::new(ErrorKind::Unavailable, operation).with_hint(why)
        };
        if reconciler.abandons_replay() {
            return Err(undecided(
                "its next claim restores dead letters whose replay a seek has skipped",
            ));
        }
        if !reconciler.expects_letters() {
            return Ok(None);
        }
        let partition =
            match reconciler.partition().or_else(|| last.as_ref().map(|it| it.read_to.0)) {
                Some(partition) => partition,
                None => self.locate(key).await?,
            };
        let read_to = (partition, end_of(&*self.log, partition, Position::End).await?);
        if let Some(last) = last.filter(|last| last.read_to == read_to) {
            return Ok(Some(last));
        }
        let request = LoadRequest::unclaimed(key, read_to, reconciler);
        let mut groups = HashMap::new();
        for loaded in load(Arc::clone(&self.log), Known::default(), vec![request])
            .await
            .map_err(retry_if_trimmed)?
        {
            if loaded.loss == Some(Loss::HeldRecords) {
                return Err(undecided(
                    "parked or cascaded records are missing; check the log's retention",
                ));
            }
            if loaded.uncommitted_replay.is_some() {
                return Err(undecided(
                    "a claim has retired dead letters, and has not committed yet",
                ));
            }
            let groups_here = loaded.index.groups();
            let held = groups_here
                .filter(|(group, entry)| entry.kind().holds() || loaded.index.is_redriving(group));
            groups.extend(held.map(|(group, entry)| {
                let is_redriving = loaded.index.is_redriving(group);
                (
                    group.clone(),
                    HeldGroup { source: entry.source, kind: entry.kind(), is_redriving },
                )
            }));
        }
        Ok(Some(HeldGroups { groups: Arc::new(groups), read_to }))
    }
}

/// The parked, cascading and redriven groups of a source partition in one log.
pub(crate) struct HeldGroups {
    pub(crate) groups: Arc<HashMap<Group, HeldGroup>>,
    read_to: (Partition, Offset),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeldGroup {
    /// A lower bound for the source offset of its first unfinished letter.
    pub(crate) source: Offset,
    pub(crate) kind: LetterKind,
    /// A redrive or a discard was requested.
    pub(crate) is_redriving: bool,
}

/// Compares uncovered dead letters with `partition` of their source log.
pub(crate) async fn resolve(
    source: &dyn Log,
    partition: Partition,
    uncovered: &[Uncovered],
) -> Result<Resolution, Error> {
    let wanted: BTreeSet<_> = uncovered.iter().map(|letter| letter.stored.offset).collect();
    if wanted.is_empty() {
        return Ok(Resolution::default());
    }
    let (records, end) = read_offsets(source, partition, &wanted, fingerprint).await?;
    Ok(Resolution::new(uncovered.to_vec(), &records, end))
}

/// Maps those of the `wanted` records that still exist. Also returns the end of the partition.
pub(crate) async fn read_offsets<T>(
    source: &dyn Log,
    partition: Partition,
    wanted: &BTreeSet<Offset>,
    map: impl Fn(&Stored) -> T,
) -> Result<(BTreeMap<Offset, T>, Offset), Error> {
    let last = wanted.last().copied().unwrap_or_default();
    let mut from = end_of(source, partition, Position::Earliest).await?;
    let end = end_of(source, partition, Position::End).await?;
    let mut records = BTreeMap::new();
    while let Some(next) = wanted.range(from..).next() {
        let mut span = [(partition, *next..end.min(last.after()))].into();
        let Some(chunks) = read_next(source, &mut span).await.map_err(retry_if_trimmed)? else {
            break;
        };
        for chunk in chunks {
            let found = chunk.records.iter().filter(|stored| wanted.contains(&stored.offset));
            records.extend(found.map(|stored| (stored.offset, map(stored))));
            from = chunk.next;
        }
    }
    Ok((records, end))
}

/// Retention can move the start of the log during a scan. The next scan starts there.
pub(crate) fn retry_if_trimmed(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Trimmed => {
            let hint = format!("retention deleted records during the scan; retry ({error})");
            Error::new(ErrorKind::Unavailable, "load dead letters").with_hint(hint)
        }
        _ => error,
    }
}

/// Asks for the index of a source partition whose claim has been written.
#[derive(Clone)]
pub(crate) struct LoadRequest {
    pub(crate) key: Arc<Key>,
    pub(crate) epoch: Epoch,
    /// The partition and offset of the claim.
    pub(crate) partition: Partition,
    pub(crate) claimed: Offset,
    pub(crate) reconciler: Reconciler,
    /// What the new owner has written after its claim.
    pub(crate) control_records: Vec<ControlRecord>,
    /// Whether a dead letter belongs to a group of another ordering than the consumer's.
    pub(crate) is_foreign: Arc<dyn Fn(&Letter) -> bool + Send + Sync>,
    /// Only the letters can show that a key extractor has changed, so no summary replaces those of held groups.
    pub(crate) has_extractor: bool,
    /// Asks for [`LoadedIndex::summary`].
    pub(crate) summarizes: bool,
    /// Asks for a release in front of that summary. The progress must be committed.
    pub(crate) releases: bool,
}

impl LoadRequest {
    /// Loads the index as if the partition were claimed at this position.
    pub(crate) fn unclaimed(
        key: &Arc<Key>,
        (partition, claimed): (Partition, Offset),
        reconciler: Reconciler,
    ) -> Self {
        Self {
            key: Arc::clone(key),
            epoch: Epoch::LAST,
            partition,
            claimed,
            reconciler,
            control_records: Vec::new(),
            is_foreign: Arc::new(|_| false),
            has_extractor: false,
            summarizes: false,
            releases: false,
        }
    }
}

/// The dead-letter state that a new owner starts with.
pub(crate) struct LoadedIndex {
    pub(crate) index: PartitionIndex,
    /// Its partition in the dead-letter log.
    pub(crate) partition: Partition,
    /// Once the claim has resolved them, only the absorbed ones, and the finished records before them in held groups.
    pub(crate) uncovered: Vec<Uncovered>,
    /// The claim must be repeated above this epoch, which another owner has used.
    pub(crate) conflict: Option<Epoch>,
    pub(crate) loss: Option<Loss>,
    /// The scan was long enough to justify a new snapshot, and that would hide no useful summary.
    pub(crate) long_scan: bool,
    /// The records of a new summary, which replace that snapshot. Empty if none is possible or worthwhile.
    pub(crate) summary: Vec<Record>,
    /// The letters that were read or finished after the last summary, unless there is a new one.
    pub(crate) backlog: u64,
    /// The unfinished parked and cascaded letters of another ordering.
    pub(crate) foreign: Vec<Offset>,
    /// A later claim than the one that committed the progress has finished letters.
    pub(crate) is_ahead: bool,
    /// The first `retired` record of the claims that have committed nothing. No checkpoint points to it.
    pub(crate) uncommitted_replay: Option<Offset>,
}

/// The partition that stores each key's dead letters. They stay there when the log gains
/// partitions, so a new key costs a pass from the start that the [`Survey`] has found.
async fn locate(
    log: Arc<dyn Log>,
    survey: Arc<Survey>,
    keys: Vec<Arc<Key>>,
) -> Result<Vec<Partition>, Error> {
    let spans = survey.spans(&*log).await?;
    let mut partitions = HashMap::new();
    if spans.len() > 1 {
        let mut search = BackwardSearch::new(spans, keys.len());
        let mut missing: HashSet<_> = keys.iter().cloned().collect();
        while let Some(spans) = search.step(|_| !missing.is_empty()) {
            each_in(&*log, spans, |partition, stored| {
                if let Some(key) = key_of(&stored).and_then(|key| missing.take(&key)) {
                    partitions.insert(key, partition);
                }
            })
            .await?;
        }
    }
    let count = log.info().partitions;
    let partition = |key: &Arc<Key>| {
        partitions.get(key).copied().unwrap_or_else(|| Partition::new(key.partition.get() % count))
    };
    Ok(keys.iter().map(partition).collect())
}

/// The groups of replaced source logs. Takes one pass over the log unless there are such sources.
async fn list_replaced(log: Arc<dyn Log>, survey: &Survey) -> Result<Arc<[GroupLetters]>, Error> {
    let mut sources = Sources::default();
    each_in(&*log, survey.spans(&*log).await?, |_, stored| {
        if let Some((origin, ControlRecord::Claimed { .. })) = ControlRecord::read(&stored) {
            sources.note_claim(&*log, &origin, &stored);
        }
    })
    .await?;
    if sources.replaced().is_empty() {
        return Ok(Arc::default());
    }
    let all = Letters::new(log).list().await?;
    Ok(all.into_iter().filter(GroupLetters::is_source_replaced).collect())
}

/// What earlier reads have found, so that a load can skip parts of the log.
#[derive(Default)]
struct Known {
    survey: Arc<Survey>,
    heard: Heard,
}

/// Loads each index from the records below its claim. The keys must be distinct.
async fn load(
    log: Arc<dyn Log>,
    known: Known,
    requests: Vec<LoadRequest>,
) -> Result<Vec<LoadedIndex>, Error> {
    let partitions = requests.iter().map(|request| request.partition).collect();
    let earliest = offsets_of(&*log, partitions, Position::Earliest).await?;
    let new = |request: &LoadRequest| Loading::new(request.clone(), earliest[&request.partition]);
    let mut all = Indexes::read(&*log, &known, requests.iter().map(new).collect()).await?;
    let failed: Vec<_> = (0..all.len()).filter(|number| all[*number].needs_letters()).collect();
    let again = failed.iter().map(|&number| Loading {
        start: all[number].start.map(|start| Start { summary: None, ..start }),
        epochs: all[number].epochs,
        ..new(&requests[number])
    });
    let again = again.collect();
    for (loading, number) in Indexes::read(&*log, &known, again).await?.into_iter().zip(failed) {
        all[number] = loading;
    }
    let record_bytes_max = log.info().record_bytes_max;
    Ok(all.into_iter().map(|loading| loading.finish(record_bytes_max)).collect())
}

struct Indexes<'a> {
    known: &'a Known,
    all: Vec<Loading>,
    by_key: HashMap<Arc<Key>, usize>,
    /// The highest offset read in each partition that is not a control record.
    last_letters: SortedMap<Partition, Offset>,
}

struct Loading {
    request: LoadRequest,
    builder: IndexBuilder,
    earliest: Offset,
    start: Option<Start>,
    /// The control records after a summary, until that is restored.
    later: Vec<(Offset, ControlRecord)>,
    /// The summary is incomplete, or does not fit the log or the progress.
    is_rejected: bool,
    epochs: Epochs,
    backlog: u64,
    foreign: Vec<Offset>,
    /// The offsets of the `retired` records, ascending.
    retired: Vec<Offset>,
}

/// The last snapshot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Start {
    at: Offset,
    /// Where the unfinished letters start, and the epoch there.
    from: Offset,
    epoch: Epoch,
    /// Where its summary ends, and the checksum of that.
    summary: Option<(Offset, u64)>,
}

/// What the search for snapshots has read, so that it need not be read again.
#[derive(Default)]
struct Searched {
    /// The start of the searched offsets in each partition.
    from: HashMap<Partition, Offset>,
    /// Their control records, with the number of the index that each concerns.
    control_records: BTreeMap<(usize, Offset), ControlRecord>,
}

impl<'a> Indexes<'a> {
    async fn read(
        log: &dyn Log,
        known: &'a Known,
        all: Vec<Loading>,
    ) -> Result<Vec<Loading>, Error> {
        let by_key = all.iter().map(|it| Arc::clone(&it.request.key)).zip(0..).collect();
        let mut indexes = Self { known, all, by_key, last_letters: known.heard.last_letters() };
        let searched = indexes.find_starts(log).await?;
        indexes.read_control_records(log, searched).await?;
        indexes.read_letters(log).await?;
        Ok(indexes.all)
    }

    async fn find_starts(&mut self, log: &dyn Log) -> Result<Searched, Error> {
        let mut search = BackwardSearch::new(self.spans(|_| true), self.all.len());
        let (mut searched, mut bytes) = (Searched::default(), 0);
        loop {
            let missing = self.spans(|loading| loading.start.is_none());
            let Some(spans) = search.step(|partition| missing.contains_key(partition)) else {
                break;
            };
            searched.from.extend(spans.iter().map(|(partition, span)| (*partition, span.start)));
            self.visit(log, spans, Pass::Controls, |this, partition, stored| {
                let at = stored.offset;
                let Some((number, control)) = this.control_record(partition, stored) else {
                    return;
                };
                let start = &mut this.all[number].start;
                *start = (*start).max(Start::of(at, &control));
                bytes += stored.record.size_bytes();
                if bytes <= KEPT_BYTES_MAX {
                    searched.control_records.insert((number, at), control);
                }
            })
            .await?;
        }
        for loading in &mut self.all {
            if let Some(Start { epoch, summary: None, .. }) = loading.start {
                let from = loading.span().start;
                loading.builder.apply(from, ControlRecord::Snapshot { from, epoch });
            }
        }
        Ok(if bytes <= KEPT_BYTES_MAX { searched } else { Searched::default() })
    }

    async fn read_control_records(
        &mut self,
        log: &dyn Log,
        searched: Searched,
    ) -> Result<(), Error> {
        let mut spans = self.spans(|_| true);
        for (partition, span) in spans.iter_mut() {
            span.end = searched.from.get(partition).copied().unwrap_or(span.end);
        }
        self.visit(log, spans, Pass::Controls, |this, partition, stored| {
            if let Some((number, control)) = this.control_record(partition, stored) {
                this.all[number].apply(stored.offset, control);
            }
        })
        .await?;
        for ((number, at), control) in searched.control_records {
            let loading = &mut self.all[number];
            if loading.span().contains(&at) {
                loading.apply(at, control);
            }
        }
        self.all.iter_mut().for_each(Loading::end_control_records);
        Ok(())
    }

    /// Calls `seen` in order for the records in `spans`, from the listener's cache where possible. It gets every record
    /// of the kind `pass`, and may get others.
    async fn visit(
        &mut self,
        log: &dyn Log,
        mut spans: Spans,
        pass: Pass,
        mut seen: impl FnMut(&mut Self, Partition, &Stored),
    ) -> Result<(), Error> {
        let (known, mut heard, mut after) = (self.known, Vec::new(), Spans::new());
        for (&partition, span) in spans.iter_mut() {
            let Some(tail) = known.heard.get(partition, pass) else { continue };
            let shared = span.start.max(tail.offsets.start)..span.end.min(tail.offsets.end);
            if !shared.is_empty() {
                after.insert(partition, shared.end..span.end);
                span.end = shared.start;
                heard.push((partition, tail, shared));
            }
        }
        each_in(log, spans, |partition, stored| seen(self, partition, &stored)).await?;
        for (partition, tail, shared) in heard {
            for stored in tail.records.iter().filter(|it| shared.contains(&it.offset)) {
                seen(self, partition, stored);
            }
        }
        each_in(log, after, |partition, stored| seen(self, partition, &stored)).await
    }

    async fn read_letters(&mut self, log: &dyn Log) -> Result<(), Error> {
        let spans = self.spans(|loading| {
            let last = self.last_letters.get(&loading.request.partition);
            !loading.is_rejected && last.is_some_and(|last| *last >= loading.span().start)
        });
        let mut number = 0;
        self.visit(log, spans, Pass::Letters, |this, partition, stored| {
            let at = stored.offset;
            let letter = Letter::read_from(stored, |subscription, log, partition| {
                // Most letters have the origin of the one before.
                if !is_key(&this.all[number].request.key, subscription, log, partition) {
                    let key = Key { subscription: subscription.into(), log, partition };
                    number = *this.by_key.get(&key)?;
                }
                Some(Arc::clone(&this.all[number].request.key))
            });
            if let Some(letter) = letter
                && this.all[number].needs(partition, at)
            {
                let Loading { request, builder, epochs, backlog, foreign, .. } =
                    &mut this.all[number];
                *backlog += 1;
                request.reconciler.note_present(at);
                if builder.see(at, &letter) {
                    let waits = !builder.index().is_finished(at);
                    epochs.letter = epochs.letter.max(Some(letter.epoch));
                    if letter.kind.holds() && waits && (request.is_foreign)(&letter) {
                        foreign.push(at);
                    }
                    request.reconciler.see(at, letter, waits, &*request.is_foreign);
                }
            }
        })
        .await
    }

    /// Decodes a control record that an index needs, and returns it with the number of that index.
    fn control_record(
        &mut self,
        partition: Partition,
        stored: &Stored,
    ) -> Option<(usize, ControlRecord)> {
        let Some((key, control)) = ControlRecord::read(stored) else {
            let last = self.last_letters.get_or_insert_default(partition);
            *last = stored.offset.max(*last);
            return None;
        };
        let number = *self.by_key.get(&key)?;
        let loading = &mut self.all[number];
        if !loading.needs(partition, stored.offset) {
            return None;
        }
        // An empty list only says that a redrive has not crashed its owner.
        if let ControlRecord::Finished { letters, epoch } = &control
            && !letters.is_empty()
        {
            loading.epochs.finished = loading.epochs.finished.max(Some(*epoch));
        }
        Some((number, control))
    }

    /// The offsets that cover the selected indexes.
    fn spans(&self, select: impl Fn(&Loading) -> bool) -> Spans {
        let mut spans = Spans::new();
        for loading in self.all.iter().filter(|loading| select(loading)) {
            let Range { start, end } = loading.span();
            let start = start.max(self.known.survey.start(loading.request.partition, end));
            let span = spans.get_or_insert_with(loading.request.partition, || start..end);
            *span = span.start.min(start)..span.end.max(end);
        }
        spans
    }
}

impl Start {
    fn of(at: Offset, control: &ControlRecord) -> Option<Self> {
        match *control {
            ControlRecord::Snapshot { from, epoch } => {
                Some(Self { at, from, epoch, summary: None })
            }
            ControlRecord::Summary { from, epoch, ref part } => {
                let summary =
                    (from..=at).contains(&part.below).then_some((part.below, part.checksum));
                Some(Self { at, from, epoch, summary })
            }
            _ => None,
        }
    }
}

impl Loading {
    fn new(request: LoadRequest, earliest: Offset) -> Self {
        Self {
            builder: IndexBuilder::new(Arc::clone(&request.key)),
            request,
            earliest,
            start: None,
            later: Vec::new(),
            is_rejected: false,
            epochs: Epochs::default(),
            backlog: 0,
            foreign: Vec::new(),
            retired: Vec::new(),
        }
    }

    fn summary(&self) -> Option<(Offset, u64)> {
        self.start?.summary
    }

    /// The offsets to read.
    fn span(&self) -> Range<Offset> {
        let from = self.start.map(|it| it.summary.map_or(it.from, |(below, _)| below));
        from.unwrap_or_default().max(self.earliest)..self.request.claimed
    }

    fn apply(&mut self, at: Offset, control: ControlRecord) {
        match &control {
            ControlRecord::Finished { letters, .. } => {
                self.backlog += letters.covered().min(at.get());
            }
            ControlRecord::Retired { .. } => self.retired.push(at),
            _ => {}
        }
        match self.summary() {
            Some(_) => self.later.push((at, control)),
            None => self.builder.apply(at, control),
        }
    }

    /// Adds the claim and what its owner has written, and restores the summary.
    fn end_control_records(&mut self) {
        let LoadRequest { claimed, epoch, .. } = self.request;
        self.apply(claimed, ControlRecord::Claimed { epoch });
        for control in self.request.control_records.clone() {
            self.apply(claimed, control);
        }
        let Some(Start { from, summary: Some((below, checksum)), .. }) = self.start else { return };
        let later = std::mem::take(&mut self.later);
        let Some(Summary { epochs, index }) = Summary::read(checksum, &later) else {
            self.is_rejected = true;
            return;
        };
        self.epochs = Epochs { finished: epochs.finished.max(self.epochs.finished), ..epochs };
        index.last_letters().for_each(|at| self.request.reconciler.note_present(at));
        self.builder.restore(index, below, later);
        self.is_rejected = from < self.earliest
            || !self.builder.is_exact()
            || self.checks_keys()
            || !self.request.reconciler.see_summarized(self.builder.index());
    }

    fn checks_keys(&self) -> bool {
        self.request.has_extractor && self.builder.index().counts().1 > 0
    }

    /// Whether the load must be repeated without the summary. Only the letters can prove a loss.
    fn needs_letters(&self) -> bool {
        self.summary().is_some()
            && (self.is_rejected || !self.builder.is_exact() || self.loss().is_some())
    }

    fn loss(&self) -> Option<Loss> {
        let from = self.start.map_or(self.earliest, |start| start.from.max(self.earliest));
        self.request.reconciler.loss(self.earliest, from, self.request.claimed)
    }

    fn needs(&self, partition: Partition, at: Offset) -> bool {
        self.request.partition == partition && self.span().contains(&at)
    }

    fn finish(self, record_bytes_max: usize) -> LoadedIndex {
        let (span, loss) = (self.span(), self.loss());
        let scanned = span.end.get().saturating_sub(span.start.get());
        let long_scan = scanned > SHORT_SCAN_MAX && self.summary().is_none();
        let is_worthwhile = match self.request.releases {
            // A release hides the last summary.
            true => self.builder.index().counts().0 > SHORT_SCAN_MAX,
            false => {
                scanned.max(self.backlog)
                    > SHORT_SCAN_MAX.max(self.builder.index().entries() / ENTRIES_PER_OFFSET)
            }
        };
        let is_wanted = self.request.summarizes && is_worthwhile && !self.checks_keys();
        let Self { request, mut builder, epochs, mut foreign, backlog, retired, .. } = self;
        let index = builder.index();
        foreign.retain(|at| !index.is_finished(*at));
        let is_ahead = epochs.finished.is_some_and(|epoch| request.reconciler.precedes(epoch));
        let is_uncommitted = |epoch| request.reconciler.is_uncommitted(epoch);
        let uncommitted_replay =
            retired.into_iter().find(|at| index.epoch_at(*at).is_some_and(is_uncommitted));
        // A restored store has issued the epoch twice.
        let epoch_reused = epochs.letter == Some(request.epoch);
        let unneeded = request.reconciler.needs_nothing_below(span.end);
        let tenants = request.reconciler.tenants().cloned();
        let mut uncovered = request.reconciler.finish();
        // A finished copy later in the log also finishes the earlier one.
        uncovered.iter_mut().for_each(|letter| letter.waits = !index.is_finished(letter.at));
        let conflict = index.epoch().filter(|epoch| *epoch > request.epoch || epoch_reused);
        // The next load does not see the summarized letters, so nothing may be left to do about them.
        let is_settled = uncovered.is_empty()
            && foreign.is_empty()
            && loss.is_none()
            && uncommitted_replay.is_none()
            && request.control_records.is_empty();
        let mut summary = Vec::new();
        if is_wanted && is_settled {
            let start = index.start(span.end);
            if let Some(index) = builder.summarize(span.end) {
                summary = Summary { epochs, index }.write(
                    &request.key,
                    start,
                    span.end,
                    record_bytes_max,
                );
            }
        }
        if let Some(below) = unneeded
            && request.releases
            && loss.is_none()
            && uncommitted_replay.is_none()
        {
            let below = uncovered.iter().map(|letter| letter.at).fold(below, Offset::min);
            let record = release(&request.key, builder.index().start(below));
            summary.insert(0, with_tenant_function(record, tenants.as_ref()));
        }
        LoadedIndex {
            index: builder.finish(),
            partition: request.partition,
            uncovered,
            conflict,
            loss,
            long_scan,
            backlog: if summary.is_empty() { backlog } else { 0 },
            summary,
            foreign,
            is_ahead,
            uncommitted_replay,
        }
    }
}

/// Divides partitions into growing steps, from their ends towards their starts.
struct BackwardSearch {
    unread: Spans,
    length: u64,
}

impl BackwardSearch {
    /// The first step covers the control records of about two claims per key.
    fn new(unread: Spans, indexes: usize) -> Self {
        let length = TAIL_MIN.max((4 * indexes / unread.len().max(1)) as u64);
        Self { unread, length }
    }

    fn step(&mut self, is_wanted: impl Fn(&Partition) -> bool) -> Option<Spans> {
        self.unread.retain(|partition, span| !span.is_empty() && is_wanted(partition));
        let tails = self.unread.iter_mut().map(|(partition, span)| {
            let start = Offset::new(span.end.get().saturating_sub(self.length)).max(span.start);
            (*partition, start..std::mem::replace(&mut span.end, start))
        });
        let tails: Spans = tails.collect();
        self.length = self.length.saturating_mul(2);
        (!tails.is_empty()).then_some(tails)
    }
}
