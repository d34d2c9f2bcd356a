//! A whole Kafka service for production: it parks failing keys, serves the admin routes, and shuts down on SIGTERM.
//!
//! ```sh
//! export PROCESSION_ADMIN_TOKEN=$(openssl rand -hex 32)
//! cargo run --features admin,kafka,tokio --example kafka_service -- localhost:9092 orders billing 127.0.0.1:3000
//! procession admin --url http://127.0.0.1:3000/admin status
//! ```
//!
//! | Variable | Sets |
//! |---|---|
//! | `RDKAFKA_SECURITY_PROTOCOL`, `RDKAFKA_SASL_USERNAME`, ... | That client property. TLS needs the feature `kafka-ssl` |
//! | `CONSUMER_CONCURRENCY`, `CONSUMER_TURN_TIMEOUT`, ... | That setting of the consumer |
//! | `ADMIN_PEERS` | The replicas, between commas, so that each shows the whole subscription: `http://billing-peers:3000/admin` |

use std::env;

use procession::admin::{self, Admin};
use procession::{BoxError, ConsumerSettings, Failure, KafkaLog, Tokio, Turn};
use tokio::net::TcpListener;
#[cfg(unix)]
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    admin::install_recorder()?;
    let args: Vec<String> = env::args().skip(1).collect();
    let [brokers, topic, group, address] = &args[..] else {
        return Err("pass the brokers, the topic, the consumer group and HOST:PORT".into());
    };
    let mut options = KafkaLog::connect(brokers, topic);
    for (name, value) in env::vars() {
        if let Some(property) = name.strip_prefix("RDKAFKA_") {
            options = options.set(property.to_lowercase().replace('_', "."), value);
        }
    }
    let settings: ConsumerSettings = envy::prefixed("CONSUMER_").from_env()?;

    let log = options.await?;
    let builder = log.subscribe_for_production(group.as_str()).await?;
    let consumer = builder.runtime(Tokio::current()).settings(&settings).build()?;

    let peers = env::var("ADMIN_PEERS").unwrap_or_default();
    let admin = Admin::new(consumer.handle())
        .token(env::var("PROCESSION_ADMIN_TOKEN").map_err(|_| "set PROCESSION_ADMIN_TOKEN")?)
        .peers(peers.split_terminator(','));
    let app = axum::Router::new().nest_service("/admin", admin.router()?);
    let listener = TcpListener::bind(address).await?;

    #[cfg(unix)]
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let (mut received, handle) = (signal(kind)?, consumer.handle());
        tokio::spawn(async move {
            received.recv().await;
            handle.request_shutdown();
        });
    }
    // The routes keep answering while the consumer finishes its turns and commits.
    tokio::spawn(axum::serve(listener, app).into_future());
    let summary = consumer.run(bill).await?;
    println!("handled {} records, and shut down", summary.records_done);
    Ok(())
}

/// A record can run again after a crash, so real work must be safe to repeat.
async fn bill(turn: Turn) -> Result<(), Failure> {
    // Another attempt would not help, so this parks the key at once. Other errors are retried for ten minutes first.
    let cents: u64 = String::from_utf8_lossy(turn.payload()).parse().map_err(Failure::permanent)?;
    tokio::task::yield_now().await; // stands for your I/O
    match turn.key() {
        Some(order) => println!("{order}: {cents}"),
        None => println!("no order: {cents}"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use procession::Record;
    use rdkafka::mocking::MockCluster;

    use super::*;

    #[tokio::test]
    async fn an_amount_must_be_a_number() {
        assert!(bill(Turn::from(Record::new("order-7", "950"))).await.is_ok());
        assert!(bill(Turn::from(Record::new("order-7", "lots"))).await.is_err());
    }

    #[tokio::test]
    async fn a_bad_amount_parks_only_its_order() -> Result<(), BoxError> {
        let cluster = MockCluster::new(1)?;
        // The mock has no admin API, so the service cannot create its topics there.
        for topic in ["orders", "billing-parked", "billing-controls", "billing-progress"] {
            cluster.create_topic(topic, 1, 1)?;
        }
        let log = KafkaLog::connect(cluster.bootstrap_servers(), "orders").await?;
        for (order, cents) in [("order-7", "lots"), ("order-8", "950"), ("order-7", "200")] {
            log.producer().send(Record::new(order, cents)).await?;
        }

        let summary = log.subscribe_for_production("billing").await?.until_end().run(bill).await?;
        assert_eq!((summary.records_done, summary.records_parked), (1, 2));
        Ok(())
    }
}
