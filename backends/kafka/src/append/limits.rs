//! Size limits for sending, and the producer configuration that follows from them.

use procession_core::{LETTER_HEADER, Record};

use crate::config::{Config, Settings};

/// What brokers accept by default, and librdkafka's default `batch.size`.
pub(crate) const DEFAULT_BATCH_BYTES: usize = 1_000_000;
/// The limit where only the broker can tell whether a record fits. Above about 100 MB, brokers drop the connection
/// (`socket.request.max.bytes`) and readers cannot receive or decompress a batch (`receive.message.max.bytes`).
const UNCHECKED_BYTES_MAX: usize = 90 << 20;
/// The largest `message.max.bytes` that librdkafka accepts.
const CLIENT_BYTES_MAX: usize = 1_000_000_000;
/// The most that a batch of one record adds to its key, payload and headers.
pub(super) const BATCH_COST_BYTES: usize = 128;
/// Where the topic's limit is unknown, dead letters above this size are compressed.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// The size limits of one topic's producer. Brokers apply their limit after compression.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The topic's `max.message.bytes`, if known.
    topic_bytes: Option<usize>,
    /// librdkafka's `message.max.bytes`, which applies before compression.
    client_bytes: usize,
}

impl Limits {
    pub(crate) fn new(settings: &Settings, topic_bytes: Option<usize>) -> Self {
        let compresses = settings
            .get("compression.codec")
            .is_some_and(|codec| !codec.eq_ignore_ascii_case("none"));
        let bytes = match (topic_bytes, settings.message_bytes_max()) {
            (Some(topic), chosen) if !compresses => topic.min(chosen.unwrap_or(topic)),
            (_, Some(chosen)) => chosen,
            (topic, None) => topic.unwrap_or(0).max(UNCHECKED_BYTES_MAX),
        };
        Self { topic_bytes, client_bytes: bytes.min(CLIENT_BYTES_MAX) }
    }

    pub(crate) const fn record_bytes_max(self) -> usize {
        self.client_bytes.saturating_sub(BATCH_COST_BYTES)
    }

    /// Whether this is a dead letter that may fit only when compressed, as its source record may have.
    pub(super) fn needs_compression(self, record: &Record) -> bool {
        let fits = self.topic_bytes.unwrap_or(SMALL_BYTES_MAX).min(self.client_bytes);
        (fits + 1..=UNCHECKED_BYTES_MAX).contains(&(record.size_bytes() + BATCH_COST_BYTES))
            && record.headers().get(LETTER_HEADER).is_some()
    }

    pub(crate) fn config(self, settings: &Settings) -> Config {
        let fixed = [
            ("enable.idempotence", "true"),
            ("acks", "all"),
            // `Producer` bounds in-flight bytes. A full queue here could refuse one record and
            // accept its successor.
            ("queue.buffering.max.messages", "0"),
            ("queue.buffering.max.kbytes", "2147483647"),
            // librdkafka's minimum.
            ("message.max.bytes", &self.client_bytes.max(1000).to_string()),
        ];
        let mut config = settings.client(&[], &fixed);
        // A batch of many small records must fit the topic even if it does not compress.
        if let Ok(chosen) = settings.get("batch.size").map_or(Ok(DEFAULT_BATCH_BYTES), str::parse) {
            let fits = self.topic_bytes.unwrap_or(self.client_bytes).max(1);
            config.set("batch.size", chosen.min(fits).to_string());
        }
        config
    }

    /// Adapts `config` to records that [need compression](Self::needs_compression).
    pub(super) fn allow_compressed(self, config: &mut Config) {
        config.set("message.max.bytes", self.client_bytes.max(UNCHECKED_BYTES_MAX).to_string());
    }
}
