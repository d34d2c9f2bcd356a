//! Connects to Kafka with the client properties of the command line.

use procession::{ErrorKind, KafkaLog};

use super::properties::ClientArgs;
use crate::error::CliError;

pub(super) async fn connect(
    brokers: &str,
    topic: &str,
    client: &ClientArgs,
) -> Result<KafkaLog, CliError> {
    let mut options = KafkaLog::connect(brokers, topic);
    for (name, value) in client.read()? {
        options = options.set(name, value);
    }
    options.await.map_err(|e| match e.kind() {
        ErrorKind::NotFound => format!(
            "topic {topic:?} does not exist at {brokers}; correct the name, or create it with \
             `kafka-topics.sh --create`"
        )
        .into(),
        _ => e.into(),
    })
}
