//! Grows a topic whose subscriptions have no record left that a moved key could overtake.

use std::collections::BTreeSet;
use std::sync::Arc;

use procession_core::{Error, ErrorKind, Log, Offset, OffsetStore, Position, Progress};

use super::growth;
use super::log::KafkaLog;
use crate::support::spawn_blocking;

impl KafkaLog {
    /// Checks that partitions can be added without reordering keys: these `subscriptions` have finished every
    /// record and have no parked groups, no transaction is open, and nothing is appended during the check.
    ///
    /// Subscriptions of this library keep the order without that. [`resize`](Log::resize) checks the other consumer
    /// groups that it [can list](crate::KafkaStore::lists_all), and warns if ACLs may hide some. To choose them, call
    /// this and then [`add_partitions`](Self::add_partitions). Neither sees idle producers, or progress in another store.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) with all that is left to do, and those of [`lag`](Self::lag).
    pub async fn check_drained(&self, subscriptions: &[&str]) -> Result<(), Error> {
        let (starts, ends) = (self.ends(Position::Earliest).await?, self.high_watermarks().await?);
        let mut reasons = open_transactions(&self.ends(Position::End).await?, &ends);
        for name in subscriptions {
            let left = left_to_do(&self.store().progress(name).await?, &starts, &ends);
            reasons.extend(left.iter().map(|reason| format!("subscription {name:?} {reason}")));
        }
        if self.high_watermarks().await? != ends {
            reasons.push("records were appended during this check".to_owned());
        }
        if reasons.is_empty() {
            return Ok(());
        }
        Err(Error::new(ErrorKind::Config, format!("grow topic {:?}", self.topic())).with_hint(format!(
            "keys would move to other partitions and overtake their unfinished records: {}. Stop the producers \
             first, drain the subscriptions, and try again",
            reasons.join("; ")
        )))
    }

    /// Raises the partition count to `partitions`, without checking the subscriptions as [`resize`](Log::resize) does.
    /// Other clients' consumers can reorder keys that move, unless the topic is [drained](Self::check_drained).
    ///
    /// # Cancel safety
    /// If the future is dropped, the partitions may have been added. The call can be repeated.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) for a count that Kafka does not allow,
    /// [`Denied`](ErrorKind::Denied) without the Alter permission, and a retryable error if the brokers do not respond.
    pub async fn add_partitions(&self, partitions: u32) -> Result<(), Error> {
        let state = Arc::clone(&self.0.state);
        spawn_blocking("resize the topic", move || growth::resize(&state, partitions)).await?;
        // A leader lists a partition before it serves it. It could refuse the first batch, and then store the second.
        drop(self.high_watermarks().await);
        Ok(())
    }

    /// Those of these consumer groups that must be [drained](Self::check_drained) before the topic grows: the groups of
    /// other clients and earlier releases, and subscriptions that are set to ignore the order of keys that move.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// Those of [`lag`](Self::lag).
    pub async fn must_drain<'a>(&self, subscriptions: &[&'a str]) -> Result<Vec<&'a str>, Error> {
        let mut others = Vec::new();
        for name in subscriptions {
            let progress: Vec<_> =
                self.store().progress(name).await?.into_iter().flatten().collect();
            if progress.is_empty() || !progress.iter().all(Progress::follows_growth) {
                others.push(*name);
            }
        }
        Ok(others)
    }

    pub(super) async fn resize_in_order(&self, partitions: u32) -> Result<(), Error> {
        let refresh = self.0.state.refresher();
        let current = spawn_blocking("resize the topic", refresh).await?.partitions.get();
        if partitions > current {
            let (store, keys) = (self.store(), self.store().list().await?);
            if !store.lists_all().await {
                tracing::warn!(
                    target: "procession::kafka",
                    "resizing topic \"{}\": ACLs may hide subscriptions, which are not checked; listing all \
                     requires the Describe permission on the cluster",
                    self.topic()
                );
            }
            let names: BTreeSet<_> = keys.iter().map(|key| &*key.subscription).collect();
            let others = self.must_drain(&Vec::from_iter(names)).await?;
            if !others.is_empty() {
                self.check_drained(&others).await?;
            }
        }
        self.add_partitions(partitions).await
    }
}

/// `appended` was queried before `readable`, so it is higher only where a transaction is open.
fn open_transactions(readable: &[Offset], appended: &[Offset]) -> Vec<String> {
    let open = readable.iter().zip(appended).enumerate().filter(|(_, (start, end))| start < end);
    open.map(|(partition, (start, _))| {
        format!("partition {partition} has an open transaction at offset {start} (its producer must commit or abort it)")
    })
    .collect()
}

/// Why a subscription with this progress in each partition is not drained.
fn left_to_do(progress: &[Option<Progress>], starts: &[Offset], ends: &[Offset]) -> Vec<String> {
    if progress.iter().all(Option::is_none) {
        return vec!["has no committed offsets in this topic (check the name)".to_owned()];
    }
    let (mut lag, mut lagging, mut parked) = (0, Vec::new(), Vec::new());
    for (partition, (earliest, end)) in starts.iter().zip(ends).enumerate() {
        let progress = progress.get(partition).cloned().flatten().unwrap_or_default();
        let unfinished = progress.lag(*earliest, *end);
        lag += unfinished;
        if unfinished > 0 {
            lagging.push(partition);
        }
        if progress.has_parked_groups() {
            parked.push(partition);
        }
    }
    let lagging = listed(&lagging).map(|it| format!("has a lag of {lag} in {it} (let it finish)"));
    let parked = listed(&parked)
        .map(|it| format!("has parked keys in {it} (redrive or discard them, and let it run)"));
    lagging.into_iter().chain(parked).collect()
}

/// `partition 3`, `partitions 0, 2`
fn listed(partitions: &[usize]) -> Option<String> {
    let numbers: Vec<_> = partitions.iter().map(usize::to_string).collect();
    let plural = if numbers.len() == 1 { "" } else { "s" };
    (!numbers.is_empty()).then(|| format!("partition{plural} {}", numbers.join(", ")))
}
