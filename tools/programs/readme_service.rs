//! The README's program, whose handler posts each record to a sink. `tests/e2e/test_slow_calls.py` drives it, and checks
//! that it still configures its consumer as the README does.
//!
//! ```sh
//! readme_service kafka://BROKERS/TOPIC|POSTGRES_URL SUBSCRIPTION SINK_ADDRESS
//! ```

use std::env;

use procession::{BoxError, KafkaLog, PostgresLog, Turn, shutdown_signal};
use smol::io::{AsyncReadExt, AsyncWriteExt};
use smol::net::TcpStream;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().init();
    let (url, name) = (argument(1)?, argument(2)?);
    let builder = match url.strip_prefix("kafka://").and_then(|rest| rest.split_once('/')) {
        Some((brokers, topic)) => {
            KafkaLog::connect(brokers, topic).await?.subscribe_for_production(name).await?
        }
        None => PostgresLog::connect(&url).await?.subscribe_for_production(name).await?,
    };
    builder.concurrency(256).shutdown_on(shutdown_signal()).run(bill).await?;
    Ok(())
}

async fn bill(turn: Turn) -> Result<(), BoxError> {
    let mut sink = TcpStream::connect(argument(3)?).await?;
    let head = format!("POST / HTTP/1.0\r\ncontent-length: {}\r\n\r\n", turn.payload().len());
    sink.write_all(&[head.as_bytes(), turn.payload()].concat()).await?;
    let mut response = String::new();
    sink.read_to_string(&mut response).await?;
    match response.split(' ').nth(1) {
        Some("204") => Ok(()),
        _ => Err(format!("the sink answered {response:?}").into()),
    }
}

fn argument(position: usize) -> Result<String, BoxError> {
    Ok(env::args()
        .nth(position)
        .ok_or("expected a log, a subscription and the address of a sink")?)
}
