//! All topics of a pattern.

use std::time::Instant;

use procession_core::{Error, ErrorKind};
use regex_lite::Regex;

use crate::errors::error;
use crate::names::check_pattern;
use crate::native::Consumer;
use crate::options::on_a_thread;
use crate::{KafkaLog, KafkaOptions};

impl KafkaOptions {
    /// Takes the topic's name as a regular expression, and connects to every topic whose *whole* name
    /// matches: `orders-.*`. Sorted by name, and never empty.
    ///
    /// One subscription reads them all. Equal keys of two topics are two groups:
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
    /// It looks once. A topic that is made later is read by members that start later: start them
    /// again one after the other. Meanwhile those that know it share its partitions, and all share the
    /// others. Each topic has connections of its own; for thousands, be more precise.
    ///
    /// Names that begin with two underscores are Kafka's own and match nothing.
    /// [`create`](Self::create) creates nothing here.
    ///
    /// # Cancel safety
    /// Dropping the future connects to nothing, or to all in vain.
    ///
    /// # Errors
    /// As [`connect_blocking`](Self::connect_blocking); [`Config`](ErrorKind::Config) if the pattern is
    /// none, [`NotFound`](ErrorKind::NotFound) if no topic matches.
    pub async fn matching(self) -> Result<Vec<KafkaLog>, Error> {
        on_a_thread("connect to the topics", move || connect_to_all(self)).await
    }
}

fn connect_to_all(mut options: KafkaOptions) -> Result<Vec<KafkaLog>, Error> {
    options.check()?;
    check_pattern(&options.topic)?;
    options.create = None;
    let pattern = std::mem::take(&mut options.topic);
    let operation = format!("connect to the topics \"{pattern}\"");
    let topics = topics(&options, &pattern, &operation)?;
    if topics.is_empty() {
        return Err(Error::new(ErrorKind::NotFound, operation)
            .with_hint("no topic that we may see has a name that matches as a whole"));
    }
    let connect = |topic| {
        options.topic = topic;
        options.clone().connect_blocking()
    };
    topics.into_iter().map(connect).collect()
}

/// The names of all topics that match, sorted.
fn topics(options: &KafkaOptions, pattern: &str, operation: &str) -> Result<Vec<String>, Error> {
    let regex = Regex::new(&format!("^(?:{pattern})$"))
        .map_err(|cause| Error::new(ErrorKind::Config, operation.to_owned()).caused_by(cause))?;
    let failed = |cause| error(operation.to_owned(), cause);
    let config = options.settings.client(&[], &[]);
    let client = Consumer::new(&config).map_err(failed)?;
    let asked = Instant::now();
    let metadata = client.fetch_metadata(None, options.connect_within).map_err(|cause| {
        failed(cause).with_hint(client.auth_failure().unwrap_or_else(|| {
            format!(
                "no answer from the brokers at {} after {:?}",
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
