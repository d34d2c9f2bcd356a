//! Logs that are full, unresponsive or slow, or whose appends have an unknown outcome.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use async_trait::async_trait;
use futures::FutureExt;
use procession::producer::Receipts;
use procession::{
    Appending, Batch, Budget, Chunk, Error, ErrorKind, Log, LogInfo, Offset, OneOrMany, Outcome,
    Partition, Position, Record, Version, Want,
};
use procession_memory::MemoryLog;

use crate::shop::ms;
use crate::support::Virtual;
use crate::support::hooked::{Call, Hooked, Unanswered};

/// A log that takes its time to say where it ends, and to be read.
pub(crate) fn slow_log(world: &Virtual, log: MemoryLog) -> Hooked<MemoryLog> {
    Hooked::new(log).delay(Call::Read, world, ms(100)).delay(Call::Ends, world, ms(100))
}

/// A log whose first partition takes nothing any more, and does not say so, once it is told to be silent.
pub(crate) fn silent_log(log: MemoryLog, is_silent: Arc<AtomicBool>) -> Hooked<MemoryLog> {
    Hooked::new(log).on_append(move |log, batch| {
        let to_first = batch.records.as_slice().iter().any(|(partition, _)| partition.get() == 0);
        match to_first && is_silent.load(Ordering::SeqCst) {
            true => Appending::waiting(Arc::new(Unanswered), 0, 1),
            false => log.append(batch),
        }
    })
}

/// Fails with the kind that is set. With `Unknown` and `Repeated`, an append is stored all the same.
#[derive(Clone)]
pub(crate) struct FaultyLog {
    pub log: MemoryLog,
    pub fault: Arc<Mutex<Option<ErrorKind>>>,
    /// It takes 100 ms to find out that it does not know.
    pub slow: Option<Virtual>,
}

impl FaultyLog {
    pub(crate) fn new() -> Self {
        Self { log: MemoryLog::new(1), fault: Arc::default(), slow: None }
    }

    pub(crate) fn set(&self, fault: Option<ErrorKind>) {
        *self.fault.lock().unwrap() = fault;
    }

    pub(crate) fn fault(&self) -> Option<Error> {
        self.fault.lock().unwrap().map(|kind| Error::new(kind, "ask the log"))
    }

    pub(crate) fn answers(&self) -> Result<(), Error> {
        let can_be_read = [ErrorKind::Full, ErrorKind::Unknown, ErrorKind::Repeated];
        self.fault().filter(|error| !can_be_read.contains(&error.kind())).map_or(Ok(()), Err)
    }
}

#[async_trait]
impl Log for FaultyLog {
    fn info(&self) -> Arc<LogInfo> {
        self.log.info()
    }
    fn append(&self, batch: Batch) -> Appending {
        let Some(error) = self.fault() else { return self.log.append(batch) };
        let takes = [ErrorKind::Unknown, ErrorKind::Repeated].contains(&error.kind());
        let records: Vec<_> = batch.records.into_iter().collect();
        if takes {
            drop(self.log.append(Batch::many(records.clone())));
        }
        let outcome = |(_, record)| match takes {
            true => Outcome::Unknown(error.clone()),
            false => Outcome::Refused(record, error.clone()),
        };
        let outcomes = records.into_iter().map(outcome).collect::<OneOrMany<_>>();
        match &self.slow {
            Some(world) if takes => {
                let count = outcomes.as_slice().len() as u32;
                let world = world.clone();
                let sleep: Sleep = Box::pin(async move { world.sleep(ms(100)).await });
                let late = Late(Mutex::new((sleep, Some(outcomes))));
                Appending::waiting(Arc::new(late), 0, count)
            }
            _ => Appending::ready(outcomes),
        }
    }
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.answers()?;
        self.log.read(wants, max).await
    }
    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.answers()?;
        self.log.ends(at).await
    }
    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.answers()?;
        self.log.changed(seen).await
    }
}

pub(crate) type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Outcomes that are known after a while.
pub(crate) struct Late(pub Mutex<(Sleep, Option<OneOrMany<Outcome>>)>);

impl Receipts for Late {
    fn poll(&self, _: u32, _: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        let (sleep, outcomes) = &mut *self.0.lock().unwrap();
        sleep.as_mut().poll(cx).map(|()| outcomes.take().unwrap())
    }
}

/// A log that takes no record of more bytes, and those behind it all the same.
pub(crate) fn size_limited_log(bytes_max: Arc<AtomicUsize>) -> Hooked<MemoryLog> {
    let limit = move || bytes_max.load(Ordering::SeqCst);
    let shown = limit.clone();
    Hooked::new(MemoryLog::new(1))
        .on_info(move |log| {
            Arc::new(LogInfo { record_bytes_max: shown(), ..(*log.info()).clone() })
        })
        .on_append(move |log, batch| {
            let outcome = |(partition, record): (Partition, Record)| {
                if record.size_bytes() > limit() {
                    return Outcome::Refused(record, Error::new(ErrorKind::TooLarge, "append"));
                }
                let stored = log.append(Batch::one(partition, record)).now_or_never();
                stored.unwrap().into_iter().next().unwrap()
            };
            Appending::ready(batch.records.into_iter().map(outcome).collect::<OneOrMany<_>>())
        })
}

/// A log that once takes what is behind a record, and not that one.
pub(crate) fn log_that_refuses_once(has_refused: Arc<AtomicBool>) -> Hooked<MemoryLog> {
    Hooked::new(MemoryLog::new(1)).on_append(move |log, batch| {
        let mut records: Vec<_> = batch.records.into_iter().collect();
        if records.len() < 2 || has_refused.swap(true, Ordering::SeqCst) {
            return log.append(Batch::many(records));
        }
        let (_, first) = records.remove(0);
        let refused = Outcome::Refused(first, Error::new(ErrorKind::Full, "append"));
        let stored = log.append(Batch::many(records)).now_or_never().unwrap();
        Appending::ready(std::iter::once(refused).chain(stored).collect::<OneOrMany<_>>())
    })
}
