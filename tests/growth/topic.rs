//! A log that grows like a Kafka topic: each client has its own idea of the count, and producers set the timestamps.

use std::num::NonZeroU32;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use procession::backend::{Growth, Resize};
use procession::{
    Appending, Batch, Budget, Chunk, Error, Log, LogInfo, Offset, Position, Version, Want,
};
use procession_memory::MemoryLog;

use crate::support::Virtual;

const PARTITIONS_MAX: u32 = 12;
/// How often the consumer group looks for added partitions.
const REFRESH_EVERY: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Topic {
    pub(crate) log: MemoryLog,
    world: Virtual,
    count: Arc<AtomicU32>,
    /// The count that this client knows.
    known: Arc<AtomicU32>,
    records_read: Arc<AtomicUsize>,
}

impl Topic {
    pub(crate) fn new(world: &Virtual, partitions: u32) -> Self {
        let [count, known] = [(); 2].map(|()| Arc::new(AtomicU32::new(partitions)));
        let log = MemoryLog::new(PARTITIONS_MAX);
        Self { log, world: world.clone(), count, known, records_read: Arc::default() }
    }

    /// A client that connects now.
    pub(crate) fn client(&self) -> Self {
        Self { known: Arc::new(AtomicU32::new(self.count())), ..self.clone() }
    }

    pub(crate) fn count(&self) -> u32 {
        self.count.load(SeqCst)
    }

    pub(crate) fn grow(&self, partitions: u32) {
        self.count.store(partitions, SeqCst);
    }

    /// By all clients.
    pub(crate) fn records_read(&self) -> usize {
        self.records_read.load(SeqCst)
    }

    fn refresh(&self) -> usize {
        self.known.store(self.count(), SeqCst);
        self.count() as usize
    }
}

#[async_trait]
impl Log for Topic {
    fn info(&self) -> Arc<LogInfo> {
        let partitions = NonZeroU32::new(self.known.load(SeqCst)).unwrap();
        Arc::new(LogInfo { partitions, ..(*self.log.info()).clone() })
    }

    fn growth(&self) -> Growth {
        Growth::Unordered
    }

    fn append(&self, batch: Batch) -> Appending {
        self.log.append(batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let mut chunks = self.log.read(wants, max).await?;
        for stored in chunks.iter_mut().flat_map(|chunk| &mut chunk.records) {
            stored.log_time = stored.record.timestamp().unwrap();
            self.records_read.fetch_add(1, SeqCst);
        }
        Ok(chunks)
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        let mut ends = self.log.ends(at).await?;
        ends.truncate(self.refresh());
        Ok(ends)
    }

    async fn end(
        &self,
        partition: procession::Partition,
        at: Position,
    ) -> Result<Option<Offset>, Error> {
        self.log.end(partition, at).await
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        self.refresh();
        Ok(Vec::new())
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        loop {
            let records = self.log.changed(Version::NEVER).await?;
            let version = Version(records.0 + u64::from(self.known.load(SeqCst)));
            if version > seen {
                return Ok(version);
            }
            if let Either::Right(_) =
                select(self.log.changed(records), pin!(self.world.sleep(REFRESH_EVERY))).await
            {
                self.refresh();
            }
        }
    }
}
