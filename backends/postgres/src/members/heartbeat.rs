//! Runs the statements of a pool's members in order, on a thread and a connection of their own.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use procession_core::{Error, ErrorKind};
use sqlx::postgres::PgRow;

use crate::db::{Db, Statement, runtime_gone};
use crate::per_pool::PerPool;

/// The limits of the time for one statement, including the time to connect.
const TIMEOUT: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(15)];

static HEARTBEATS: PerPool<Heartbeat> = PerPool::new();

type Request = (String, Statement, Duration, oneshot::Sender<Result<Vec<PgRow>, Error>>);

/// The thread ends when this is dropped and the last statement has run.
pub(super) struct Heartbeat(mpsc::UnboundedSender<Request>);

impl Heartbeat {
    pub(super) fn of(db: &Db) -> std::io::Result<Arc<Self>> {
        HEARTBEATS.get(db, || Self::start(db.clone()))
    }

    fn start(db: Db) -> std::io::Result<Self> {
        let (sender, requests) = mpsc::unbounded();
        let (ready, is_ready) = std::sync::mpsc::channel();
        // The runtime is built on the thread, because dropping one in a task panics.
        thread::Builder::new().name("procession-heartbeat".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    drop(ready);
                    runtime.block_on(serve(&db, requests));
                }
                Err(error) => _ = ready.send(error),
            }
        })?;
        is_ready.recv().map_or(Ok(Self(sender)), Err)
    }

    /// Dropping the future does not cancel the statement.
    pub(super) async fn run(
        &self,
        operation: String,
        statement: Statement,
        lease: Duration,
    ) -> Result<Vec<PgRow>, Error> {
        // There is time for another connection before the member stops its turns.
        let timeout = (lease / 3).clamp(TIMEOUT[0], TIMEOUT[1]);
        let (reply, result) = oneshot::channel();
        _ = self.0.unbounded_send((operation, statement, timeout, reply));
        result.await.unwrap_or_else(|_| Err(runtime_gone()))
    }
}

async fn serve(shared: &Db, mut requests: mpsc::UnboundedReceiver<Request>) {
    let mut db = shared.dedicated();
    while let Some((operation, statement, timeout, reply)) = requests.next().await {
        let result = tokio::time::timeout(timeout, db.attempt(&operation, statement)).await;
        let result = if let Ok(result) = result {
            result.map_err(|failed| failed.error)
        } else {
            // The pool would wait for the same connection again.
            db = shared.dedicated();
            let hint = format!("the database did not answer within {timeout:.1?}");
            Err(Error::new(ErrorKind::Timeout, operation).with_hint(hint))
        };
        _ = reply.send(result);
    }
}
