//! Connects to Kafka with the client options of the command line.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use procession::kafka::{Fnv1a, KafkaOptions, Protocol};
use procession::{ConsistentCrc32, ErrorKind, KafkaLog};

use super::java::{self, Converted};
use super::properties::ClientArgs;
use super::{oauth, properties_file};
use crate::error::CliError;
use crate::output::{info, logging};

/// By broker list, so that the topics of a cluster share their token and their connections.
static CLUSTERS: Mutex<BTreeMap<String, KafkaOptions>> = Mutex::new(BTreeMap::new());

pub(super) async fn connect(
    brokers: &str,
    topic: &str,
    client: &ClientArgs,
) -> Result<KafkaLog, CliError> {
    if topic.contains(',') {
        return Err(format!("cannot open {topic:?}: only `consume`, `init` and `status` take several topics; name one").into());
    }
    let mut options = options(brokers, topic, client)?;
    if client.is_for_own_log {
        options = options.set("allow.auto.create.topics", "false");
    }
    options.await.map_err(|e| match e.kind() {
        ErrorKind::NotFound => CliError::reworded(ErrorKind::NotFound, format!(
            "topic {topic:?} does not exist at {brokers}; correct the name, or create it with \
             `kafka-topics.sh --create`; to create a park topic, run `procession init` on its source topic"
        )),
        _ => e.into(),
    })
}

pub(crate) fn options(
    brokers: &str,
    topic: &str,
    client: &ClientArgs,
) -> Result<KafkaOptions, CliError> {
    let mut clusters = CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(options) = clusters.get(brokers) {
        return Ok(options.clone().topic(topic));
    }
    let file = client.properties.as_deref().map(properties_file::read).transpose()?;
    let given: Vec<_> = file.into_iter().flatten().chain(client.set.clone()).collect();
    let converted = java::convert(&given, brokers, client);
    let all_brokers = converted.brokers.as_deref().unwrap_or(brokers);
    let mut options = with_properties(KafkaLog::connect(all_brokers, topic), &converted)?;
    if let Some(script) = client.oauth_command.clone() {
        options = options.oauth_token(move || oauth::fetch(&script, &converted.token_extensions));
    }
    if let Some(bytes) = client.progress_bytes_max {
        options = options.progress_bytes_max(bytes);
    }
    if let Some(time) = client.park_retention {
        options = options.park_retention(time);
    }
    clusters.insert(brokers.to_owned(), options.clone());
    Ok(options)
}

/// The library has methods for some properties, and refuses values that disagree with them.
fn with_properties(
    mut options: KafkaOptions,
    converted: &Converted,
) -> Result<KafkaOptions, String> {
    let [partitioner, protocol, assignor] =
        ["partitioner", "group.protocol", "partition.assignment.strategy"]
            .map(|it| converted.get(it));
    options = match partitioner.as_deref() {
        Some("consistent" | "consistent_random") => options.router(ConsistentCrc32),
        Some("fnv1a" | "fnv1a_random") => options.router(Fnv1a),
        _ => options,
    };
    options = match (protocol.as_deref(), assignor.as_deref()) {
        (Some("consumer"), _) => options.protocol(Protocol::Consumer),
        (_, None | Some("cooperative-sticky")) => options,
        (_, Some(_)) => options.protocol(Protocol::Eager),
    };
    for (name, value) in &converted.properties {
        options = options.set(name, value);
    }
    let mut refused = converted.refused.clone();
    for (name, error) in options.refused_properties() {
        let advice = java::advice(&name).map(|it| format!("`{name}`: {it}"));
        refused.push(advice.unwrap_or_else(|| error.to_string()));
    }
    if !refused.is_empty() {
        return Err(format!("cannot use these Kafka properties:\n  {}", refused.join("\n  ")));
    }
    if !converted.unused.is_empty() {
        info(&format!("these Kafka properties are not used: {}", converted.unused.join(", ")));
    }
    if converted.get("debug").is_some_and(|it| !it.is_empty()) {
        logging::debug_kafka();
    }
    Ok(options)
}
