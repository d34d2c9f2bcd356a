//! A log that counts its reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use procession::{
    Appending, Batch, Budget, Chunk, Error, Log, LogInfo, Offset, Position, Record, Version, Want,
};
use procession_memory::MemoryLog;

/// Like a log on disk, it returns each record in a new buffer that key and payload share.
#[derive(Clone)]
pub struct Metered {
    inner: MemoryLog,
    reads: Arc<AtomicU64>,
    records: Arc<AtomicU64>,
}

impl Metered {
    pub fn new(partitions: u32) -> Self {
        Self { inner: MemoryLog::new(partitions), reads: Arc::default(), records: Arc::default() }
    }

    /// Calls of `read`.
    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::SeqCst)
    }

    /// Records that those calls returned.
    pub fn records(&self) -> u64 {
        self.records.load(Ordering::SeqCst)
    }
}

#[async_trait]
impl Log for Metered {
    fn info(&self) -> Arc<LogInfo> {
        self.inner.info()
    }
    fn append(&self, batch: Batch) -> Appending {
        self.inner.append(batch)
    }
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let mut chunks = self.inner.read(wants, max).await?;
        self.reads.fetch_add(1, Ordering::SeqCst);
        for stored in chunks.iter_mut().flat_map(|chunk| &mut chunk.records) {
            self.records.fetch_add(1, Ordering::SeqCst);
            let key = stored.key().unwrap().as_ref();
            let mut buffer = Bytes::from([key, stored.payload()].concat());
            stored.record = Record::new(buffer.split_to(key.len()), buffer);
        }
        Ok(chunks)
    }
    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.inner.ends(at).await
    }
    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.inner.changed(seen).await
    }
}

/// `count` records over `groups` groups, in turn. Payloads of `bytes` digits count up inside each group.
pub fn padded(groups: usize, count: usize, bytes: usize) -> impl Iterator<Item = (String, String)> {
    let pad = move |number: String| "0".repeat(bytes - number.len()) + &number;
    super::round_robin(groups, count).map(move |(group, number)| (group, pad(number)))
}
