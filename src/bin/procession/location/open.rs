//! Opens a log on any backend.

use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;

#[cfg(feature = "kafka")]
use procession::KafkaLog;
#[cfg(feature = "postgres")]
use procession::PostgresLog;
use procession::file::{FileReader, OpenOptions};
use procession::{AnyLog, Error, ErrorKind, FileLog, Log, OpenLog};

use super::Location;
#[cfg(feature = "kafka")]
use super::kafka::connect;
use super::properties::ClientArgs;
use crate::error::CliError;

/// A log that is open for reading.
#[derive(Clone, Debug)]
pub(crate) enum Readable {
    File(FileReader),
    #[cfg(feature = "kafka")]
    Kafka(KafkaLog),
    #[cfg(feature = "postgres")]
    Postgres(PostgresLog),
}

/// What opening for writing does if the log does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfMissing {
    Fail,
    /// Creates a file or PostgreSQL log, with the default partition count unless one is given. A topic is never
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
            #[cfg(feature = "postgres")]
            Location::Postgres(url) => {
                Ok(Self::Postgres(PostgresLog::connect(&url.0).keep_schema().await?))
            }
            #[cfg(not(feature = "postgres"))]
            Location::Postgres(_) => Err(without_postgres(location)),
        }
    }

    pub(crate) fn log(&self) -> Arc<dyn Log> {
        match self {
            Self::File(log) => Arc::new(log.clone()),
            #[cfg(feature = "kafka")]
            Self::Kafka(log) => Arc::new(log.clone()),
            #[cfg(feature = "postgres")]
            Self::Postgres(log) => Arc::new(log.clone()),
        }
    }
}

impl From<Readable> for OpenLog {
    fn from(log: Readable) -> Self {
        match log {
            Readable::File(log) => Self::Reader(log),
            #[cfg(feature = "kafka")]
            Readable::Kafka(log) => Self::Log(log.into()),
            #[cfg(feature = "postgres")]
            Readable::Postgres(log) => Self::Log(log.into()),
        }
    }
}

/// Shares a file log with other processes. If one has its lock and serves no socket, the error names that process
/// and ends with the advice `if_locked`. Close the log before reporting success.
pub(crate) async fn open_for_writing(
    location: &Location,
    client: &ClientArgs,
    missing: IfMissing,
    if_locked: &str,
) -> Result<AnyLog, CliError> {
    match location {
        Location::File(path) => {
            let options = file_options(path, missing).await?;
            options.share_if_possible().await.map(AnyLog::File).map_err(|e| match e.kind() {
                ErrorKind::Locked => format!("{e}\n{if_locked}").into(),
                _ => e.into(),
            })
        }
        #[cfg(feature = "kafka")]
        Location::Kafka { brokers, topic } => {
            connect(brokers, topic, client).await.map(AnyLog::Kafka)
        }
        #[cfg(not(feature = "kafka"))]
        Location::Kafka { .. } => Err(without_kafka(location, client)),
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => {
            let options = || PostgresLog::connect(&url.0);
            let log = match (options().must_exist().await, missing) {
                (Err(error), IfMissing::Create(count)) if error.kind() == ErrorKind::NotFound => {
                    procession_postgres::setup::refuse_second_installation(&url.0).await?;
                    let log =
                        count.map_or_else(options, |it| options().partitions(it.get())).await?;
                    // Unlike a new folder, a misspelt name or another `search_path` is hard to notice.
                    tracing::warn!(
                        target: "procession::postgres",
                        "created the log {:?}; if it should have existed, check its name and the role's `search_path`",
                        log.info().name
                    );
                    log
                }
                (result, _) => result?,
            };
            Ok(AnyLog::Postgres(log))
        }
        #[cfg(not(feature = "postgres"))]
        Location::Postgres(_) => Err(without_postgres(location)),
    }
}

/// Migrates PostgreSQL tables that are too old to read. For commands that open a log read-only before they write to it.
#[cfg_attr(
    not(feature = "postgres"),
    expect(clippy::unused_async, unused_variables, reason = "nothing else is migrated")
)]
pub(crate) async fn migrate_if_unreadable(location: &Location) -> Result<(), CliError> {
    #[cfg(feature = "postgres")]
    if let Location::Postgres(url) = location
        && let Err(error) = PostgresLog::connect(&url.0).keep_schema().await
    {
        if error.kind() != ErrorKind::Version {
            return Err(error.into());
        }
        PostgresLog::connect(&url.0).must_exist().await?;
    }
    Ok(())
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

#[cfg(not(feature = "kafka"))]
fn without_kafka(location: &Location, _: &ClientArgs) -> CliError {
    let advice = "install it with `--features cli,kafka`";
    format!("cannot open {location}: this build of the CLI has no Kafka support; {advice}").into()
}

#[cfg(not(feature = "postgres"))]
fn without_postgres(location: &Location) -> CliError {
    let advice = "install it with `--features cli,postgres`";
    format!("cannot open {location}: this build of the CLI has no PostgreSQL support; {advice}")
        .into()
}
