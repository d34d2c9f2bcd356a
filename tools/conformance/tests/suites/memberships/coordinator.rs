//! A complete `Coordinator` in memory. Its clones stand for the connections of different processes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use async_trait::async_trait;
use procession_core::{Coordinator, Error, Leaseholder, LogUuid, Partition, Renewal};

/// Each member, and when its lease ends.
type Members = BTreeMap<u64, (Leaseholder, Instant)>;

#[derive(Clone, Default)]
pub(crate) struct MemoryCoordinator(Arc<Mutex<BTreeMap<String, Members>>>);

impl MemoryCoordinator {
    fn with<T>(&self, subscription: &str, change: impl FnOnce(&mut Members) -> T) -> T {
        change(self.0.lock().unwrap().entry(subscription.to_owned()).or_default())
    }
}

#[async_trait]
impl Coordinator for MemoryCoordinator {
    async fn renew(
        &self,
        subscription: &str,
        member: &Leaseholder,
        wanted: &[(LogUuid, Partition)],
    ) -> Result<Renewal, Error> {
        self.with(subscription, |members| {
            let (now, mut member) = (Instant::now(), member.clone());
            let before = members.remove(&member.id).map(|it| it.0.partitions).unwrap_or_default();
            members.retain(|_, (_, ends_at)| now < *ends_at);
            let is_free = |it: &&_| members.values().all(|(m, _)| !m.partitions.contains(it));
            member.partitions.retain(|it| before.contains(it));
            member.partitions.extend(wanted.iter().filter(is_free));
            let ends_at = now + member.lease;
            members.insert(member.id, (member, ends_at));
            Ok(Renewal::Members(living(members, now)))
        })
    }

    async fn leave(&self, subscription: &str, member: u64) -> Result<(), Error> {
        self.with(subscription, |members| members.remove(&member));
        Ok(())
    }

    async fn members(&self, subscription: &str) -> Result<Vec<Leaseholder>, Error> {
        Ok(self.with(subscription, |members| living(members, Instant::now())))
    }
}

fn living(members: &Members, now: Instant) -> Vec<Leaseholder> {
    let with_rest = |(member, ends_at): &(Leaseholder, Instant)| {
        let mut member = member.clone();
        member.lease = ends_at.checked_duration_since(now)?;
        Some(member)
    };
    members.values().filter_map(with_rest).collect()
}
