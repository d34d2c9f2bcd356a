//! Connects to Kafka with the client options of the command line.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use procession::{ConsistentCrc32, ErrorKind, Fnv1a, KafkaLog, KafkaOptions, Protocol};

use super::properties::{ClientArgs, SECRETS, sets_secret};
use super::{java, oauth, properties_file};
use crate::error::CliError;

/// By broker list, so that the topics of a cluster share their token and their connections.
static CLUSTERS: Mutex<BTreeMap<String, KafkaOptions>> = Mutex::new(BTreeMap::new());

pub(super) async fn connect(
    brokers: &str,
    topic: &str,
    client: &ClientArgs,
) -> Result<KafkaLog, CliError> {
    if topic.contains(',') {
        return Err(format!("cannot open {topic:?}: only the source of `procession consume` can be several topics; name one").into());
    }
    options(brokers, topic, client)?.await.map_err(|e| match e.kind() {
        ErrorKind::NotFound => format!(
            "topic {topic:?} does not exist at {brokers}; correct the name, or create it with \
             `kafka-topics.sh --create`"
        )
        .into(),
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
    let mut options = with_properties(KafkaLog::connect(brokers, topic), client)?;
    if let Some(script) = client.oauth_command.clone() {
        options = options.oauth_token(move || oauth::fetch(&script));
    }
    if let Some(bytes) = client.progress_bytes_max {
        options = options.progress_bytes_max(bytes);
    }
    clusters.insert(brokers.to_owned(), options.clone());
    Ok(options)
}

/// The library has methods for some properties, and refuses values that disagree with them.
fn with_properties(mut options: KafkaOptions, client: &ClientArgs) -> Result<KafkaOptions, String> {
    let file = client.properties.as_deref().map(properties_file::read).transpose()?;
    let (mut last, mut has_java_login) = (BTreeMap::new(), false);
    for (name, value) in file.into_iter().flatten().chain(client.set.clone()) {
        // librdkafka repeats a value that it refuses.
        if sets_secret(&value) && !SECRETS.iter().any(|it| name.ends_with(it)) {
            return Err(format!(
                "the value of `{name}` contains another property; give each its own line or its own -X"
            ));
        }
        has_java_login |= name == java::JAAS;
        for (name, value) in java::convert(name, value)? {
            last.insert(name.trim_start_matches("topic.").to_owned(), value.to_ascii_lowercase());
            options = options.set(name, value);
        }
    }
    let get = |name| last.get(name).map(String::as_str);
    if has_java_login
        && get("security.protocol").is_some_and(|it| it.starts_with("sasl"))
        && get("sasl.mechanism").or_else(|| get("sasl.mechanisms")).is_none()
    {
        return Err("the login in `sasl.jaas.config` has no mechanism; set `sasl.mechanism` to PLAIN for PlainLoginModule, \
                    or to SCRAM-SHA-256 or SCRAM-SHA-512 for ScramLoginModule".to_owned());
    }
    options = match get("partitioner") {
        Some("consistent" | "consistent_random") => options.router(ConsistentCrc32),
        Some("fnv1a" | "fnv1a_random") => options.router(Fnv1a),
        _ => options,
    };
    Ok(match (get("group.protocol"), get("partition.assignment.strategy")) {
        (Some("consumer"), _) => options.protocol(Protocol::Consumer),
        (_, None | Some("cooperative-sticky")) => options,
        (_, Some(_)) => options.protocol(Protocol::Eager),
    })
}
