//! Members of one process over one log, and what they did.

use std::time::Duration;

use procession::membership::LocalMembership;
use procession::{Consumer, ConsumerBuilder, Deliveries, Error, Handle, Summary, Turn};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::CountAttempts;

use crate::support::{Ledger, Virtual};

pub(crate) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A log, its progress, and who is a member.
#[derive(Clone)]
pub(crate) struct Site {
    pub world: Virtual,
    pub log: MemoryLog,
    pub store: MemoryStore,
    pub membership: LocalMembership,
    pub ledger: Ledger,
}

impl Site {
    pub(crate) fn new(partitions: u32) -> Self {
        Self {
            world: Virtual::new(),
            log: MemoryLog::new(partitions),
            store: MemoryStore::new(),
            membership: LocalMembership::new(),
            ledger: Ledger::default(),
        }
    }

    pub(crate) fn builder(&self) -> ConsumerBuilder {
        ConsumerBuilder::new("test", self.log.clone(), self.store.clone())
            .count_attempts()
            .membership(self.membership.clone())
            .runtime(self.world.clone())
            .workers(1)
    }

    /// A member whose turns take so long.
    pub(crate) async fn work(&self, consumer: Consumer, turn: Duration) -> Result<Summary, Error> {
        let (world, ledger) = (self.world.clone(), self.ledger.clone());
        consumer
            .run(move |it: Turn| {
                let (world, ledger) = (world.clone(), ledger.clone());
                async move {
                    let running = ledger.begin(&it);
                    world.sleep(turn).await;
                    running.done(&it);
                    Ok::<_, Error>(())
                }
            })
            .await
    }

    /// A member without a runtime of its own: nothing of it moves unless its stream is polled.
    pub(crate) fn unspawned(&self) -> Deliveries {
        ConsumerBuilder::new("test", self.log.clone(), self.store.clone())
            .membership(self.membership.clone())
            .stream()
            .unwrap()
    }

    pub(crate) fn owned(&self, handle: &Handle) -> usize {
        handle.partitions().len()
    }
}
