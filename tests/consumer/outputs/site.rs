//! A source log, an output log with faults, and a membership that shows the consumer's inlet.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use procession::membership::Inlet;
use procession::producer::EVENT_ID_HEADER;
use procession::{
    Appending, Batch, Budget, ConsumerBuilder, Error, ErrorKind, Failure, Key, Log, LogId, Offset,
    OffsetStore, OneOrMany, Outcome, Output, Partition, PartitionId, Progress, Record, Stored,
    Summary, Turn, Want, Warning,
};
use procession_memory::MemoryLog;
use procession_testkit::CountAttempts;
use procession_testkit::InletSpy;

use crate::support::hooked::{Hooked, Unanswered};
use crate::support::{Virtual, fill};

pub(super) const PARTITION: PartitionId = PartitionId::new(LogId::new(0), Partition::new(0));

/// What the output log does with an append.
#[derive(Clone, Copy, Default)]
pub(super) enum Fault {
    #[default]
    None,
    /// Stores nothing, and never answers.
    Hangs,
    Down(ErrorKind),
    /// Refuses the records with this payload, and stores the others.
    Refuses(&'static str, ErrorKind),
    /// Refuses every batch that has a record with this payload.
    RefusesBatch(&'static str),
    /// Refuses the records of this key, and gives the rest of their batch a transient error, as Kafka does.
    RefusesKey(&'static str),
}

pub(super) struct Site {
    pub(super) world: Virtual,
    pub(super) source: MemoryLog,
    pub(super) target: MemoryLog,
    pub(super) parked: MemoryLog,
    pub(super) output: Output,
    fault: Arc<Mutex<Fault>>,
    warnings: Arc<Mutex<Vec<Warning>>>,
    membership: InletSpy,
}

impl Site {
    /// Every log has one partition.
    pub(super) fn new(records: impl IntoIterator<Item = (String, String)>) -> Self {
        let (world, fault) = (Virtual::new(), Arc::<Mutex<Fault>>::default());
        let [source, target, parked] = ["source", "target", "parked"].map(|name| {
            MemoryLog::builder().name(name).partitions(1).record_bytes_max(1000).build().unwrap()
        });
        world.block_on(fill(source.clone(), records));
        let current = Arc::clone(&fault);
        let faulty = move |log: &MemoryLog, batch| append(log, batch, *current.lock().unwrap());
        let output = Output::new(Hooked::new(target.clone()).on_append(faulty));
        let membership = InletSpy::new(source.membership());
        Self { world, source, target, parked, output, fault, warnings: Arc::default(), membership }
    }

    pub(super) fn builder(&self) -> ConsumerBuilder {
        self.without_outputs().output(&self.output)
    }

    pub(super) fn without_outputs(&self) -> ConsumerBuilder {
        let warnings = Arc::clone(&self.warnings);
        let builder =
            self.source.subscribe("test").count_attempts().membership(self.membership.clone());
        let builder = builder.runtime(self.world.clone()).workers(1);
        builder.on_warning(move |warning| warnings.lock().unwrap().push(warning.clone()))
    }

    pub(super) fn set_fault(&self, fault: Fault) {
        *self.fault.lock().unwrap() = fault;
    }

    /// Emits `KEY:PAYLOAD` for each record.
    pub(super) fn copy(&self, turn: &Turn) -> Result<(), Failure> {
        turn.records().iter().try_for_each(|it| turn.emit_for(it, &self.output, copy_of(it)))
    }

    pub(super) fn finish<F: Future<Output = Result<(), Failure>>>(
        &self,
        builder: ConsumerBuilder,
        handler: impl Fn(Turn) -> F,
    ) -> Result<Summary, Error> {
        self.world.block_on(builder.until_end().run_local(handler))
    }

    /// Runs a consumer for this long, and then drops it.
    pub(super) fn crash_after<F: Future<Output = Result<(), Failure>>>(
        &self,
        time: Duration,
        builder: ConsumerBuilder,
        handler: impl Fn(Turn) -> F,
    ) {
        let (run, sleep) = (Box::pin(builder.run_local(handler)), Box::pin(self.world.sleep(time)));
        let first = self.world.block_on(futures::future::select(run, sleep));
        assert!(matches!(first, futures::future::Either::Right(_)), "the consumer has stopped");
    }

    /// The payloads in the output log.
    pub(super) fn sent(&self) -> Vec<String> {
        read(&self.target).iter().map(|it| text(it.payload())).collect()
    }

    pub(super) fn event_ids(&self) -> Vec<String> {
        let id = |it: &Stored| text(it.headers().get(EVENT_ID_HEADER).unwrap());
        read(&self.target).iter().map(id).collect()
    }

    /// Asserts that the output log has a [`copy`](Self::copy) of each record, once and in order per key.
    pub(super) fn assert_copied(&self) {
        let by_key = |mut texts: Vec<String>| {
            texts.sort_by_key(|it| it.split(':').next().unwrap().to_owned());
            texts
        };
        let copies = read(&self.source).into_iter().map(|it| text(copy_of(&it).payload().unwrap()));
        assert_eq!(by_key(self.sent()), by_key(copies.collect()));
    }

    pub(super) fn key(&self) -> Key {
        Key {
            subscription: "test".into(),
            log: self.source.info().uuid,
            partition: Partition::new(0),
        }
    }

    pub(super) fn progress(&self) -> Progress {
        self.source.store().read(&self.key()).now_or_never().unwrap().unwrap().unwrap()
    }

    pub(super) fn warned(&self, which: fn(&Warning) -> bool) -> usize {
        self.warnings.lock().unwrap().iter().filter(|it| which(it)).count()
    }

    /// That of the consumer that joined last.
    pub(super) fn inlet(&self) -> Arc<dyn Inlet> {
        self.membership.inlet()
    }
}

pub(super) fn copy_of(stored: &Stored) -> Record {
    let key = stored.key().unwrap();
    Record::new(key.clone(), format!("{key}:{}", text(stored.payload())))
}

pub(super) fn read(log: &MemoryLog) -> Vec<Stored> {
    let want = [Want { partition: Partition::new(0), from: Offset::ZERO, max: Budget::MAX }];
    let chunks = log.read(&want, Budget::MAX).now_or_never().unwrap().unwrap();
    chunks.into_iter().flat_map(|chunk| chunk.records).collect()
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The kind of the error in a failure of `emit`.
pub(super) fn kind_of(failure: Failure) -> ErrorKind {
    assert_eq!(failure.class(), procession::Class::Permanent);
    failure.into_inner().downcast_ref::<Error>().unwrap().kind()
}

fn append(log: &MemoryLog, batch: Batch, fault: Fault) -> Appending {
    let has = |record: &Record, payload: &str| record.payload().is_some_and(|it| it == payload);
    let (only, kind) = match fault {
        Fault::Hangs => return Appending::waiting(Arc::new(Unanswered), 0, 0),
        Fault::Down(kind) => (None, kind),
        Fault::Refuses(payload, kind) => (Some(payload), kind),
        Fault::RefusesBatch(payload) if batch.records.iter().any(|it| has(&it.1, payload)) => {
            (None, ErrorKind::Corrupt)
        }
        Fault::RefusesKey(key) if batch.records.iter().any(|it| *it.1.key().unwrap() == key) => {
            let refuse = |(_, record): (_, Record)| {
                let is_invalid = *record.key().unwrap() == key;
                let kind = if is_invalid { ErrorKind::Config } else { ErrorKind::Unavailable };
                Outcome::Refused(record, Error::new(kind, "append"))
            };
            return Appending::ready(
                batch.records.into_iter().map(refuse).collect::<OneOrMany<_>>(),
            );
        }
        Fault::None | Fault::RefusesBatch(_) | Fault::RefusesKey(_) => return log.append(batch),
    };
    let outcome = |(partition, record)| {
        if only.is_none_or(|payload| has(&record, payload)) {
            return Outcome::Refused(record, Error::new(kind, "append"));
        }
        let outcomes = log.append(Batch::one(partition, record)).now_or_never().unwrap();
        outcomes.into_iter().next().unwrap()
    };
    Appending::ready(batch.records.into_iter().map(outcome).collect::<OneOrMany<_>>())
}
