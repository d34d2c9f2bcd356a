//! The public handle of a log that another process has open for writing.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use procession_core::{
    Appending, Batch, Budget, Chunk, CleanupPolicy, Durability, Enlisted, Error, Log, LogInfo,
    Offset, Partition, Position, Producer, SubscriptionOffsets, Version, Want,
};

use super::file_reader::FileReader;
use crate::append::enlist::check_name;
use crate::segment::checkpoint::Extent;
use crate::socket::client::{Appends, Connection, RemoteStore};
use crate::socket::protocol::{Request, Response};

/// A connection to the process that has a file log open for writing (the *primary*), created by
/// [`FileLog::open(path).connect()`](crate::OpenOptions::connect). Cheap to clone.
///
/// It implements [`Log`], so [`Producer`] and [`Letters`](procession_core::Letters) work through it. Appends go
/// through the primary's Unix socket. Reads come from the files, and include every record that was synced before the
/// call; [`changed`](Log::changed) reports other records up to 200 ms late. It cannot join a subscription.
///
/// ```
/// # let folder = tempfile::tempdir().unwrap();
/// # let path = folder.path().join("permits");
/// use procession_core::{Log, Position, Record};
/// use procession_file::FileLog;
/// # futures::executor::block_on(async {
/// let application = FileLog::open(&path).partitions(1).await?;
/// // Usually in another process:
/// let client = FileLog::open(&path).connect().await?;
/// client.producer().send(Record::new("case-10011", "submitted")).await?;
/// assert_eq!(client.ends(Position::End).await?[0].get(), 1);
/// # Ok::<_, Box<dyn std::error::Error>>(()) }).unwrap();
/// ```
///
/// # Ordering
/// Appends are stored in call order, however many are in flight. If a record is refused or its outcome is unknown,
/// all later appends of this client and its clones are refused with
/// [`Unavailable`](procession_core::ErrorKind::Unavailable), until the future of a failed one is awaited or dropped.
/// So no record overtakes a failure that the caller has not seen. Within one batch, an invalid record does not affect
/// the others.
///
/// # Durability
/// Receipts wait for the [`durability`](crate::OpenOptions::durability) of this client's options, by default *synced*,
/// whatever the primary uses for its own appends.
///
/// # When the primary ends
/// The client does not reconnect: later appends and reads fail with [`Closed`](procession_core::ErrorKind::Closed).
///
/// | The primary | Appends in flight |
/// |---|---|
/// | Closes the log | Each is stored, or refused and returned |
/// | Is killed | [`Outcome::Unknown`](procession_core::Outcome::Unknown) |
/// | Is silent for the [timeout](crate::ConnectOptions::timeout) | `Outcome::Unknown`, with [`Timeout`](procession_core::ErrorKind::Timeout) and its process id |
///
/// # Cancel safety
/// Dropping a future does not cancel its append. Dropping the last clone blocks until the appends in flight are
/// answered.
///
/// # Cost
/// Three threads: the two of a [`FileReader`], and one for the socket. Each read takes a round trip to the primary.
/// Records stay in memory until they are answered; a [`Producer`] bounds them.
#[derive(Clone)]
pub struct FileClient(Arc<Inner>);

struct Inner {
    connection: Arc<Connection>,
    appends: Appends,
    reader: FileReader,
    info: Arc<LogInfo>,
}

impl FileClient {
    pub(super) fn new(connection: Connection, reader: FileReader, durability: Durability) -> Self {
        let info = Arc::new(LogInfo { absorbs: true, ..LogInfo::clone(&reader.info()) });
        let (connection, appends) = (Arc::new(connection), Appends::new(durability));
        Self(Arc::new(Inner { connection, appends, reader, info }))
    }

    /// The folder of the log.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.reader.path()
    }

    /// Whether the primary opened the log as [`short_lived`](crate::OpenOptions::short_lived). If not, taking the lock
    /// after it has closed the log can keep it from restarting.
    #[must_use]
    pub fn is_primary_short_lived(&self) -> bool {
        self.0.connection.welcome().short_lived
    }

    /// Creates a producer with default settings, like [`FileLog::producer`](crate::FileLog::producer).
    #[must_use]
    pub fn producer(&self) -> Producer {
        Producer::new(self.clone())
    }

    /// Reads and changes the progress of the subscription `name`, like
    /// [`FileLog::offsets`](crate::FileLog::offsets). The primary refuses changes while one of its consumers from
    /// [`subscribe`](crate::FileLog::subscribe) runs.
    #[must_use]
    pub fn offsets(&self, name: impl Into<Arc<str>>) -> SubscriptionOffsets {
        SubscriptionOffsets::new(name, self.clone(), RemoteStore(Arc::clone(&self.0.connection)))
    }

    /// The reader, once it has everything that the primary has synced.
    async fn current(&self) -> Result<&FileReader, Error> {
        let pick = |response| match response {
            Response::Synced { segment, byte } => Some(Extent { file: segment, bytes: byte }),
            _ => None,
        };
        let synced = self.0.connection.call(Request::Synced, pick).await?;
        self.0.reader.catch_up(synced).await?;
        Ok(&self.0.reader)
    }
}

impl fmt::Debug for FileClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileClient")
            .field("path", &self.path())
            .field("info", &self.0.info)
            .finish_non_exhaustive()
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Log for FileClient {
    fn info(&self) -> Arc<LogInfo> {
        Arc::clone(&self.0.info)
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        self.0.connection.welcome().cleanup
    }

    fn append(&self, batch: Batch) -> Appending {
        self.0.appends.append(&self.0.connection, self.0.reader.stream(), batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.current().await?.read(wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.current().await?.ends(at).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        self.current().await?.end(partition, at).await
    }

    async fn enlist(&self, name: &str) -> Result<Enlisted, Error> {
        check_name(name, &self.0.info.name)?;
        let pick = |response| match response {
            Response::Enlisted { enlisted } => Some(enlisted),
            _ => None,
        };
        self.0.connection.call(Request::Enlist { name: name.to_owned() }, pick).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.reader.changed(seen).await
    }
}
