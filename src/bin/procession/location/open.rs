//! Opens a log on either backend.

use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;

#[cfg(feature = "kafka")]
use procession::KafkaLog;
use procession::{
    ConsumerBuilder, Error, ErrorKind, FileLog, FileReader, Log, OpenOptions, SubscriptionOffsets,
};

use super::address::Location;
use super::properties::ClientArgs;
use crate::error::CliError;

/// A log that is open for reading.
#[derive(Clone, Debug)]
pub(crate) enum Readable {
    File(FileReader),
    #[cfg(feature = "kafka")]
    Kafka(KafkaLog),
}

/// A log that is open for writing.
#[derive(Clone, Debug)]
pub(crate) enum Writable {
    File(FileLog),
    #[cfg(feature = "kafka")]
    Kafka(KafkaLog),
}

/// What opening for writing does if the log does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfMissing {
    Fail,
    /// Creates a file log, with the default partition count unless one is given. A topic is never
    /// created, because its replication and retention are the cluster operator's choice.
    Create(Option<NonZeroU32>),
}

impl Readable {
    /// Works beside a writer, and never creates or changes anything.
    pub(crate) async fn open(location: &Location, client: &ClientArgs) -> Result<Self, CliError> {
        match location {
            Location::File(path) => Ok(Self::File(FileLog::open(path).read_only().await?)),
            #[cfg(feature = "kafka")]
            Location::Kafka { brokers, topic } => {
                connect(brokers, topic, client).await.map(Self::Kafka)
            }
            #[cfg(not(feature = "kafka"))]
            Location::Kafka { .. } => Err(without_kafka(location, client)),
        }
    }

    pub(crate) fn log(&self) -> Arc<dyn Log> {
        match self {
            Self::File(log) => Arc::new(log.clone()),
            #[cfg(feature = "kafka")]
            Self::Kafka(log) => Arc::new(log.clone()),
        }
    }
}

impl Writable {
    /// Shares a file log with other processes. If one has its lock and serves no socket, the error names that process
    /// and ends with the advice `if_locked`.
    pub(crate) async fn open(
        location: &Location,
        client: &ClientArgs,
        missing: IfMissing,
        if_locked: &str,
    ) -> Result<Self, CliError> {
        match location {
            Location::File(path) => {
                let options = file_options(path, missing).await?;
                share(options).await.map(Self::File).map_err(|e| match e.kind() {
                    ErrorKind::Locked => format!("{e}\n{if_locked}").into(),
                    _ => e.into(),
                })
            }
            #[cfg(feature = "kafka")]
            Location::Kafka { brokers, topic } => {
                connect(brokers, topic, client).await.map(Self::Kafka)
            }
            #[cfg(not(feature = "kafka"))]
            Location::Kafka { .. } => Err(without_kafka(location, client)),
        }
    }

    pub(crate) fn log(&self) -> Arc<dyn Log> {
        match self {
            Self::File(log) => Arc::new(log.clone()),
            #[cfg(feature = "kafka")]
            Self::Kafka(log) => Arc::new(log.clone()),
        }
    }

    pub(crate) fn subscribe(&self, name: &str) -> ConsumerBuilder {
        match self {
            Self::File(log) => log.subscribe(name),
            #[cfg(feature = "kafka")]
            Self::Kafka(log) => log.subscribe(name),
        }
    }

    pub(crate) fn offsets(&self, name: &str) -> SubscriptionOffsets {
        match self {
            Self::File(log) => log.offsets(name),
            #[cfg(feature = "kafka")]
            Self::Kafka(log) => log.offsets(name),
        }
    }

    /// Syncs a file log and releases its lock. Call it before reporting success.
    pub(crate) async fn close(self) -> Result<(), Error> {
        match self {
            Self::File(log) => log.close().await,
            #[cfg(feature = "kafka")]
            Self::Kafka(_) => Ok(()),
        }
    }
}

/// Where there are no sockets, it takes the lock.
async fn share(options: OpenOptions) -> Result<FileLog, Error> {
    #[cfg(unix)]
    match options.clone().shared().await {
        Err(error) if error.kind() == ErrorKind::Unsupported => {}
        shared => return shared,
    }
    options.await
}

/// The options for writing a file log. Fails if it is missing and must not be created.
async fn file_options(path: &Path, missing: IfMissing) -> Result<OpenOptions, Error> {
    let options = FileLog::open(path);
    match missing {
        // Opening for writing would create a missing log.
        IfMissing::Fail => options.clone().read_only().await.map(|_| options),
        // For an existing log the command checks the count, so that the error names its flag.
        IfMissing::Create(Some(count)) if options.clone().read_only().await.is_err() => {
            Ok(options.partitions(count.get()))
        }
        IfMissing::Create(_) => Ok(options),
    }
}

#[cfg(feature = "kafka")]
async fn connect(brokers: &str, topic: &str, client: &ClientArgs) -> Result<KafkaLog, CliError> {
    let mut options = KafkaLog::connect(brokers, topic);
    for (name, value) in client.read()? {
        options = options.set(name, value);
    }
    options.await.map_err(|e| match e.kind() {
        ErrorKind::NotFound => format!(
            "topic {topic:?} does not exist at {brokers}; correct the name, or create it with \
             `kafka-topics.sh --create`"
        )
        .into(),
        _ => e.into(),
    })
}

#[cfg(not(feature = "kafka"))]
fn without_kafka(location: &Location, _: &ClientArgs) -> CliError {
    let advice = "install it with `--features cli,kafka`";
    format!("cannot open {location}: this build of the CLI has no Kafka support; {advice}").into()
}
