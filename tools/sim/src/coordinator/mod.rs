//! A membership with sessions: who is not heard of for too long loses what it has, by force.
//!
//! ```text
//!  table.rs  who should own what, who was heard of, what each is yet to be told: a state machine
//!  seat.rs   one member: heartbeats, its mail, its reads
//! ```

mod seat;
mod table;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use procession_core::{Error, Inlet, Membership, Seat, Subscription};

use self::seat::SimSeat;
use self::table::Table;
use crate::world::World;

/// How long a member may be silent before it counts as dead.
pub(crate) const SESSION: Duration = Duration::from_millis(1000);

/// The coordinator of one subscription. Clones are the same.
#[derive(Clone)]
pub(crate) struct Coordinator(Arc<Shared>);

pub(crate) struct Shared {
    world: Arc<World>,
    table: Mutex<Table>,
}

impl Coordinator {
    pub(crate) fn new(world: Arc<World>) -> Self {
        let table = Mutex::new(Table::new(world.plan.partitions));
        Self(Arc::new(Shared { world, table }))
    }

    /// Watches the sessions, and shares the partitions out. Never ends.
    pub(crate) async fn run(self) {
        loop {
            self.0.look();
            self.0.world.clock.sleep(SESSION / 8).await;
        }
    }

    /// Moves everything about.
    pub(crate) fn shuffle(&self) {
        self.0.table().rotate();
        self.0.look();
    }

    /// Whether nothing is on its way from one member to another.
    pub(crate) fn is_settled(&self) -> bool {
        self.0.table().is_settled()
    }

    /// Nobody hears of this member, or it of anybody, until told otherwise.
    pub(crate) fn mute(&self, name: &str, mute: bool) {
        self.0.table().mute(name, mute);
    }
}

impl Shared {
    fn look(&self) {
        let now = self.world.clock.elapsed();
        let told = {
            let mut table = self.table();
            let (expired, forced) = table.expire(now, SESSION);
            self.world.counters.count(|c| {
                c.expiries += expired;
                c.forced += forced;
            });
            table.share_out();
            table.whom_to_wake()
        };
        told.into_iter().for_each(std::task::Waker::wake);
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The coordinator, as the member of this name reaches it.
pub(crate) struct Joining {
    pub(crate) coordinator: Coordinator,
    pub(crate) name: Arc<str>,
}

#[async_trait]
impl Membership for Joining {
    async fn join(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error> {
        let shared = Arc::clone(&self.coordinator.0);
        let id = shared.table().join(Arc::clone(&self.name), shared.world.clock.elapsed());
        shared.look();
        let log = Arc::clone(&subscription.logs[0]);
        Ok(Box::new(SimSeat::new(shared, id, log, inlet)))
    }
}
