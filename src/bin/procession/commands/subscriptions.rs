//! Finds the subscriptions of a log and their progress, for the commands that inspect or move them.

use std::collections::BTreeSet;
use std::sync::Arc;

use procession::{Error, Log, OffsetStore, SubscriptionOffsets};

use crate::error::CliError;
use crate::location::{IfMissing, LogArgs, Readable};

/// A log and its own progress store, read without a lock.
pub(super) struct Subscriptions {
    readable: Readable,
    store: Arc<dyn OffsetStore>,
}

impl Subscriptions {
    /// Works beside a running application.
    pub(super) async fn open(log: &LogArgs) -> Result<Self, CliError> {
        let readable = log.read().await?;
        let store: Arc<dyn OffsetStore> = match &readable {
            Readable::File(log) => Arc::new(log.store_snapshot().await?),
            #[cfg(feature = "kafka")]
            Readable::Kafka(log) => Arc::new(log.store()),
        };
        Ok(Self { readable, store })
    }

    pub(super) fn log(&self) -> Arc<dyn Log> {
        self.readable.log()
    }

    /// `only`, or else all subscriptions that have progress in the log, sorted. Fails if `only` has none.
    pub(super) async fn names(&self, only: Option<&str>) -> Result<BTreeSet<Arc<str>>, CliError> {
        let info = self.log().info();
        let keys = match only {
            Some(name) => self.store.list_of(name, &[Arc::clone(&info)]).await?,
            None => self.store.list().await?,
        };
        let keys = keys.into_iter().filter(|key| key.log == info.uuid);
        let names: BTreeSet<_> = keys.map(|key| key.subscription).collect();
        match only {
            Some(name) if names.is_empty() => Err(format!(
                "subscription {name:?} has no committed progress in log {:?}; check the name, or omit \
                 --subscription to see all",
                info.name
            )
            .into()),
            _ => Ok(names),
        }
    }

    pub(super) fn offsets(&self, name: &str) -> SubscriptionOffsets {
        match &self.readable {
            Readable::File(log) => {
                SubscriptionOffsets::new(name, log.clone(), Arc::clone(&self.store))
            }
            #[cfg(feature = "kafka")]
            Readable::Kafka(log) => log.offsets(name),
        }
    }
}

/// Opens the log or connects to its writer, applies `change` to a subscription, and closes the log.
pub(super) async fn change<T>(
    log: &LogArgs,
    name: &str,
    change: impl AsyncFnOnce(SubscriptionOffsets) -> Result<T, Error>,
) -> Result<T, CliError> {
    let if_locked = "If that is a running application, stop it first, or call `FileLog::offsets` inside it. \
                     Without --execute, the command needs no lock.";
    let log = log.share(IfMissing::Fail, if_locked).await?;
    let changed = change(log.offsets(name)).await?;
    log.close().await?;
    Ok(changed)
}
