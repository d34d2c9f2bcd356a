//! The log behind `Spool::send`: the spool's file log, with the spool's reasons for refusing a record.

use std::error::Error as _;
use std::io;
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use async_trait::async_trait;
use procession_core::{
    Appending, Barrier, Batch, Budget, Chunk, Error, ErrorKind, Log, LogInfo, Offset, OneOrMany,
    Outcome, Position, Receipts, Resize, Version, Want,
};
use procession_file::FileLog;

use super::quota::LimitReached;
use crate::sync::lock;

#[derive(Debug)]
pub(super) struct Intake {
    log: FileLog,
    /// Committed half messages wait for space, and a new record would overtake them.
    reserved: AtomicBool,
}

/// Rewords the outcomes of one append.
struct Reworded {
    appending: Mutex<Appending>,
    info: Arc<LogInfo>,
}

impl Intake {
    pub(super) const fn new(log: FileLog) -> Self {
        Self { log, reserved: AtomicBool::new(false) }
    }

    pub(super) fn set_reserved(&self, reserved: bool) {
        self.reserved.store(reserved, Ordering::SeqCst);
    }
}

fn full(info: &LogInfo, reason: impl std::fmt::Display) -> Error {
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
        let outcomes = Pin::new(&mut *lock(&self.appending)).poll(cx);
        outcomes.map(|outcomes| outcomes.into_iter().map(reword).collect())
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
        let appending = Mutex::new(self.log.append(batch));
        Appending::waiting(Arc::new(Reworded { appending, info }), 0, count)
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
