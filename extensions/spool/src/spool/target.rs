//! Sends records to the target log, which is connected on demand, and classifies its errors.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::Shared;
use procession_core::{
    AbsentKey, BoxFuture, Class, Error, ErrorKind, Failure, Log, Producer, Record, SendError,
    Stored, Turn,
};

use super::gate::Gate;
use crate::sync::lock;

/// A turn starts no append after this time, so that it stays short with a target that takes single records.
const TURN_TIME: Duration = Duration::from_secs(1);

type Connecting = BoxFuture<'static, Result<(Producer, Arc<dyn Log>), Error>>;

pub(super) struct Target {
    connect: Box<dyn Fn() -> Connecting + Send + Sync>,
    /// Concurrent turns share one attempt to connect.
    connection: Mutex<Option<Shared<Connecting>>>,
    absent_key: AbsentKey,
    /// By partition of the target, because only records of one partition share a batch.
    gates: Mutex<HashMap<u32, Arc<Gate>>>,
}

impl Target {
    pub(super) fn new<C, F, L>(connect: C, absent_key: AbsentKey) -> Self
    where
        C: Fn() -> F + Send + Sync + 'static,
        F: IntoFuture<Output = Result<L, Error>, IntoFuture: Send>,
        L: Log + 'static,
    {
        let connect = Arc::new(connect);
        let connect = move || {
            let connect = Arc::clone(&connect);
            let attempt = async move {
                let connecting = connect().into_future();
                let log: Arc<dyn Log> = Arc::new(connecting.await?);
                let info = log.info();
                info.router.settle().await?;
                // The log's default for receipts may be lower, and the spool deletes its copy on these receipts.
                let producer = Producer::builder(Arc::clone(&log)).durability(info.delivers);
                Ok((producer.absent_key(absent_key).build(), log))
            };
            // A panic would poison the shared future, and no later turn could connect.
            let panicked = |_| {
                Err(Error::new(ErrorKind::Unavailable, "connect to the spool's target").with_hint(
                    "the `connect` function panicked; see its message on standard error",
                ))
            };
            AssertUnwindSafe(attempt)
                .catch_unwind()
                .map(move |r| r.unwrap_or_else(panicked))
                .boxed()
        };
        Self {
            connect: Box::new(connect),
            connection: Mutex::new(None),
            absent_key,
            gates: Mutex::default(),
        }
    }

    pub(super) async fn forward(&self, turn: &Turn) -> Result<(), Failure> {
        let (records, started, mut done) = (turn.records(), Instant::now(), 0);
        while done < records.len() {
            if done > 0 && started.elapsed() >= TURN_TIME {
                return Err(Failure::partly_done(done as u32));
            }
            let mut result = self.send(&records[done..], false, &mut done).await;
            // A log may refuse a whole batch for one invalid record. Resend each refused one alone, so that
            // the keys of the valid ones are not parked.
            if result.as_ref().is_err_and(|failure| failure.class() == Class::Permanent) {
                result = self.send(&records[done..=done], true, &mut done).await;
            }
            result.map_err(|failure| failure.after_first(done as u32))?;
        }
        Ok(())
    }

    /// Appends the first of `records`, and adds to `done` how many are stored before any failure.
    async fn send(&self, records: &[Stored], alone: bool, done: &mut usize) -> Result<(), Failure> {
        let connection =
            lock(&self.connection).get_or_insert_with(|| (self.connect)().shared()).clone();
        let (producer, log) = connection.clone().await.map_err(|error| {
            self.disconnect(&connection);
            Failure::unavailable(error)
        })?;
        let gate = self.gate(&*log, &records[0].original());
        let _inside = gate.enter(alone).await;
        for result in producer.send_prefix(records.iter().map(Stored::original)).await {
            result.map(drop).or_else(|error| self.classify(error, &connection))?;
            *done += 1;
        }
        Ok(())
    }

    fn classify(&self, error: SendError, connection: &Shared<Connecting>) -> Result<(), Failure> {
        let (refused, error) = error.into_parts();
        match error.kind() {
            // Stored, at an unknown offset.
            ErrorKind::Repeated => Ok(()),
            // A log refuses with these only for a fault of the record, or of another in its batch.
            ErrorKind::TooLarge
            | ErrorKind::Unsupported
            | ErrorKind::Corrupt
            | ErrorKind::Config
                if refused.is_some() =>
            {
                Err(Failure::permanent(error))
            }
            kind => {
                // A closed or poisoned log stays unusable, and a new one may have new credentials.
                if !error.is_retryable() && kind != ErrorKind::Unknown {
                    self.disconnect(connection);
                }
                Err(Failure::unavailable(error))
            }
        }
    }

    fn gate(&self, log: &dyn Log, record: &Record) -> Arc<Gate> {
        let (info, key) = (log.info(), record.key().map_or(&[][..], AsRef::as_ref));
        let partition = match self.absent_key {
            // A record without a key may go to any partition.
            AbsentKey::Spread => 0,
            _ => info.router.route(key, info.partitions),
        };
        Arc::clone(lock(&self.gates).entry(partition).or_default())
    }

    /// Forgets `failed`, unless another turn has already replaced it.
    fn disconnect(&self, failed: &Shared<Connecting>) {
        lock(&self.connection).take_if(|current| current.ptr_eq(failed));
    }
}
