//! Connects to all topics that match a pattern.

use std::time::Instant;

use procession_core::{Error, ErrorKind};
use regex_lite::Regex;

use crate::errors::error;
use crate::names::check_pattern;
use crate::native::Consumer;
use crate::options::on_a_thread;
use crate::{KafkaLog, KafkaOptions};

impl KafkaOptions {
    /// Treats the topic name as a regular expression, such as `orders-.*`, and connects to every
    /// topic whose *whole* name matches. The result is sorted by name and never empty.
    ///
    /// One subscription can read them all. Equal keys in different topics are separate groups:
    ///
    /// ```no_run
    /// # use procession_core::ConsumerBuilder;
    /// # use procession_kafka::KafkaLog;
    /// # async fn audit(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn f() -> Result<(), procession_core::Error> {
    /// let mut topics = KafkaLog::connect("localhost:9092", "orders-.*").matching().await?.into_iter();
    /// let first = topics.next().expect("never empty").subscribe("audit");
    /// let consumer = topics.fold(first, ConsumerBuilder::log);
    /// consumer.run(|turn| async move { audit(turn.payload()).await }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The pattern is resolved once. To pick up a topic that is created later, restart the members
    /// one by one; meanwhile its partitions are assigned only to restarted members. Each topic has
    /// its own connections, so avoid patterns that match thousands.
    ///
    /// Kafka's internal topics, whose names begin with two underscores, never match.
    /// [`create`](Self::create) has no effect here.
    ///
    /// # Cancel safety
    /// Cancel safe. If the future is dropped, connecting finishes in the background and the
    /// connections are closed.
    ///
    /// # Errors
    /// Those of [`connect_blocking`](Self::connect_blocking), [`Config`](ErrorKind::Config) for an
    /// invalid pattern, and [`NotFound`](ErrorKind::NotFound) if no topic matches.
    pub async fn matching(self) -> Result<Vec<KafkaLog>, Error> {
        on_a_thread("connect to the matching topics", move || connect_to_all(self)).await
    }
}

fn connect_to_all(mut options: KafkaOptions) -> Result<Vec<KafkaLog>, Error> {
    options.check()?;
    check_pattern(&options.topic)?;
    options.create = None;
    let pattern = std::mem::take(&mut options.topic);
    let operation = format!("connect to topics matching \"{pattern}\"");
    let topics = topics(&options, &pattern, &operation)?;
    if topics.is_empty() {
        return Err(Error::new(ErrorKind::NotFound, operation).with_hint(
            "no topic matches; the pattern must match the whole name, and the topic needs \
                 the Describe permission",
        ));
    }
    let connect = |topic| {
        options.topic = topic;
        options.clone().connect_blocking()
    };
    topics.into_iter().map(connect).collect()
}

/// The names of all topics that match, sorted.
fn topics(options: &KafkaOptions, pattern: &str, operation: &str) -> Result<Vec<String>, Error> {
    let regex = Regex::new(&format!("^(?:{pattern})$")).map_err(|cause| {
        let hint = format!("invalid regular expression: {cause}");
        Error::new(ErrorKind::Config, operation.to_owned()).with_hint(hint).caused_by(cause)
    })?;
    let failed = |cause| error(operation.to_owned(), cause);
    let config = options.settings.client(&[], &[]);
    let client = Consumer::new(&config).map_err(failed)?;
    let asked = Instant::now();
    let metadata = client.fetch_metadata(None, options.connect_within).map_err(|cause| {
        failed(cause).with_hint(client.auth_failure().unwrap_or_else(|| {
            format!(
                "no broker responded at {} within {:?}; check the addresses and \
                 `security.protocol`",
                options.settings.brokers,
                asked.elapsed()
            )
        }))
    })?;
    let names = metadata.topics.iter().map(|(name, _)| name.as_str());
    let matching = names.filter(|name| !name.starts_with("__") && regex.is_match(name));
    let mut topics: Vec<String> = matching.map(str::to_owned).collect();
    topics.sort_unstable();
    Ok(topics)
}
