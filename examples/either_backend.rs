//! One program, and a URL that says where its log is: in a file, or in Kafka.
//!
//! ```sh
//! cargo run --example either_backend -- file:target/orders.log
//! cargo run --example either_backend --features kafka -- kafka://localhost:9092/orders
//! ```
//!
//! [`open`] is all that knows the difference. What a log can do, it declares in its `LogInfo`.

use std::collections::HashMap;
use std::error::Error;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};

use clap::Parser;
use futures::executor::block_on;
use procession::{ConsumerBuilder, FileLog, GroupKey, Log, Producer, Record};

type BoxError = Box<dyn Error + Send + Sync>;

#[derive(Parser)]
#[command(name = "either_backend")]
struct Args {
    /// `file:PATH`, or `kafka://HOST:PORT/TOPIC`; either is made if it is not there
    url: String,
}

/// The log, to send to, and a consumer of `subscription` on it.
async fn open(url: &str, subscription: &str) -> Result<(Arc<dyn Log>, ConsumerBuilder), BoxError> {
    if let Some(path) = url.strip_prefix("file:") {
        let log = FileLog::open(path).await?;
        return Ok((Arc::new(log.clone()), log.subscribe(subscription)));
    }
    if let Some((brokers, topic)) = url.strip_prefix("kafka://").and_then(|u| u.split_once('/')) {
        return open_topic(brokers, topic, subscription).await;
    }
    Err(format!("\"{url}\" is neither file:PATH nor kafka://HOST:PORT/TOPIC").into())
}

#[cfg(feature = "kafka")]
async fn open_topic(
    brokers: &str,
    topic: &str,
    subscription: &str,
) -> Result<(Arc<dyn Log>, ConsumerBuilder), BoxError> {
    let eight = std::num::NonZeroU32::new(8).expect("eight is more than none");
    let log = procession::KafkaLog::connect(brokers, topic).create(eight, 1).await?;
    Ok((Arc::new(log.clone()), log.subscribe(subscription)))
}

#[cfg(not(feature = "kafka"))]
#[expect(clippy::unused_async, reason = "with the feature it waits")]
async fn open_topic(
    _: &str,
    _: &str,
    _: &str,
) -> Result<(Arc<dyn Log>, ConsumerBuilder), BoxError> {
    Err("this build has no Kafka in it: build it with `--features kafka`".into())
}

fn main() -> ExitCode {
    match block_on(run(&Args::parse().url)) {
        Ok(handled) => {
            println!("{handled} events, each order's in the order in which they were sent.");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("either_backend: {error}");
            ExitCode::FAILURE
        }
    }
}

/// From here on nothing knows which log it is. Says how many events were handled.
async fn run(url: &str) -> Result<usize, BoxError> {
    let (log, consumer) = open(url, "shop").await?;
    let info = log.info();
    println!("{}: {} partitions; a receipt means {:?}.", info.name, info.partitions, info.delivers);
    // Delivery is at least once, so an effect needs a key by which to recognise a repeat.
    println!("Events are known by their record id: {}-<partition>-<offset>.", info.uuid);

    let producer = Producer::new(log);
    for status in ["placed", "paid", "shipped"] {
        for order in 0..100 {
            producer.send(Record::new(format!("order-{order}"), status)).await?;
        }
    }

    let statuses: Arc<Mutex<HashMap<GroupKey, Vec<String>>>> = Arc::default();
    let seen = Arc::clone(&statuses);
    consumer
        .until_end()
        .run(move |turn| {
            let seen = Arc::clone(&seen);
            async move {
                let order = turn.group().cloned().ok_or("an event of no order")?;
                let status = String::from_utf8_lossy(turn.payload()).into_owned();
                seen.lock()
                    .map_err(|_| "a handler panicked")?
                    .entry(order)
                    .or_default()
                    .push(status);
                Ok::<_, BoxError>(())
            }
        })
        .await?;

    let statuses = statuses.lock().map_err(|_| "a handler panicked")?;
    for (order, statuses) in &*statuses {
        if statuses.chunks(3).any(|life| life != ["placed", "paid", "shipped"]) {
            return Err(format!("{order} went through {statuses:?}").into());
        }
    }
    Ok(statuses.values().map(Vec::len).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_a_log_and_is_found_again() {
        let dir = tempfile::tempdir().unwrap();
        let url = format!("file:{}", dir.path().join("orders.log").display());
        assert_eq!(block_on(run(&url)).unwrap(), 300);
        assert_eq!(block_on(run(&url)).unwrap(), 300);
    }

    #[cfg(not(feature = "kafka"))]
    #[test]
    fn a_build_without_kafka_says_how_to_get_one_that_has_it() {
        let error = block_on(run("kafka://localhost:9092/orders")).unwrap_err();
        assert!(error.to_string().contains("--features kafka"), "{error}");
    }
}
