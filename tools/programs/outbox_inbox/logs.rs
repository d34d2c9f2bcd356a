//! Opens a file log, a Kafka topic or a log in PostgreSQL.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use procession::{BoxError, ConsumerBuilder, FileLog, Log};

/// After a kill, the next process waits this long for the relay's lease, or for partitions in PostgreSQL. The default
/// is 10 s.
pub(crate) const LEASE: Duration = Duration::from_secs(2);

/// A log of any backend.
pub(crate) struct OpenLog {
    pub(crate) log: Arc<dyn Log>,
    subscribe: Box<dyn Fn(&str) -> ConsumerBuilder + Send + Sync>,
}

impl OpenLog {
    pub(crate) fn subscribe(&self, subscription: &str) -> ConsumerBuilder {
        (self.subscribe)(subscription)
    }
}

pub(crate) async fn open(url: Option<&str>, dir: &Path) -> Result<OpenLog, BoxError> {
    let path = match url.map(|url| (url, url.split_once("://"))) {
        None => dir.join("log"),
        Some((_, Some(("kafka", address)))) => return open_topic(address, dir).await,
        Some((url, Some(("postgres" | "postgresql", _)))) => return open_postgres(url).await,
        Some((_, Some(("file", path)))) => path.into(),
        Some((url, None)) => url.strip_prefix("file:").unwrap_or(url).into(),
        Some(_) => return Err("unsupported --log; use a folder, kafka://… or postgres://…".into()),
    };
    let log = FileLog::open(path).await?;
    Ok(OpenLog { log: Arc::new(log.clone()), subscribe: Box::new(move |name| log.subscribe(name)) })
}

#[cfg(feature = "kafka")]
async fn open_topic(address: &str, dir: &Path) -> Result<OpenLog, BoxError> {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    let (brokers, topic) =
        address.split_once('/').ok_or("--log has no topic; use kafka://HOST:PORT/TOPIC")?;
    let instance = BuildHasherDefault::<DefaultHasher>::new().hash_one(dir.canonicalize()?);
    let log = procession::KafkaLog::connect(brokers, topic)
        .create(8.try_into()?, 1)
        // A rerun with the same folder takes over the killed member's partitions at once. Any other
        // process waits for the session timeout, which is 45 s by default.
        .set("group.instance.id", format!("outbox-inbox-{instance:x}"))
        .set("session.timeout.ms", "6000")
        .set("heartbeat.interval.ms", "1500")
        .await?;
    // One consumer group per topic, so that runs on different topics do not rebalance each other.
    let topic = topic.to_owned();
    Ok(OpenLog {
        log: Arc::new(log.clone()),
        subscribe: Box::new(move |name| log.subscribe(format!("{topic}-{name}"))),
    })
}

#[cfg(not(feature = "kafka"))]
#[expect(clippy::unused_async, reason = "with the feature it waits")]
async fn open_topic(_: &str, _: &Path) -> Result<OpenLog, BoxError> {
    Err("this build has no Kafka support; add `--features kafka`".into())
}

#[cfg(feature = "postgres")]
async fn open_postgres(url: &str) -> Result<OpenLog, BoxError> {
    let log = procession::PostgresLog::connect(url).lease(LEASE).await?;
    Ok(OpenLog { log: Arc::new(log.clone()), subscribe: Box::new(move |name| log.subscribe(name)) })
}

#[cfg(not(feature = "postgres"))]
#[expect(clippy::unused_async, reason = "with the feature it waits")]
async fn open_postgres(_: &str) -> Result<OpenLog, BoxError> {
    Err("this build has no PostgreSQL support; add `--features postgres`".into())
}
