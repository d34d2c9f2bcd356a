//! Finds the subscriptions of a log and their progress, for the commands that inspect or move them.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use procession::offsets::SubscriptionOffsets;
use procession::{Error, Log, OffsetStore};
use serde::Serialize;

use super::holds::Holds;
use crate::error::CliError;
use crate::location::{IfMissing, LogArgs, Readable};
use crate::output::note;

/// A running consumer. It has no `process` on Kafka, and a lease only on a shared handle.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Member {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    process: Option<u32>,
    partitions: Vec<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_left_ms: Option<u64>,
}

impl Member {
    pub(super) fn owner(members: &[Self], partition: u32) -> Option<Self> {
        members.iter().find(|member| member.partitions.contains(&partition)).cloned()
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers: Vec<_> = self.partitions.iter().map(u32::to_string).collect();
        let partitions = match &numbers[..] {
            [] => "no partition".to_owned(),
            [one] => format!("partition {one}"),
            many => format!("partitions {}", many.join(", ")),
        };
        match self.process.map(|id| format!("process {id}")) {
            Some(process) if process != self.name => write!(f, "{} in {process}", self.name)?,
            _ => f.write_str(&self.name)?,
        }
        write!(f, " has {partitions}")?;
        let Some(lease) = self.lease_left_ms.zip(self.lease_ms) else { return Ok(()) };
        let [left, length] = [lease.0, lease.1].map(|ms| ms as f64 / 1e3);
        write!(f, "; {left:.1} s of its {length} s lease are left")
    }
}

/// A log and its own progress store, read without a lock.
pub(super) struct Subscriptions {
    readable: Readable,
    store: Arc<dyn OffsetStore>,
    opened_at: Instant,
}

impl Subscriptions {
    /// Works beside a running application.
    pub(super) async fn open(log: &LogArgs) -> Result<Self, CliError> {
        let readable = log.read().await?;
        let store: Arc<dyn OffsetStore> = match &readable {
            Readable::File(log) => Arc::new(log.store_snapshot().await?),
            #[cfg(feature = "kafka")]
            Readable::Kafka(log) => Arc::new(log.store()),
            #[cfg(feature = "postgres")]
            Readable::Postgres(log) => Arc::new(log.store()),
        };
        Ok(Self { readable, store, opened_at: Instant::now() })
    }

    /// The store of a file log is a snapshot. This takes a new one.
    pub(super) async fn refresh(&mut self) -> Result<(), Error> {
        #[allow(irrefutable_let_patterns, reason = "without other backends")]
        if let Readable::File(log) = &self.readable {
            self.store = Arc::new(log.store_snapshot().await?);
            self.opened_at = Instant::now();
        }
        Ok(())
    }

    /// When the progress was read, if the store is a snapshot.
    pub(super) fn snapshot_time(&self) -> Option<Instant> {
        matches!(self.readable, Readable::File(_)).then_some(self.opened_at)
    }

    pub(super) const fn readable(&self) -> &Readable {
        &self.readable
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

    /// The members of a subscription. If the primary or the coordinator cannot be asked, that is noted and there are
    /// none.
    #[allow(unused_variables, reason = "without Unix and without the feature `kafka`")]
    pub(super) async fn members(&self, name: &str) -> Vec<Member> {
        let members: Result<Vec<Member>, Error> = match &self.readable {
            #[cfg(unix)]
            Readable::File(log) => {
                let describe = |it: procession::file::Member| {
                    let millis = |time: std::time::Duration| {
                        (!it.lease.is_zero()).then_some(time.as_millis() as u64)
                    };
                    Member {
                        process: Some(it.process),
                        partitions: it.partitions.iter().map(|partition| partition.get()).collect(),
                        lease_ms: millis(it.lease),
                        lease_left_ms: millis(it.lease_left),
                        name: it.name,
                    }
                };
                log.all_members(name).await.map(|all| all.into_iter().map(describe).collect())
            }
            #[cfg(not(unix))]
            Readable::File(_) => Ok(Vec::new()),
            #[cfg(feature = "kafka")]
            Readable::Kafka(log) => {
                let describe = |it: procession::status::MemberStatus| Member {
                    name: it.name,
                    process: None,
                    partitions: it.owned.iter().map(|(_, partition)| partition.get()).collect(),
                    lease_ms: None,
                    lease_left_ms: None,
                };
                log.members(name).await.map(|all| all.into_iter().map(describe).collect())
            }
            #[cfg(feature = "postgres")]
            Readable::Postgres(log) => {
                let describe = |it: procession::status::MemberStatus| Member {
                    name: it.name,
                    process: Some(it.process),
                    partitions: it.owned.iter().map(|(_, partition)| partition.get()).collect(),
                    lease_ms: None,
                    lease_left_ms: None,
                };
                log.members(name).await.map(|all| all.into_iter().map(describe).collect())
            }
        };
        members.inspect_err(|e| note(&format!("members are not shown: {e}"))).unwrap_or_default()
    }

    /// If they cannot be found, that is noted and there are none.
    pub(super) async fn holds(&self) -> Holds {
        let holds = Holds::find(&self.readable).await;
        holds
            .inspect_err(|e| note(&format!("what holds back retention is not shown: {e}")))
            .unwrap_or_default()
    }

    pub(super) fn offsets(&self, name: &str) -> SubscriptionOffsets {
        match &self.readable {
            Readable::File(log) => {
                SubscriptionOffsets::new(name, log.clone(), Arc::clone(&self.store)).own_store()
            }
            #[cfg(feature = "kafka")]
            Readable::Kafka(log) => log.offsets(name),
            #[cfg(feature = "postgres")]
            Readable::Postgres(log) => log.offsets(name),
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
    let log = log.write(IfMissing::Fail, if_locked).await?;
    let changed = change(log.offsets(name)).await?;
    log.close().await?;
    Ok(changed)
}
