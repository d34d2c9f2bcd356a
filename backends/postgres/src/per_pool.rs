//! Lets the logs of one pool and schema share a value or a task.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use sqlx::postgres::PgConnectOptions;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::db::{Db, Schema};

/// One value for each pool and schema, for as long as it is used. Each schema numbers its own logs.
pub(crate) struct PerPool<T>(Mutex<Vec<Entry<T>>>);

struct Entry<T> {
    pool: Weak<PgConnectOptions>,
    schema: Schema,
    value: Weak<T>,
}

impl<T> PerPool<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    pub(crate) fn get<E>(
        &self,
        db: &Db,
        create: impl FnOnce() -> Result<T, E>,
    ) -> Result<Arc<T>, E> {
        // Only the clones of a pool share this allocation.
        let pool = Arc::downgrade(&db.connect_options());
        let mut values = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        values.retain(|entry| entry.value.strong_count() > 0);
        let is_own = |entry: &&Entry<T>| entry.pool.ptr_eq(&pool) && entry.schema == *db.schema();
        if let Some(value) = values.iter().filter(is_own).find_map(|entry| entry.value.upgrade()) {
            return Ok(value);
        }
        let value = Arc::new(create()?);
        values.push(Entry { pool, schema: db.schema().clone(), value: Arc::downgrade(&value) });
        Ok(value)
    }
}

impl<M> PerPool<UnboundedSender<M>> {
    /// Sends a message to the pool's task, which is started with `run` if there is none. The task's receiver closes
    /// once the results of all calls are dropped.
    pub(crate) fn send<F: Future<Output = ()> + Send + 'static>(
        &self,
        db: &Db,
        message: M,
        run: impl FnOnce(Db, UnboundedReceiver<M>) -> F,
    ) -> Arc<UnboundedSender<M>> {
        let Ok(task) = self.get(db, || {
            let (sender, receiver) = unbounded_channel();
            db.spawn(run(db.clone(), receiver));
            Ok::<_, Infallible>(sender)
        });
        _ = task.send(message);
        task
    }
}
