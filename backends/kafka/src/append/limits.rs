//! Size limits for sending, and the producer configuration that follows from them.

use std::time::Duration;

use procession_core::{LETTER_HEADER, Record};

use super::backlog::Batching;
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

    /// Reads the properties that [`leave_batching_to_us`] turns off. The defaults are librdkafka's.
    pub(super) fn batching(self, config: &Config) -> Batching {
        let number = |name, default: f64| {
            let chosen = config.get(name).and_then(|value| value.trim().parse().ok());
            chosen.filter(|value| (0.0..=f64::from(i32::MAX)).contains(value)).unwrap_or(default)
        };
        let millis = |name, default| Duration::from_secs_f64(number(name, default) / 1000.0);
        let bytes = number("batch.size", DEFAULT_BATCH_BYTES as f64) as usize;
        Batching {
            linger: millis("linger.ms", 5.0),
            records_max: (number("batch.num.messages", 10_000.0) as usize).max(1),
            bytes_max: bytes.min(self.client_bytes).saturating_sub(BATCH_COST_BYTES),
            timeout: Some(millis("message.timeout.ms", 300_000.0)).filter(|it| !it.is_zero()),
        }
    }
}

/// Makes a client send whatever it is given for a partition at once, in one request, and retry it for ever. Its own
/// limits and timeout would split a batch, of which the first part could fail and the second be stored.
pub(super) fn leave_batching_to_us(mut config: Config) -> Config {
    config
        .set("linger.ms", "0")
        .set("batch.num.messages", "1000000")
        .set("batch.size", CLIENT_BYTES_MAX.to_string())
        .set("message.max.bytes", CLIENT_BYTES_MAX.to_string())
        .set("message.timeout.ms", "0");
    config
}
