//! The coordinator of the library's `LeaseMembership`, on the simulated clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use procession_core::{
    Coordinator, Error, ErrorKind, LeaseMembership, Leaseholder, LogUuid, Partition, Renewal,
};

use crate::bug::Bug;
use crate::cuts::Server;
use crate::scheduler::{Life, SimRuntime};
use crate::world::World;

pub(crate) const LEASE: Duration = Duration::from_secs(1);

/// The leases of one subscription. Clones share them.
#[derive(Clone)]
pub(crate) struct Leases {
    world: Arc<World>,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    /// Each member, and when its lease ends.
    members: BTreeMap<Life, (Leaseholder, Duration)>,
    /// The members whose requests fail.
    muted: BTreeSet<Life>,
    /// The first member is listed as leaving, so it hands its partitions to the others.
    is_shuffled: bool,
}

impl Leases {
    pub(crate) fn new(world: Arc<World>) -> Self {
        Self { world, table: Arc::default() }
    }

    pub(crate) fn membership(&self, runtime: SimRuntime) -> LeaseMembership {
        let connection =
            Connection { leases: self.clone(), life: runtime.life, memory: Mutex::default() };
        LeaseMembership::new(connection).lease(LEASE).runtime(runtime)
    }

    /// Makes a member hand its partitions over. The next call lets it take its share back.
    pub(crate) fn shuffle(&self) {
        self.table().is_shuffled ^= true;
    }

    pub(crate) fn mute(&self, life: Life, is_muted: bool) {
        let muted = &mut self.table().muted;
        if is_muted {
            muted.insert(life);
        } else {
            muted.remove(&life);
        }
    }

    /// Whether every partition has a holder whose lease has not ended.
    pub(crate) fn is_settled(&self) -> bool {
        let members = self.table().list(self.world.clock.elapsed());
        let held: usize = members.iter().map(|member| member.partitions.len()).sum();
        held == self.world.plan.partitions as usize
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    /// The members whose leases have not ended, with their lives as ids.
    fn list(&self, now: Duration) -> Vec<Leaseholder> {
        let mut members = Vec::new();
        for (life, (member, ends_at)) in self.members.iter().filter(|(_, it)| now < it.1) {
            let mut member = member.clone();
            (member.id, member.lease) = (life.0.into(), *ends_at - now);
            member.is_leaving |= self.is_shuffled && members.is_empty();
            members.push(member);
        }
        members
    }
}

/// The coordinator, as one member reaches it.
struct Connection {
    leases: Leases,
    life: Life,
    /// The last answer, from which a coordinator that cannot write still answers.
    memory: Mutex<Vec<Leaseholder>>,
}

impl Connection {
    fn memory(&self) -> MutexGuard<'_, Vec<Leaseholder>> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn table(&self) -> Result<MutexGuard<'_, Table>, Error> {
        self.leases.world.cuts.reach(self.life, Server::Coordinator).await?;
        let table = self.leases.table();
        if table.muted.contains(&self.life) {
            let error = Error::new(ErrorKind::Unavailable, "reach the coordinator");
            return Err(error.with_hint("simulated: the request was lost"));
        }
        Ok(table)
    }
}

#[async_trait]
impl Coordinator for Connection {
    async fn renew(
        &self,
        _subscription: &str,
        member: &Leaseholder,
        wanted: &[(LogUuid, Partition)],
    ) -> Result<Renewal, Error> {
        let world = &self.leases.world;
        if world.plan.planted == Some(Bug::RenewsWithoutWrite) && world.cuts.is_unwritten(self.life)
        {
            return Ok(Renewal::Members(self.memory().clone()));
        }
        let mut table = self.table().await?;
        let (now, mut renewed) = (world.clock.elapsed(), member.clone());
        let held = table.members.remove(&self.life).map(|it| it.0.partitions).unwrap_or_default();
        for (expired, _) in table.members.values().filter(|(_, ends_at)| *ends_at <= now) {
            world.counters.count(|c| {
                c.expiries += 1;
                c.forced += expired.partitions.len() as u64;
            });
        }
        table.members.retain(|_, (_, ends_at)| now < *ends_at);
        let is_free = |it: &&_| table.members.values().all(|(m, _)| !m.partitions.contains(it));
        renewed.partitions.retain(|it| held.contains(it));
        renewed.partitions.extend(wanted.iter().filter(is_free));
        table.members.insert(self.life, (renewed, now + member.lease));
        world.cuts.note_renewal(self.life, now + member.lease);

        // The assignment depends on the order of the ids, which members draw at random. To keep runs repeatable, each
        // sees ids in the order of the lives, shifted so that it finds its own.
        let shift = member.id.wrapping_sub(self.life.0.into());
        let mut members = table.list(now);
        for listed in &mut members {
            listed.id = listed.id.wrapping_add(shift);
        }
        self.memory().clone_from(&members);
        Ok(Renewal::Members(members))
    }

    async fn leave(&self, _subscription: &str, _member: u64) -> Result<(), Error> {
        self.table().await?.members.remove(&self.life);
        Ok(())
    }

    async fn members(&self, _subscription: &str) -> Result<Vec<Leaseholder>, Error> {
        if self.leases.world.cuts.is_unwritten(self.life) {
            return Ok(self.memory().clone());
        }
        Ok(self.table().await?.list(self.leases.world.clock.elapsed()))
    }
}
