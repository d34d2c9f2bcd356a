//! Sends records to the target log, which is connected on demand, and classifies its errors.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use futures::future::Shared;
use procession_core::{
    AbsentKey, BoxFuture, Class, Error, ErrorKind, Failure, Log, Producer, Record, Turn,
};

use super::gate::Gate;
use crate::sync::lock;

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
                log.info().router.settle().await?;
                Ok((Producer::builder(Arc::clone(&log)).absent_key(absent_key).build(), log))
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
        // One at a time: if two were in flight, the target could refuse the first and store the second.
        for (done, stored) in (0..).zip(turn.records()) {
            let mut result = self.send(stored.original(), false).await;
            // Kafka refuses a whole batch for one invalid record. Resend each refused one alone, so that
            // the keys of the valid ones are not parked.
            if result.as_ref().is_err_and(|failure| failure.class() == Class::Permanent) {
                result = self.send(stored.original(), true).await;
            }
            result.map_err(|failure| failure.after_first(done))?;
        }
        Ok(())
    }

    async fn send(&self, record: Record, alone: bool) -> Result<(), Failure> {
        let connection =
            lock(&self.connection).get_or_insert_with(|| (self.connect)().shared()).clone();
        let (producer, log) = connection.clone().await.map_err(|error| {
            self.disconnect(&connection);
            Failure::unavailable(error)
        })?;
        let gate = self.gate(&*log, &record);
        let _inside = gate.enter(alone).await;
        let Err(error) = producer.send(record).await else { return Ok(()) };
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
                    self.disconnect(&connection);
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
