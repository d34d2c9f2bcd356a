//! The log behind `Spool::send`: the spool's file log, with the spool's reasons for refusing a record.

use std::error::Error as _;
use std::fmt;
use std::io;
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use async_trait::async_trait;
use procession_core::{
    Appending, Barrier, Batch, Budget, Chunk, Error, ErrorKind, GroupKey, Log, LogInfo, Offset,
    OneOrMany, Outcome, Position, Receipts, Record, Resize, Version, Want,
};
use procession_file::FileLog;

use super::quota::LimitReached;
use crate::sync::lock;

/// The half messages that a new record must not overtake.
pub(crate) trait Holds: fmt::Debug + Send + Sync {
    /// Why a record of this key is refused now, if it is.
    fn reason(&self, spool: &str, key: &GroupKey) -> Option<String>;
}

#[derive(Debug)]
pub(super) struct Intake {
    log: FileLog,
    /// Committed half messages wait for space, and a new record would overtake them.
    reserved: AtomicBool,
    holds: Mutex<Option<Arc<dyn Holds>>>,
}

/// Rewords the outcomes of one append.
struct Reworded {
    appending: Mutex<Appending>,
    /// The records that were left out of it, by their index in the batch, ascending.
    held: Mutex<Vec<(usize, Outcome)>>,
    info: Arc<LogInfo>,
}

impl Intake {
    pub(super) const fn new(log: FileLog) -> Self {
        Self { log, reserved: AtomicBool::new(false), holds: Mutex::new(None) }
    }

    pub(super) fn set_reserved(&self, reserved: bool) {
        self.reserved.store(reserved, Ordering::SeqCst);
    }

    pub(super) fn set_holds(&self, holds: Arc<dyn Holds>) {
        *lock(&self.holds) = Some(holds);
    }

    /// Splits off the records that could overtake a half message.
    fn without_held(&self, batch: Batch, spool: &str) -> (Batch, Vec<(usize, Outcome)>) {
        let (holds, mut held) = (lock(&self.holds).clone(), Vec::new());
        let Some(holds) = holds else { return (batch, held) };
        let admit = |(index, (partition, record)): (_, (_, Record))| {
            let reason =
                record.key().and_then(|key| Some((key.clone(), holds.reason(spool, key)?)));
            let Some((key, reason)) = reason else { return Some((partition, record)) };
            let error = Error::new(ErrorKind::NotYetWritten, format!("send to spool \"{spool}\""));
            held.push((index, Outcome::Refused(record, error.in_group(key).with_hint(reason))));
            None
        };
        let records = batch.records.into_iter().enumerate().filter_map(admit).collect();
        (Batch { records, ..batch }, held)
    }
}

fn full(info: &LogInfo, reason: impl fmt::Display) -> Error {
    Error::new(ErrorKind::Full, format!("send to spool \"{}\"", info.name)).with_hint(format!(
        "{reason}; retry when forwarding has freed space, and check that the forwarder runs and \
         reaches its target"
    ))
}

impl Receipts for Reworded {
    fn poll(&self, _: u32, _: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        let reword = |outcome| match outcome {
            Outcome::Refused(record, error) if error.kind() == ErrorKind::Full => {
                let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
                let reworded =
                    match cause.and_then(|io| io.get_ref()?.downcast_ref::<LimitReached>()) {
                        Some(limit) => full(&self.info, limit),
                        None => full(&self.info, "the disk is full").caused_by(error),
                    };
                Outcome::Refused(record, reworded)
            }
            other => other,
        };
        let outcomes = std::task::ready!(Pin::new(&mut *lock(&self.appending)).poll(cx));
        let mut outcomes: Vec<_> = outcomes.into_iter().map(reword).collect();
        for (index, refusal) in std::mem::take(&mut *lock(&self.held)) {
            outcomes.insert(index, refusal);
        }
        Poll::Ready(outcomes.into_iter().collect())
    }
}

#[async_trait]
impl Log for Intake {
    fn info(&self) -> Arc<LogInfo> {
        self.log.info()
    }

    fn append(&self, batch: Batch) -> Appending {
        let info = self.info();
        if self.reserved.load(Ordering::SeqCst) {
            let error = full(
                &info,
                "committed half messages wait for space, or for `half_messages` to be opened",
            );
            let refuse = |(_, record)| Outcome::Refused(record, error.clone());
            return Appending::ready(
                batch.records.into_iter().map(refuse).collect::<OneOrMany<_>>(),
            );
        }
        let count = batch.records.len() as u32;
        let (batch, held) = self.without_held(batch, &info.name);
        if batch.records.is_empty() {
            return Appending::ready(held.into_iter().map(|(_, it)| it).collect::<OneOrMany<_>>());
        }
        let (appending, held) = (Mutex::new(self.log.append(batch)), Mutex::new(held));
        Appending::waiting(Arc::new(Reworded { appending, held, info }), 0, count)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.log.read(wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.log.ends(at).await
    }

    async fn resize(&self, partitions: u32) -> Result<(), Error> {
        self.log.resize(partitions).await
    }

    fn readable_partitions(&self) -> NonZeroU32 {
        self.log.readable_partitions()
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        self.log.resizes().await
    }

    fn has_barriers(&self, chunk: &Chunk) -> bool {
        self.log.has_barriers(chunk)
    }

    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        self.log.barriers(chunk).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.log.changed(seen).await
    }
}
