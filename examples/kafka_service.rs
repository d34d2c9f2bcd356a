//! A whole Kafka service for production: it parks failing keys, serves the admin routes, and shuts down on SIGTERM.
//!
//! ```sh
//! export PROCESSION_ADMIN_TOKEN=$(openssl rand -hex 32)
//! cargo run --features admin,kafka,tokio --example kafka_service -- localhost:9092 orders billing 127.0.0.1:3000
//! ```
//!
//! | Variable | Sets |
//! |---|---|
//! | `RDKAFKA_SECURITY_PROTOCOL`, `RDKAFKA_SASL_USERNAME`, ... | That client property. TLS needs the feature `kafka-ssl` |
//! | `CONSUMER_CONCURRENCY`, `CONSUMER_TURN_TIMEOUT`, ... | That setting of the consumer |
//! | `PARK_RETENTION` | How long parked records are kept, such as `7d` or `unlimited`, if the cluster limits or hides that |
//! | `ADMIN_PEERS` | The replicas, between commas, so that each shows the whole subscription: `http://billing-peers:3000/admin` |

use std::io::{self, Stdout, Write};
use std::{env, sync::Arc, time::Duration};

use procession::admin::Admin;
use procession::{BoxError, ConsumerSettings, Failure, KafkaLog, Tokio, Turn, shutdown_signal};

/// What all turns share. Put your database pool or HTTP client here.
struct State {
    ledger: Stdout,
}

#[derive(serde::Deserialize)]
struct Charge {
    cents: u64,
}

/// A record can run again after a crash, so real work must be safe to repeat.
async fn bill(state: Arc<State>, turn: Turn) -> Result<(), BoxError> {
    // Another attempt would not help, so this parks the key at once.
    let charge: Charge = serde_json::from_slice(turn.payload()).map_err(Failure::permanent)?;
    tokio::task::yield_now().await; // stands for your I/O
    let order = turn.key().map_or_else(|| "no order".to_owned(), ToString::to_string);
    writeln!(&state.ledger, "{order}: {}", charge.cents)?; // any other error is retried first
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let filter = env::var("RUST_LOG").unwrap_or_else(|_| "info".to_owned());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr).init();
    let [brokers, topic, group, address] = &env::args().skip(1).collect::<Vec<_>>()[..] else {
        return Err("pass the brokers, the topic, the consumer group and HOST:PORT".into());
    };
    let mut options = KafkaLog::connect(brokers, topic);
    for (name, value) in env::vars() {
        if let Some(property) = name.strip_prefix("RDKAFKA_") {
            options = options.set(property.to_lowercase().replace('_', "."), value);
        }
    }
    if let Ok(time) = env::var("PARK_RETENTION") {
        options = options.park_retention(match time.as_str() {
            "unlimited" => Duration::MAX,
            _ => humantime::parse_duration(&time).map_err(|e| format!("PARK_RETENTION: {e}"))?,
        });
    }
    let settings = ConsumerSettings::from_env("CONSUMER_")?;
    let builder = options.await?.subscribe_for_production(group.as_str()).await?;
    let builder = builder.runtime(Tokio::current());
    let consumer = builder.settings(&settings).shutdown_on(shutdown_signal()).build()?;

    let admin = Admin::new(consumer.handle())
        .token(env::var("PROCESSION_ADMIN_TOKEN").map_err(|_| "set PROCESSION_ADMIN_TOKEN")?)
        .peers(env::var("ADMIN_PEERS").unwrap_or_default().split_terminator(','));
    let app = axum::Router::new().nest_service("/admin", admin.router()?);
    tokio::spawn(axum::serve(tokio::net::TcpListener::bind(address).await?, app).into_future());

    let state = Arc::new(State { ledger: io::stdout() });
    let summary = consumer.run(move |turn| bill(Arc::clone(&state), turn)).await?;
    println!("handled {} records, and shut down", summary.records_done);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use procession::Record;

    async fn handle(turn: Turn) -> Result<(), BoxError> {
        bill(Arc::new(State { ledger: io::stdout() }), turn).await
    }

    #[tokio::test]
    async fn an_amount_must_be_a_number() {
        assert!(handle(Record::new("order-7", r#"{"cents":950}"#).into()).await.is_ok());
        assert!(handle(Record::new("order-7", r#"{"cents":"lots"}"#).into()).await.is_err());
    }

    #[tokio::test]
    async fn a_bad_amount_parks_only_its_order() -> Result<(), BoxError> {
        let cluster = rdkafka::mocking::MockCluster::new(1)?;
        // The mock has no admin API, so the service cannot create its topics there, or read their retention.
        for topic in ["orders", "billing-parked", "billing-controls", "billing-progress"] {
            cluster.create_topic(topic, 1, 1)?;
        }
        let options = KafkaLog::connect(cluster.bootstrap_servers(), "orders");
        let log = options.park_retention(Duration::MAX).await?;
        for (order, cents) in [("order-7", "null"), ("order-8", "950"), ("order-7", "200")] {
            log.producer().send(Record::new(order, format!(r#"{{"cents":{cents}}}"#))).await?;
        }
        let builder = log.subscribe_for_production("billing").await?;
        let summary = builder.until_end().run(handle).await?;
        assert_eq!((summary.records_done, summary.records_parked), (1, 2));
        Ok(())
    }
}
