//! Sends records to the target log, which is connected on demand, and classifies its errors.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::Shared;
use procession_core::{
    AbsentKey, Blame, BoxFuture, Error, ErrorKind, Failure, Log, Producer, Record, Stored, Turn,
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
        let (records, started) = (turn.records(), Instant::now());
        let (mut done, mut is_suspect) = (0, false);
        while done < records.len() {
            if done > 0 && started.elapsed() >= TURN_TIME {
                return Err(Failure::partly_done(done as u32));
            }
            let (stored, result) = self.send(&records[done..], is_suspect).await;
            done += stored;
            // A suspect is sent again alone, so that the keys of the valid records of its batch are not parked.
            is_suspect = match result {
                Ok(()) => false,
                Err((Blame::Batch, _)) => true,
                Err((Blame::Record, error)) => {
                    return Err(Failure::permanent(error).after_first(done as u32));
                }
                Err((Blame::Other, error)) => {
                    return Err(Failure::unavailable(error).after_first(done as u32));
                }
            };
        }
        Ok(())
    }

    /// Makes one append of the first of `records`. Returns how many are stored, and the first failure.
    async fn send(&self, records: &[Stored], alone: bool) -> (usize, Result<(), (Blame, Error)>) {
        let connection =
            lock(&self.connection).get_or_insert_with(|| (self.connect)().shared()).clone();
        let (producer, log) = match connection.clone().await {
            Ok(connected) => connected,
            Err(error) => {
                self.disconnect(&connection);
                return (0, Err((Blame::Other, error)));
            }
        };
        let gate = self.gate(&*log, &records[0].original());
        let _inside = gate.enter(alone).await;
        let records = if alone { &records[..1] } else { records };
        let results = producer.send_prefix(records.iter().map(Stored::original)).await;
        let count = results.len();
        // `Repeated` means stored, at an unknown offset.
        let failure = results.into_iter().enumerate().find_map(|(index, result)| {
            Some((index, result.err().filter(|error| error.kind() != ErrorKind::Repeated)?))
        });
        let Some((stored, error)) = failure else { return (count, Ok(())) };
        let (refused, error) = error.into_parts();
        let blame = refused.map_or(Blame::Other, |_| error.blame(alone));
        // A closed or poisoned log stays unusable, and a new one may have new credentials.
        if blame == Blame::Other && !error.is_retryable() && error.kind() != ErrorKind::Unknown {
            self.disconnect(&connection);
        }
        (stored, Err((blame, error)))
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
