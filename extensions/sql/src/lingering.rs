//! Keeps a connection for a moment after a statement on a slow network, in case another follows.
//!
//! A pool pings a connection when it takes it back, and by default also when it lends it. Each connection also prepares
//! its statements by itself. So a sequence of statements on one connection needs as little as a quarter of the round
//! trips.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use sqlx::{PgPool, Postgres};

use crate::round_trip::{self, PoolId, id_of};
use crate::runtime::{sleep, spawn};
use crate::session::Session;

/// After this many statements a connection returns to its pool, where others may wait for it.
const STATEMENTS_MAX: u32 = 8;
/// A connection lingers for a round trip divided by this.
const ROUND_TRIP_PARTS: u32 = 20;

type Slot = Mutex<Option<Checkout>>;

/// A task owns each slot, so that the connection ends with its runtime.
static SLOTS: Mutex<Vec<(PoolId, Weak<Slot>)>> = Mutex::new(Vec::new());

/// A connection that is out of its pool.
pub(crate) struct Checkout {
    pub(crate) session: Session<Postgres>,
    statements: u32,
}

impl Checkout {
    /// Prefers a connection that lingers.
    pub(crate) async fn acquire(pool: &PgPool) -> sqlx::Result<Self> {
        match Self::take_lingering(pool) {
            Some(checkout) if !pool.is_closed() => Ok(checkout),
            _ => Ok(Self { session: Session::acquire(pool).await?, statements: 0 }),
        }
    }

    /// Call this after a statement that has succeeded.
    pub(crate) fn linger(mut self, pool: &PgPool) {
        self.statements += 1;
        let wait = round_trip::of(pool) / ROUND_TRIP_PARTS;
        if wait.is_zero() || self.statements == STATEMENTS_MAX {
            return;
        }
        let slot = Arc::new(Mutex::new(Some(self)));
        lock(&SLOTS).push((id_of(pool), Arc::downgrade(&slot)));
        spawn(async move {
            sleep(wait).await;
            drop(slot);
        });
    }

    fn take_lingering(pool: &PgPool) -> Option<Self> {
        let id = id_of(pool);
        let mut slots = lock(&SLOTS);
        slots.retain(|(_, slot)| slot.strong_count() > 0);
        let newest = slots.iter().rposition(|(other, _)| other.ptr_eq(&id))?;
        let slot = slots.remove(newest).1.upgrade()?;
        lock(&slot).take()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
