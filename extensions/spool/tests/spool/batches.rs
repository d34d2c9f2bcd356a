//! A target that, like Kafka, refuses a whole batch for one invalid record.

use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use async_trait::async_trait;
use futures::executor::block_on;
use procession_core::{
    Appending, Batch, Budget, Chunk, Durability, Error, ErrorKind, Letters, Log, LogInfo, Offset,
    OneOrMany, Outcome, Partition, Position, Receipt, Receipts, Record, Version, Want,
};
use procession_file::disk::MemoryDisk;
use procession_memory::MemoryLog;

use crate::support::*;

/// A batch takes records until its outcomes have been polled so often.
const LINGER_POLLS: u32 = 20;

#[derive(Default)]
struct OpenBatch {
    polls: u32,
    has_invalid: bool,
}

#[derive(Clone)]
struct Batching {
    info: Arc<LogInfo>,
    open: Arc<Mutex<Arc<Mutex<OpenBatch>>>>,
}

struct InBatch(Record, Arc<Mutex<OpenBatch>>);

impl Receipts for InBatch {
    fn poll(&self, _: u32, _: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        let mut batch = self.1.lock().unwrap();
        batch.polls += 1;
        if batch.polls < LINGER_POLLS {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let receipt = Receipt::new(Partition::new(0), Offset::ZERO, None, Durability::Synced);
        let outcome = match batch.has_invalid {
            true => Outcome::Refused(self.0.clone(), Error::new(ErrorKind::Corrupt, "append")),
            false => Outcome::Stored(receipt),
        };
        Poll::Ready(outcome.into())
    }
}

#[async_trait]
impl Log for Batching {
    fn info(&self) -> Arc<LogInfo> {
        Arc::clone(&self.info)
    }

    fn append(&self, batch: Batch) -> Appending {
        let (_, record) = batch.records.into_iter().next().unwrap();
        let mut open = self.open.lock().unwrap();
        if open.lock().unwrap().polls >= LINGER_POLLS {
            *open = Arc::default();
        }
        open.lock().unwrap().has_invalid |= text(&record) == "invalid";
        Appending::waiting(Arc::new(InBatch(record, Arc::clone(&open))), 0, 1)
    }

    async fn read(&self, _: &[Want], _: Budget) -> Result<Vec<Chunk>, Error> {
        unreachable!("the spool only appends")
    }

    async fn ends(&self, _: Position) -> Result<Vec<Offset>, Error> {
        unreachable!("the spool only appends")
    }

    async fn changed(&self, _: Version) -> Result<Version, Error> {
        unreachable!("the spool only appends")
    }
}

#[test]
fn a_valid_record_among_many_invalid_ones_is_not_parked() {
    let spool = open(&MemoryDisk::new());
    let sends = (0..100).flat_map(|n| {
        ["valid", "invalid"].map(|text| spool.send(Record::new(format!("{text}-{n}"), text)))
    });
    block_on(futures::future::try_join_all(sends)).unwrap();
    let target = Batching { info: MemoryLog::new(1).info(), open: Arc::default() };
    let handler = spool.handler(move || std::future::ready(Ok(target.clone())));
    block_on(spool.subscribe().concurrency(8).until_end().run(handler)).unwrap();
    let parked = block_on(Letters::new(spool.park_log().clone()).list()).unwrap();
    let keys = parked.iter().map(|it| it.group.as_ref().unwrap().to_string());
    let valid: Vec<_> = keys.filter(|key| key.starts_with("valid")).collect();
    assert_eq!((parked.len(), valid), (100, vec![]));
}
