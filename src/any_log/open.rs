//! Opens the log that a path or a URL names.

use std::ffi::OsStr;
use std::future::IntoFuture;
use std::path::Path;

use procession_core::{BoxFuture, Error, ErrorKind};
use procession_file::{FileLog, OpenOptions};
#[cfg(feature = "kafka")]
use procession_kafka::{KafkaLog, KafkaOptions};
#[cfg(feature = "memory")]
use procession_memory::MemoryLog;
#[cfg(feature = "postgres")]
use procession_postgres::{PostgresLog, PostgresOptions};

use super::AnyLog;
use crate::location::{Location, memory_name};

/// The options of [`AnyLog::open`]. Await it to open the log.
#[derive(Debug)]
#[must_use = "the log is not opened until this is awaited"]
#[non_exhaustive]
pub struct AnyLogOptions {
    target: Result<Target, Error>,
    is_shared: bool,
}

#[derive(Debug)]
enum Target {
    File(Box<OpenOptions>),
    #[cfg(feature = "kafka")]
    Kafka(Box<KafkaOptions>),
    #[cfg(feature = "postgres")]
    Postgres(Box<PostgresOptions>),
    #[cfg(feature = "memory")]
    Memory(String),
}

impl AnyLog {
    /// Opens the log at a path or a URL. Await the result.
    ///
    /// | `location` | Opens |
    /// |---|---|
    /// | `data/orders`, `file:data/orders`, `file:///var/lib/orders` | A file log, which is created if its parent folder exists. The path is not percent-decoded |
    /// | `kafka://host1:9092,host2:9092/orders` | An existing topic. Needs the feature `kafka` |
    /// | `postgres://user:password@host/database?log=orders` | A log in PostgreSQL, which is created if it is missing. Needs the feature `postgres` |
    /// | `memory:orders` | A new, empty log in memory, for tests. Needs the feature `memory` |
    ///
    /// Options for other backends are ignored, so a program can set those of all:
    ///
    /// ```no_run
    /// # async fn f(location: &str) -> Result<(), procession::Error> {
    /// let options = procession::AnyLog::open(location).file(|file| file.retain_bytes(10 << 30));
    /// # #[cfg(feature = "kafka")]
    /// let options = options.kafka(|kafka| kafka.set("client.rack", "eu-1a"));
    /// let log = options.await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Awaiting fails with [`Config`](ErrorKind::Config) for a malformed location, with
    /// [`Unsupported`](ErrorKind::Unsupported) for a URL in a build without its feature, or with the error of
    /// the backend.
    pub fn open(location: impl AsRef<OsStr>) -> AnyLogOptions {
        AnyLogOptions { target: parse(location.as_ref()), is_shared: false }
    }
}

impl AnyLogOptions {
    /// Changes the options if the location is a file log.
    pub fn file(mut self, change: impl FnOnce(OpenOptions) -> OpenOptions) -> Self {
        self.target = match self.target {
            Ok(Target::File(options)) => Ok(Target::File(Box::new(change(*options)))),
            other => other,
        };
        self
    }

    /// Changes the options if the location is a Kafka topic.
    #[cfg(feature = "kafka")]
    pub fn kafka(mut self, change: impl FnOnce(KafkaOptions) -> KafkaOptions) -> Self {
        self.target = match self.target {
            Ok(Target::Kafka(options)) => Ok(Target::Kafka(Box::new(change(*options)))),
            other => other,
        };
        self
    }

    /// Changes the options if the location is a log in PostgreSQL.
    #[cfg(feature = "postgres")]
    pub fn postgres(mut self, change: impl FnOnce(PostgresOptions) -> PostgresOptions) -> Self {
        self.target = match self.target {
            Ok(Target::Postgres(options)) => Ok(Target::Postgres(Box::new(change(*options)))),
            other => other,
        };
        self
    }

    /// Lets several processes on this host use a file log, as they can any Kafka topic. That needs Unix; elsewhere,
    /// opening a file log then fails with [`Unsupported`](ErrorKind::Unsupported).
    pub const fn shared(mut self) -> Self {
        self.is_shared = true;
        self
    }
}

impl IntoFuture for AnyLogOptions {
    type Output = Result<AnyLog, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            match self.target? {
                Target::File(options) if !self.is_shared => (*options).await.map(AnyLog::File),
                #[cfg(unix)]
                Target::File(options) => options.shared().await.map(AnyLog::File),
                #[cfg(not(unix))]
                Target::File(_) => Err(error(ErrorKind::Unsupported, "`shared()` needs Unix")),
                #[cfg(feature = "kafka")]
                Target::Kafka(options) => (*options).await.map(AnyLog::Kafka),
                #[cfg(feature = "postgres")]
                Target::Postgres(options) => (*options).await.map(AnyLog::Postgres),
                #[cfg(feature = "memory")]
                Target::Memory(name) => MemoryLog::builder().name(name).build().map(AnyLog::Memory),
            }
        })
    }
}

fn parse(location: &OsStr) -> Result<Target, Error> {
    // An existing folder of that name is refused below, so that its records are not passed over.
    if let Some(name) = memory_name(location).filter(|_| !Path::new(location).exists()) {
        return parse_memory(name);
    }
    match Location::parse(location).map_err(|hint| error(ErrorKind::Config, hint))? {
        Location::File(path) => Ok(Target::File(Box::new(FileLog::open(path)))),
        #[cfg(feature = "kafka")]
        Location::Kafka { brokers, topic } => {
            Ok(Target::Kafka(Box::new(KafkaLog::connect(brokers, topic))))
        }
        #[cfg(not(feature = "kafka"))]
        Location::Kafka { .. } => Err(error(
            ErrorKind::Unsupported,
            "this build has no Kafka support; build procession with `--features kafka`",
        )),
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => Ok(Target::Postgres(Box::new(PostgresLog::connect(&url.0)))),
        #[cfg(not(feature = "postgres"))]
        Location::Postgres(_) => Err(error(
            ErrorKind::Unsupported,
            "this build has no PostgreSQL support; build procession with `--features postgres`",
        )),
    }
}

#[cfg(feature = "memory")]
fn parse_memory(name: &str) -> Result<Target, Error> {
    match name.trim_start_matches('/') {
        name if name.is_empty() || name.contains('?') => {
            Err(error(ErrorKind::Config, "expected memory:NAME, without settings"))
        }
        name => Ok(Target::Memory(name.to_owned())),
    }
}

#[cfg(not(feature = "memory"))]
fn parse_memory(_: &str) -> Result<Target, Error> {
    let hint = "this build has no memory log; build procession with `--features memory`";
    Err(error(ErrorKind::Unsupported, hint))
}

fn error(kind: ErrorKind, hint: &'static str) -> Error {
    Error::new(kind, "open a log").with_hint(hint)
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;
    use futures::executor::block_on;
    use procession_core::{BoxError, Log, Record, SeekTo};

    use super::*;

    fn open(options: AnyLogOptions) -> Result<AnyLog, Error> {
        block_on(options.file(|file| file.segment_bytes(4 << 20)).into_future())
    }

    #[test]
    fn a_path_and_its_urls_name_the_same_log() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("orders");
        let first = open(AnyLog::open(&path).file(|file| file.partitions(3))).unwrap();
        let uuid = first.info().uuid;
        block_on(first.close()).unwrap();
        for prefix in ["file:", "FILE:", if cfg!(unix) { "file://" } else { "" }] {
            let log = open(AnyLog::open(format!("{prefix}{}", path.display()))).unwrap();
            assert_eq!((log.info().uuid, log.info().partitions.get()), (uuid, 3));
            block_on(log.close()).unwrap();
        }
    }

    #[test]
    fn a_malformed_location_is_refused_and_not_repeated() {
        let kafka = ["kafka:a:1/t", "kafka://", "kafka://a:1", "kafka://a:1/", "kafka:///t"];
        let others = ["", "file:", "file://host/path", "kafak://a:1/t", "postgres://me:secret@a/b"];
        let properties = ["kafka://me:secret@a:1/t", "kafka://a:1/t?sasl.password=secret"];
        for location in [&kafka[..], &others, &properties].concat() {
            let error = open(AnyLog::open(location)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config, "{location}");
            assert!(!format!("{error} {error:?}").contains("secret"), "{error}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn only_a_shared_file_log_opens_twice() {
        let folder = tempfile::tempdir().unwrap();
        let options = || AnyLog::open(folder.path().join("orders"));
        let _first = open(options().shared()).unwrap();
        assert_eq!(open(options()).unwrap_err().kind(), ErrorKind::Locked);
        check_lag(&open(options().shared()).unwrap());
    }

    #[test]
    fn the_lag_of_a_file_log_follows_commits_and_seeks() {
        let folder = tempfile::tempdir().unwrap();
        check_lag(&open(AnyLog::open(folder.path().join("orders"))).unwrap());
    }

    #[test]
    fn a_sibling_is_in_the_same_parent_folder() {
        let folder = tempfile::tempdir().unwrap();
        let log = open(AnyLog::open(folder.path().join("orders"))).unwrap();
        check_sibling(&log, "totals");
        assert!(folder.path().join("totals/meta").exists());
        for path in ["", ".", "..", "a/b", "../a", "a/", "/a"] {
            assert_eq!(
                block_on(log.sibling(path)).unwrap_err().kind(),
                ErrorKind::Config,
                "{path}"
            );
        }
    }

    #[cfg(feature = "memory")]
    #[test]
    fn a_memory_url_opens_a_new_log_and_no_folder() {
        let log = open(AnyLog::open("memory:orders")).unwrap();
        assert!(matches!(log, AnyLog::Memory(_)) && !Path::new("memory:orders").exists());
        assert_ne!(open(AnyLog::open("memory:orders")).unwrap().info().uuid, log.info().uuid);
        check_lag(&log);
        check_sibling(&log, "totals");
    }

    #[cfg(not(feature = "memory"))]
    #[test]
    fn a_build_without_the_memory_log_creates_no_folder_for_its_url() {
        assert_eq!(open(AnyLog::open("memory:x")).unwrap_err().kind(), ErrorKind::Unsupported);
    }

    fn check_sibling(log: &AnyLog, name: &str) {
        let first = block_on(log.sibling(name)).unwrap();
        block_on(first.producer().send(Record::new("a", "7"))).unwrap();
        let second = block_on(log.sibling(name)).unwrap();
        let records: Vec<_> = block_on(second.records().try_collect()).unwrap();
        assert_eq!(Vec::from_iter(records.iter().map(|stored| stored.payload())), [b"7"]);
        assert_ne!(second.info().uuid, log.info().uuid);
    }

    #[cfg(feature = "kafka")]
    #[test]
    #[ignore = "needs a Kafka broker; see scripts/kafka"]
    fn the_lag_of_a_topic_follows_commits_and_seeks() {
        let brokers = std::env::var("PROCESSION_KAFKA").unwrap();
        let options = || AnyLog::open(format!("kafka://{brokers}/any-log-{}", std::process::id()));
        assert_eq!(open(options()).unwrap_err().kind(), ErrorKind::NotFound);
        check_lag(&open(options().kafka(|it| it.create(2.try_into().unwrap(), 1))).unwrap());
    }

    fn check_lag(log: &AnyLog) {
        let name = format!("billing-{}", log.info().uuid);
        let lag = || block_on(log.lag(&name)).unwrap().iter().sum::<u64>();
        for key in ["a", "b", "c"] {
            block_on(log.producer().send(Record::new(key, "paid"))).unwrap();
        }
        assert_eq!(lag(), 3);
        let run = log.subscribe(&*name).until_end().run(|_| async { Ok::<_, BoxError>(()) });
        assert_eq!((block_on(run).unwrap().records_done, lag()), (3, 0));
        block_on(log.offsets(&*name).seek(SeekTo::Earliest).execute()).unwrap();
        assert_eq!(lag(), 3);
    }
}
