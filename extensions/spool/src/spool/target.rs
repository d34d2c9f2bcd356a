//! Sends records to the target log, which is connected on demand, and classifies its errors.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::Shared;
use procession_core::{
    AbsentKey, Appended, Blame, BoxFuture, Error, ErrorKind, Failure, Log, Page, Producer, Receipt,
    Record, SendError, Stored, Turn,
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
        let connection =
            lock(&self.connection).get_or_insert_with(|| (self.connect)().shared()).clone();
        let (producer, log) = connection.clone().await.map_err(|error| {
            self.disconnect(&connection);
            Failure::unavailable(error)
        })?;
        let records = Vec::from_iter(turn.records().iter().map(Stored::original));
        let (mut done, started) = (0, Instant::now());
        while let rest @ [first, ..] = &records[done..] {
            let run = &rest[..Page::len_of(rest.iter().take_while(|it| it.key() == first.key()))];
            let is_gapless = producer.sends_without_gaps(first);
            let lane = run.iter().map(|record| ((), record));
            let mut page = Page::new(lane, is_gapless, log.info().record_bytes_max);
            let gate = self.gate(&*log, first);
            // Other turns share the log's batches, so a suspect is alone only behind the gate.
            while let Some((batch, alone)) = (page.next_batch().map(|it| (it, false)))
                .or_else(|| page.next_suspects().map(|it| (it, true)))
            {
                if done > 0 && started.elapsed() >= TURN_TIME {
                    return Err(Failure::partly_done(done as u32));
                }
                let _inside = gate.enter(alone).await;
                let sent = producer.send_undivided(batch.iter().map(|&it| run[it].clone())).await;
                for (_, result) in page.settle(&batch, sent.into_iter().map(|it| blame(it, alone)))
                {
                    result.map_err(|it| self.failure(it, &connection).after_first(done as u32))?;
                    done += 1;
                }
            }
        }
        Ok(())
    }

    fn failure(&self, (blame, error): (Blame, Error), connection: &Shared<Connecting>) -> Failure {
        if blame == Blame::Record {
            return Failure::permanent(error);
        }
        // A closed or poisoned log stays unusable, and a new one may have new credentials.
        if !error.is_retryable() && error.kind() != ErrorKind::Unknown {
            self.disconnect(connection);
        }
        Failure::unavailable(error)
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

fn blame(sent: Result<Receipt, SendError>, was_sent_alone: bool) -> Appended {
    // `Repeated` means stored, at an unknown offset.
    let Some(error) = sent.err().filter(|it| it.kind() != ErrorKind::Repeated) else {
        return Ok(());
    };
    let (refused, error) = error.into_parts();
    Err((refused.map_or(Blame::Other, |_| error.blame(was_sent_alone)), error))
}
