//! Finds the subscriptions that hold back retention, without writing to the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use procession_core::{CleanupPolicy, Error, Log, Offset, OffsetStore, Progress, Timestamp};

use super::file_reader::FileReader;
use crate::retention::policy::{Finished, RetentionRules, SubscriptionProgress, decide};
use crate::retention::report::Pin;
use crate::segment::trims::Trims;

impl FileReader {
    /// The subscriptions that pin segments, and whether the retention limits are known. Without a running writer
    /// or stored limits, every sealed segment counts. For the CLI.
    ///
    /// # Errors
    /// Those of [`store_snapshot`](Self::store_snapshot).
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn pins(&self) -> Result<(Vec<Pin>, bool), Error> {
        let (segments, subscriptions) = (self.stream().segments(), self.progress().await?);
        let now = Timestamp::from(SystemTime::now()).as_millis();
        let pins = |rules| decide(&segments, &rules, &subscriptions, &Trims::default(), now).pins;
        let sealed = pins(RetentionRules { bytes: Some(0), ..RetentionRules::default() });
        if sealed.is_empty() {
            return Ok((sealed, true));
        }
        let stored = Some(self.stored_limits()?)
            .filter(|it| it.retain_for.is_some() || it.retain_bytes.is_some());
        let Some(policy) = self.writer_policy().await.or(stored) else {
            return Ok((sealed, false));
        };
        let (bytes, age) = (policy.retain_bytes, policy.retain_for);
        let unfinished = !policy.keeps_unfinished;
        Ok((pins(RetentionRules { bytes, age, unfinished, expire: None }), true))
    }

    async fn progress(&self) -> Result<Vec<SubscriptionProgress>, Error> {
        let (store, log) = (self.store_snapshot().await?, self.info().uuid);
        let mut all = BTreeMap::<Arc<str>, BTreeMap<u32, Finished>>::new();
        // As in the writer, missing progress in a partition that a resize has added counts as nothing finished.
        let added = self.stream().routes().meta().partitions..self.readable_partitions().get();
        let nothing = Finished::of(&Progress::at(Offset::ZERO));
        let unclaimed: BTreeMap<_, _> = added.map(|it| (it, nothing.clone())).collect();
        for key in store.list().await?.into_iter().filter(|key| key.log == log) {
            let finished = Finished::of(&store.read(&key).await?.unwrap_or_default());
            let partitions = all.entry(key.subscription).or_insert_with(|| unclaimed.clone());
            partitions.insert(key.partition.get(), finished);
        }
        let describe = |(name, partitions): (_, BTreeMap<_, _>)| SubscriptionProgress {
            name,
            moved: 0,
            live: false,
            partitions: partitions.into_iter().collect(),
        };
        Ok(all.into_iter().map(describe).collect())
    }

    /// The limits that the running writer applies, if there is one.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[cfg(unix)]
    pub async fn writer_policy(&self) -> Option<CleanupPolicy> {
        let (folder, timeout) = (self.path().to_owned(), super::members::TIMEOUT);
        let ask = move || crate::socket::client::welcome(&folder, timeout);
        let welcome = procession_core::spawn_blocking("ask for the retention limits", ask).await;
        welcome.ok().map(|it| it.cleanup)
    }

    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[cfg(not(unix))]
    pub fn writer_policy(&self) -> std::future::Ready<Option<CleanupPolicy>> {
        std::future::ready(None)
    }
}
