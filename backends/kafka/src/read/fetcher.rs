//! Runs reads on a client, and keeps fetching between reads that continue each other.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use procession_core::{
    Budget, Chunk, Error, ErrorKind, LogId, LogInfo, Offset, Partition, PartitionId, Position,
    RoutingEpoch, Stored, Want,
};
use rdkafka::error::{KafkaResult, RDKafkaErrorCode as Code};

use super::batch::ReadBatch;
use super::client::{Client, SHORT_WAIT};
use super::end_offsets::EndOffsets;
use super::reach::{Reach, Streaks};
use super::read_ahead::{Positions, ReadAhead};
use super::shares::Shares;
use crate::config::KafkaOptions;
use crate::native::{EventKind, Message};
use crate::support::buffers::BufferPool;
use crate::support::errors::{error, kind_of};
use crate::support::{partition_id, time_left};

/// How long a read of several partitions waits for the next record, since their fetches start one
/// after another.
const LINGER: Duration = Duration::from_millis(50);

/// The fetch waits that are tried in turn for records that exist but do not arrive. Before Kafka 3.8, a fetch from
/// tiered storage returns nothing unless the storage responds within the wait. The user's may raise the last.
const LONGER_WAITS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(5)];
/// A longer wait is tried after this time and two fetches.
const WAIT_LONGER_AFTER: Duration = Duration::from_secs(1);

/// The most memory that records share, and that a few long-lived ones can therefore pin.
const SHARED_BYTES_MAX: usize = 16 << 20;

/// A want, and the known end of its partition, which is above it.
type Bounded = (Want, Offset);

/// A client whose assignment is the [fetched](ReadAhead::fetched) partitions.
pub(super) struct Fetcher {
    client: Client,
    reach: Reach,
    /// The idle client with the other [`Reach`], kept for the next switch. It has no assignment.
    spare: Option<Client>,
    streaks: Streaks,
    shares: Shares,
    ahead: ReadAhead,
    buffers: BufferPool,
    options: KafkaOptions,
    /// The fetch wait of `client`.
    wait: Duration,
}

impl Fetcher {
    pub(super) fn new(options: &KafkaOptions) -> Result<Self, Error> {
        let shares = Shares::default();
        let client = Client::new(options, SHORT_WAIT, Reach::Ahead, &shares)?;
        Ok(Self {
            client,
            reach: Reach::Ahead,
            spare: None,
            streaks: Streaks::default(),
            shares,
            ahead: ReadAhead::default(),
            buffers: BufferPool::new(SHARED_BYTES_MAX),
            options: options.clone(),
            wait: SHORT_WAIT,
        })
    }

    pub(super) fn read(
        &mut self,
        end_offsets: &EndOffsets,
        wants: &[Want],
        max: Budget,
    ) -> Result<Vec<Chunk>, Error> {
        let wants = self.bound(end_offsets, wants)?;
        if wants.is_empty() {
            return Ok(Vec::new());
        }
        let batch = self.fetch(&wants, max).and_then(|batch| {
            // At the end of the log, a long-polling fetch would only delay offset queries.
            let is_at_end =
                |(partition, to): &(Partition, Offset)| *to >= end_offsets.end(*partition);
            let ended = self.ahead.fetched().filter(is_at_end).map(|(partition, _)| partition);
            let ended: Vec<_> = ended.collect();
            if self.wait > SHORT_WAIT && !ended.is_empty() {
                self.replace_client(SHORT_WAIT)?;
            }
            self.stop(ended)?;
            if self.reach == Reach::OneBatch {
                self.stop_all()?;
            }
            Ok(batch)
        });
        if batch.is_err() {
            self.reset()?;
        }
        let chunks = batch?.into_chunks();
        self.streaks.note(&wants, &chunks);
        Ok(chunks)
    }

    /// When [`expire`](Self::expire) will stop a fetch.
    pub(super) fn stops_at(&self) -> Option<Instant> {
        self.ahead.stops_at()
    }

    /// Stops fetching and discards kept records, as far as that is due.
    pub(super) fn expire(&mut self, now: Instant) -> Result<(), Error> {
        self.leave(&Positions::new(), now)?;
        self.ahead.expire(now);
        Ok(())
    }

    /// Fails for a partition that does not exist.
    pub(super) fn check_partitions(&self, info: &LogInfo, wants: &[Want]) -> Result<(), Error> {
        let missing = wants.iter().find(|want| want.partition.get() >= info.partitions.get());
        missing.map_or(Ok(()), |want| Err(self.refused(want, ErrorKind::NotFound)))
    }

    /// Pairs each want with the end of its partition, and leaves out those that are at the end.
    fn bound(&self, end_offsets: &EndOffsets, wants: &[Want]) -> Result<Vec<Bounded>, Error> {
        // Query the end only for reads at or beyond the known one.
        let ahead = |want: &&Want| want.from >= end_offsets.end(want.partition);
        let unknown: Vec<_> = wants.iter().filter(ahead).map(|want| want.partition).collect();
        if !unknown.is_empty() {
            let ends = self.client.ends(&unknown, Position::End)?;
            unknown
                .into_iter()
                .zip(ends)
                .for_each(|(partition, end)| end_offsets.advance(partition, end));
        }
        if let Some(want) = wants.iter().find(|want| want.from > end_offsets.end(want.partition)) {
            return Err(self.refused(want, ErrorKind::NotYetWritten));
        }
        let wants = wants.iter().map(|want| (*want, end_offsets.end(want.partition)));
        Ok(wants.filter(|(want, end)| want.from < *end).collect())
    }

    fn fetch(&mut self, wants: &[Bounded], max: Budget) -> Result<ReadBatch, Error> {
        let positions: Positions = wants.iter().map(|(it, _)| (it.partition, it.from)).collect();
        let now = Instant::now();
        self.leave(&positions, now)?;
        if self.shares.adjust(wants, now) {
            self.replace_client(self.wait)?;
        }
        let continued = self.ahead.begin(&positions, now);
        self.check_earliest(&continued, &positions)?;
        let mut batch = ReadBatch::new(wants.iter().copied(), max);
        wants.iter().for_each(|(want, _)| self.ahead.serve(want.partition, &mut batch));
        let reach = self.streaks.reach(wants);
        let is_fetched = self.ahead.fetched().any(|(partition, _)| batch.is_open(partition));
        if batch.is_done() || reach == Reach::OneBatch && batch.has_records() {
            return Ok(batch);
        }
        if reach != self.reach && !is_fetched {
            self.switch_to(reach)?;
        }
        loop {
            let open: Vec<_> = positions.keys().copied().filter(|it| batch.is_open(*it)).collect();
            let starts: Vec<_> =
                open.iter().filter_map(|it| Some((*it, self.ahead.start(*it)?))).collect();
            self.check(self.client.add(&starts))?;
            if self.reach == Reach::OneBatch {
                self.client.await_backoff();
            }
            let started = starts.into_iter().map(|(partition, _)| partition).collect();
            match self.fill(&mut batch, wants, &started)? {
                Some(longer) => self.replace_client(longer)?,
                None => return Ok(batch),
            }
        }
    }

    fn switch_to(&mut self, reach: Reach) -> Result<(), Error> {
        self.stop_all()?;
        let client = match self.spare.take() {
            Some(client) => client,
            None => Client::new(&self.options, self.wait, reach, &self.shares)?,
        };
        (self.spare, self.reach) = (Some(std::mem::replace(&mut self.client, client)), reach);
        Ok(())
    }

    /// A client's wait and fetch size are fixed. The records that it has delivered are kept.
    fn replace_client(&mut self, wait: Duration) -> Result<(), Error> {
        self.stop(self.ahead.fetched().map(|(partition, _)| partition).collect())?;
        (self.client, self.wait) =
            (Client::new(&self.options, wait, self.reach, &self.shares)?, wait);
        self.spare = None;
        Ok(())
    }

    fn longer_wait(&self) -> Option<Duration> {
        let chosen = self.options.settings.millis("fetch.wait.max.ms", 0);
        [LONGER_WAITS[0], LONGER_WAITS[1].max(chosen)].into_iter().find(|wait| *wait > self.wait)
    }

    /// Fails if records that were fetched for an earlier read have been deleted since.
    fn check_earliest(&self, partitions: &[Partition], positions: &Positions) -> Result<(), Error> {
        if partitions.is_empty() {
            return Ok(());
        }
        let earliest = self.client.ends(partitions, Position::Earliest)?;
        let trimmed = partitions.iter().zip(earliest).find(|(it, first)| positions[*it] < *first);
        let Some((&partition, _)) = trimmed else { return Ok(()) };
        Err(self.error(ErrorKind::Trimmed, partition).at_offset(positions[&partition]))
    }

    /// Polls until `batch` is done or nothing more arrives. The fetches of `started` are new.
    /// Returns a longer fetch wait to try, if the brokers respond but send no records.
    fn fill(
        &mut self,
        batch: &mut ReadBatch,
        wants: &[Bounded],
        started: &BTreeSet<Partition>,
    ) -> Result<Option<Duration>, Error> {
        let deadline = self.client.deadline();
        let mut longer = self.longer_wait();
        let longer_at = Instant::now() + WAIT_LONGER_AFTER + 2 * self.wait;
        let mut last_error = None;
        // Without room, the runs of this read have records, so the batch has some too.
        while !batch.is_done() && self.make_room()? {
            // Once there are records, add only those that arrive promptly.
            let timeout = match batch.has_records() {
                true if wants.len() > 1 => LINGER,
                true => Duration::ZERO,
                false => time_left(deadline),
            };
            let Some(event) = self.client.poll(timeout.min(Duration::from_secs(1))) else {
                if batch.has_records() {
                    break;
                }
                self.client.check_auth()?;
                if last_error.is_none()
                    && let Some(longer) = longer.take_if(|_| Instant::now() >= longer_at)
                    && self.gets_empty_fetches(batch, wants)
                {
                    return Ok(Some(longer));
                }
                if Instant::now() < deadline || self.client.queued() > 0 {
                    continue;
                }
                let last_error = last_error.or_else(|| self.client.last_failure());
                let hint = last_error.unwrap_or_else(|| {
                    match self.longer_wait() {
                        Some(_) => "no broker responded in time (in Rust, see `connect_within`)",
                        None => "the brokers send no records; check the fetch quota, or for slow tiered storage, raise `fetch.wait.max.ms` above 5000",
                    }
                    .to_owned()
                });
                return Err(Error::new(ErrorKind::Timeout, self.operation()).with_hint(hint));
            };
            match event.kind() {
                EventKind::Failed { code, reason, location: Some(at) }
                    if batch.is_open(partition(at.partition)) =>
                {
                    if matches!(code, Code::AutoOffsetReset | Code::OffsetOutOfRange) {
                        // librdkafka keeps this error after its fetch has stopped, so it may be about an earlier read.
                        self.check_range(wants, partition(at.partition))?;
                        if Instant::now() < deadline {
                            self.restart(partition(at.partition))?;
                            continue;
                        }
                        let error = self.error(ErrorKind::Unavailable, partition(at.partition));
                        return Err(error.with_hint(reason));
                    }
                    let mut error = self.error(kind_of(code), partition(at.partition));
                    if let Ok(offset) = u64::try_from(at.offset) {
                        error = error.at_offset(Offset::new(offset));
                    }
                    let error = error.with_hint(reason);
                    if !error.is_retryable() {
                        return Err(error);
                    }
                    last_error = Some(error.to_string());
                }
                EventKind::Failed { reason, location: None, .. } => last_error = Some(reason),
                kind => {
                    let is_end = matches!(kind, EventKind::End(_));
                    let Some(partition) = self.keep(kind)? else { continue };
                    self.ahead.serve(partition, batch);
                    // An older fetch may have reached EOF before further records were appended.
                    if is_end && started.contains(&partition) {
                        batch.close(partition);
                    }
                }
            }
        }
        Ok(None)
    }

    /// Whether the leaders respond, and still nothing has arrived. The query waits behind a fetch that is only slow.
    fn gets_empty_fetches(&self, batch: &ReadBatch, wants: &[Bounded]) -> bool {
        let open = wants.iter().map(|(want, _)| want.partition).filter(|it| batch.is_open(*it));
        let responds = self.client.ends(&open.collect::<Vec<_>>(), Position::Earliest).is_ok();
        responds && self.client.queued() == 0
    }

    /// Returns whether another record may be kept. The partitions of the running read come first.
    fn make_room(&mut self) -> Result<bool, Error> {
        if !self.ahead.make_room() {
            self.stop(self.ahead.unwanted())?;
        }
        Ok(self.ahead.make_room())
    }

    /// Adds a record or an EOF to its run, and returns its partition.
    fn keep(&mut self, event: EventKind<'_>) -> Result<Option<Partition>, Error> {
        match event {
            EventKind::Message(message) => {
                let partition = partition(message.partition());
                self.ahead.push(partition, stored(message, &mut self.buffers));
                if self.ahead.has_its_part(partition) {
                    self.stop(vec![partition])?;
                }
                Ok(Some(partition))
            }
            EventKind::End(at) => {
                self.ahead.advance(partition(at.partition), Offset::new(at.offset as u64));
                Ok(Some(partition(at.partition)))
            }
            // librdkafka may skip a batch that it cannot decode, which would look like a gap. The
            // read that reaches this offset fetches it again, and returns the error.
            EventKind::Failed { location: Some(at), .. } => {
                self.stop(vec![partition(at.partition)]).map(|()| None)
            }
            _ => Ok(None),
        }
    }

    /// Stops the fetches that a read at `positions` leaves, and keeps what they have queued.
    fn leave(&mut self, positions: &Positions, now: Instant) -> Result<(), Error> {
        let left = self.ahead.left_by(positions, now);
        if left.is_empty() {
            return Ok(());
        }
        left.into_iter().for_each(|partition| self.ahead.leave(partition));
        self.keep_queued()?;
        self.stop(self.ahead.left_by(positions, now))
    }

    /// Stops all fetches, and keeps what they have queued.
    fn stop_all(&mut self) -> Result<(), Error> {
        self.keep_queued()?;
        self.stop(self.ahead.fetched().map(|(partition, _)| partition).collect())
    }

    fn keep_queued(&mut self) -> Result<(), Error> {
        // Counted first, because librdkafka refills the queue while it is polled.
        for _ in 0..self.client.queued() {
            let event = self.ahead.make_room().then(|| self.client.poll(Duration::ZERO));
            let Some(event) = event.flatten() else { break };
            self.keep(event.kind())?;
        }
        Ok(())
    }

    fn stop(&mut self, mut partitions: Vec<Partition>) -> Result<(), Error> {
        partitions.retain(|partition| self.ahead.stop(*partition));
        self.check(self.client.remove(&partitions))
    }

    /// Stops all fetches and discards all records.
    fn reset(&mut self) -> Result<(), Error> {
        self.ahead = ReadAhead::default();
        self.check(self.client.assign([]))
    }

    /// Fetches a partition again from the end of its run.
    fn restart(&mut self, partition: Partition) -> Result<(), Error> {
        self.stop(vec![partition])?;
        let start = self.ahead.start(partition).map(|from| (partition, from));
        self.check(self.client.add(start.as_slice()))
    }

    /// Fails if the read starts below the partition, or the partition ends below its known end.
    fn check_range(&self, wants: &[Bounded], partition: Partition) -> Result<(), Error> {
        let Some((want, known_end)) = wants.iter().find(|(want, _)| want.partition == partition)
        else {
            return Err(Error::new(ErrorKind::Unavailable, "read an unassigned partition"));
        };
        if want.from < self.client.ends(&[partition], Position::Earliest)?[0] {
            return Err(self.refused(want, ErrorKind::Trimmed));
        }
        match self.client.ends(&[partition], Position::End)?[0] {
            end if end < *known_end => {
                Err(self.refused(want, ErrorKind::NotYetWritten).with_hint(format!(
                    "the partition ended at {known_end} and now ends at {end}; it was truncated, or \
                     the topic was recreated"
                )))
            }
            _ => Ok(()),
        }
    }

    fn check(&self, result: KafkaResult<()>) -> Result<(), Error> {
        result.map_err(|cause| error(self.operation(), cause))
    }

    fn refused(&self, want: &Want, kind: ErrorKind) -> Error {
        self.error(kind, want.partition).at_offset(want.from)
    }

    fn error(&self, kind: ErrorKind, partition: Partition) -> Error {
        Error::new(kind, self.operation()).in_partition(PartitionId::new(LogId::new(0), partition))
    }

    fn operation(&self) -> String {
        format!("read log \"{}\"", self.options.topic)
    }
}

fn partition(number: i32) -> Partition {
    partition_id(0, number).partition
}

/// Copies a fetched record.
fn stored(message: Message<'_>, buffers: &mut BufferPool) -> Stored {
    let (record, log_time) = message.copy(|key, payload| buffers.join(key, payload));
    Stored {
        offset: Offset::new(message.offset() as u64),
        sequence: None,
        log_time,
        routing: RoutingEpoch::new(1),
        record,
    }
}
