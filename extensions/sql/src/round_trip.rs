//! Remembers how long the server of each pool takes to answer, to tell a slow network from a silent connection.

#![cfg_attr(
    not(feature = "postgres"),
    allow(unreachable_pub, reason = "only `backend` exports this function")
)]

use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use sqlx::{Database, Pool};

/// Shorter round trips count as zero, and are not stored.
const NEGLIGIBLE: Duration = Duration::from_millis(100);

/// Only the clones of a pool share the allocation of its options.
pub(crate) type PoolId = Weak<dyn Any + Send + Sync>;

static SLOW: Mutex<Vec<(PoolId, Duration)>> = Mutex::new(Vec::new());

/// The last one that was noted.
pub(crate) fn of<DB: Database>(pool: &Pool<DB>) -> Duration {
    let id = id_of(pool);
    slow().iter().find(|(other, _)| other.ptr_eq(&id)).map_or(Duration::ZERO, |(_, took)| *took)
}

/// Reports the duration of a ping, or of a statement that does little work, on any connection to the pool's server.
pub fn note<DB: Database>(pool: &Pool<DB>, took: Duration) {
    let id = id_of(pool);
    let mut slow = slow();
    slow.retain(|(other, _)| other.strong_count() > 0 && !other.ptr_eq(&id));
    if took > NEGLIGIBLE {
        slow.push((id, took));
    }
}

pub(crate) fn id_of<DB: Database>(pool: &Pool<DB>) -> PoolId {
    let options: Arc<dyn Any + Send + Sync> = pool.connect_options();
    Arc::downgrade(&options)
}

fn slow() -> MutexGuard<'static, Vec<(PoolId, Duration)>> {
    SLOW.lock().unwrap_or_else(PoisonError::into_inner)
}
