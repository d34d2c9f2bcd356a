//! The configuration of one client.

use std::sync::Arc;

use rdkafka::ClientConfig;
use rdkafka::config::{NativeClientConfig, RDKafkaLogLevel};
use rdkafka::error::KafkaResult;

use super::oauth::Tokens;
use crate::support::logging::log_level;

/// Properties, and the token provider that goes with them. Clients are created from it in `native`.
#[derive(Clone)]
pub(crate) struct Config {
    properties: ClientConfig,
    tokens: Option<Arc<Tokens>>,
}

impl Config {
    pub(crate) fn new(tokens: Option<Arc<Tokens>>) -> Self {
        let mut properties = ClientConfig::new();
        properties.set_log_level(log_level());
        Self { properties, tokens }
    }

    pub(crate) fn set(&mut self, name: &str, value: impl Into<String>) -> &mut Self {
        self.properties.set(canonical(name), value);
        self
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.properties.get(canonical(name))
    }

    /// Adds one of librdkafka's debug contexts, whose lines reach the log callback whatever `tracing` has enabled.
    pub(crate) fn debug(&mut self, context: &str) {
        let chosen = self.get("debug").filter(|chosen| !chosen.is_empty());
        let contexts = chosen.map_or_else(|| context.to_owned(), |it| format!("{it},{context}"));
        self.set("debug", contexts).properties.set_log_level(RDKafkaLogLevel::Debug);
    }

    /// The same without brokers, for a client that only validates its properties.
    pub(crate) fn offline(mut self) -> Self {
        self.properties.remove("bootstrap.servers");
        self
    }

    pub(crate) const fn properties(&self) -> &ClientConfig {
        &self.properties
    }

    pub(crate) fn create_native_config(&self) -> KafkaResult<NativeClientConfig> {
        self.properties.create_native_config()
    }

    pub(crate) fn tokens(&self) -> Option<Arc<Tokens>> {
        self.tokens.clone()
    }
}

/// One name for a property that has aliases. Properties reach librdkafka in hash order, so with two names it
/// would be random which value wins. Topic-level properties may also be prefixed with `topic.`.
pub(crate) fn canonical(name: &str) -> &str {
    match name.strip_prefix("topic.").unwrap_or(name) {
        "acks" | "request.required.acks" => "acks",
        "enable.auto.commit" | "auto.commit.enable" => "enable.auto.commit",
        "compression.codec" | "compression.type" => "compression.codec",
        "delivery.timeout.ms" | "message.timeout.ms" => "message.timeout.ms",
        "queue.buffering.max.ms" => "linger.ms",
        "metadata.broker.list" => "bootstrap.servers",
        "max.partition.fetch.bytes" => "fetch.message.max.bytes",
        "sasl.mechanisms" => "sasl.mechanism",
        short @ ("auto.offset.reset" | "partitioner" | "compression.level") => short,
        _ => name,
    }
}
