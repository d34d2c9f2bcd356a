//! A log with scripted faults, and helpers that read logs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use procession_core::{
    Appending, Batch, Budget, Chunk, Error, ErrorKind, GroupKey, Log, LogInfo, Offset, OneOrMany,
    Outcome, Partition, Position, Record, Version, Want,
};
use procession_memory::MemoryLog;
use procession_sql::{Database, OUTBOX_SEQUENCE_HEADER, Outbox, migrate};
use sqlx::Pool;

pub(crate) enum Fault {
    None,
    Refuse(ErrorKind),
    /// The log names the record as the cause.
    Invalid,
    Unknown {
        stored: bool,
    },
}

type Script = dyn Fn(&Record, &[Record]) -> Fault + Send + Sync;

/// Asks a script about each record and its batch. It stores the records after one that failed.
#[derive(Clone)]
pub(crate) struct FaultyLog {
    log: MemoryLog,
    script: Arc<Script>,
    leaves_gaps: bool,
}

impl FaultyLog {
    pub(crate) fn new(
        log: &MemoryLog,
        script: impl Fn(&Record, &[Record]) -> Fault + Send + Sync + 'static,
    ) -> Self {
        Self { log: log.clone(), script: Arc::new(script), leaves_gaps: true }
    }

    /// Like Kafka, it refuses the records behind a scripted fault of their key.
    pub(crate) fn without_gaps(self) -> Self {
        Self { leaves_gaps: false, ..self }
    }
}

#[async_trait]
impl Log for FaultyLog {
    fn info(&self) -> Arc<LogInfo> {
        self.log.info()
    }

    fn appends_without_gaps(&self) -> bool {
        !self.leaves_gaps
    }

    fn append(&self, batch: Batch) -> Appending {
        let mut failed_keys = Vec::new();
        let (partitions, records): (Vec<_>, Vec<_>) = batch.records.into_iter().unzip();
        let outcomes = partitions.into_iter().zip(&records).map(|(partition, record)| {
            let store = || {
                let outcomes =
                    self.log.append(Batch::one(partition, record.clone())).now_or_never();
                outcomes.unwrap().into_iter().next().unwrap()
            };
            let fault = match failed_keys.contains(&record.key()) {
                true => Fault::Refuse(ErrorKind::Unavailable),
                false => (self.script)(record, &records),
            };
            if !self.leaves_gaps && !matches!(fault, Fault::None) {
                failed_keys.push(record.key());
            }
            match fault {
                Fault::None => store(),
                Fault::Refuse(kind) => Outcome::Refused(record.clone(), Error::new(kind, "append")),
                Fault::Invalid => {
                    let error = Error::new(ErrorKind::Corrupt, "append").of_record();
                    Outcome::Refused(record.clone(), error)
                }
                Fault::Unknown { stored } => {
                    stored.then(store);
                    Outcome::Unknown(Error::new(ErrorKind::Unknown, "append"))
                }
            }
        });
        Appending::ready(outcomes.collect::<OneOrMany<_>>())
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.log.read(wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.log.ends(at).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.log.changed(seen).await
    }
}

/// Migrates, and returns the outbox "orders".
pub(crate) async fn orders<DB: Database>(pool: &Pool<DB>) -> Outbox {
    migrate(pool).await.unwrap();
    Outbox::new("orders")
}

/// Enqueues in one transaction.
pub(crate) async fn commit<DB: Database>(
    outbox: &Outbox,
    pool: &Pool<DB>,
    records: impl IntoIterator<Item = Record> + Send,
) {
    let mut tx = pool.begin().await.unwrap();
    outbox.enqueue_all(&mut tx, records).await.unwrap();
    tx.commit().await.unwrap();
}

/// Records whose key is the first letter of their payload.
pub(crate) fn records(payloads: &str) -> Vec<Record> {
    payloads.split(' ').map(|payload| Record::new(&payload[..1], payload.to_owned())).collect()
}

/// `each` records for each of `keys` keys, interleaved.
pub(crate) fn numbered(keys: u64, each: u64) -> Vec<Record> {
    (0..keys * each).map(|n| Record::new(format!("k{}", n % keys), n.to_string())).collect()
}

pub(crate) async fn read_all(log: &impl Log) -> Vec<Record> {
    let (mut records, max) = (Vec::new(), Budget::new(1 << 20, 1 << 30));
    for (partition, end) in (0..).zip(log.ends(Position::End).await.unwrap()) {
        let mut want = Want { partition: Partition::new(partition), from: Offset::new(0), max };
        while want.from < end {
            let chunk = log.read(&[want], max).await.unwrap().remove(0);
            want.from = chunk.next;
            records.extend(chunk.records.into_iter().map(|stored| stored.record));
        }
    }
    records
}

/// The payloads by key, and within a key in the order of the log.
pub(crate) async fn payloads(log: &impl Log) -> String {
    let mut records = read_all(log).await;
    records.sort_by(|a, b| a.key().cmp(&b.key()));
    records.iter().map(text).collect::<Vec<_>>().join(" ")
}

pub(crate) fn text(record: &Record) -> &str {
    str::from_utf8(record.payload().unwrap()).unwrap()
}

pub(crate) fn sequence(record: &Record) -> u64 {
    str::from_utf8(record.headers().get(OUTBOX_SEQUENCE_HEADER).unwrap()).unwrap().parse().unwrap()
}

/// Checks that each key's records first appear in order and without a gap, and that a repeat equals its original.
/// Returns the numbers of distinct records and of repeats.
pub(crate) async fn check_order(log: &impl Log) -> (usize, usize) {
    let (mut keys, mut repeats) = (BTreeMap::<GroupKey, Vec<Record>>::new(), 0);
    for record in read_all(log).await {
        let seen = keys.entry(record.key().unwrap().clone()).or_default();
        if let Some(original) = seen.get(sequence(&record) as usize - 1) {
            assert_eq!(original, &record);
            repeats += 1;
        } else {
            assert_eq!(sequence(&record), seen.len() as u64 + 1, "{record:?}");
            seen.push(record);
        }
    }
    (keys.values().map(Vec::len).sum(), repeats)
}

/// Collects a relay's warnings.
#[derive(Clone, Default)]
pub(crate) struct Warnings(Arc<Mutex<Vec<Error>>>);

impl Warnings {
    pub(crate) fn hook(&self) -> impl Fn(&Error) + use<> {
        let warnings = self.clone();
        move |error| warnings.0.lock().unwrap().push(error.clone())
    }

    pub(crate) fn contain(&self, text: &str) -> bool {
        self.0.lock().unwrap().iter().any(|warning| format!("{warning:?}").contains(text))
    }
}

/// Polls a condition, and panics after 30 s.
pub(crate) async fn until<F: Future<Output = bool> + Send>(condition: impl Fn() -> F + Send) {
    let wait = async move {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), wait).await.expect("the condition stayed false");
}
