//! The settings of a producer that follow from what the broker refuses. No I/O.

use rdkafka::error::RDKafkaErrorCode as Code;

use crate::config::{AUTO_CREATE, Config};

/// What a client changes in the configuration. It only moves forward, so the number of clients is bounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tuning {
    codec: Codec,
    /// An upper bound for `batch.size`.
    batch_bytes_max: usize,
    /// The topic is a dead-letter or park topic, which must not come back with the brokers' default retention.
    holds_letters: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Codec {
    /// The user's `compression.type`.
    Configured,
    /// A dead letter needs compression. Event Hubs accepts no other codec.
    Gzip,
    /// A dead letter was too large with gzip.
    Zstd,
    /// The broker has refused zstd.
    GzipOnly,
    /// The broker has refused gzip. Where the topic's limit is unknown, a dead letter may fit without it.
    Uncompressed,
}

/// A batch that the broker has refused.
#[derive(Clone, Copy, Debug)]
pub(super) struct RefusedBatch {
    pub(super) code: Code,
    pub(super) records: usize,
    /// Before compression.
    pub(super) bytes: usize,
    pub(super) needs_compression: bool,
}

impl Tuning {
    pub(super) const NONE: Self =
        Self { codec: Codec::Configured, batch_bytes_max: usize::MAX, holds_letters: false };
    pub(super) const FOR_LETTERS: Self = Self { holds_letters: true, ..Self::NONE };
    pub(super) const COMPRESSING: Self = Self { codec: Codec::Gzip, ..Self::NONE };

    /// Whether other settings may avoid a refusal with this code.
    pub(super) const fn concerns(code: Code) -> bool {
        is_about_size(code) || is_about_codec(code)
    }

    pub(super) fn and(self, other: Self) -> Self {
        Self {
            codec: self.codec.max(other.codec),
            batch_bytes_max: self.batch_bytes_max.min(other.batch_bytes_max),
            holds_letters: self.holds_letters || other.holds_letters,
        }
    }

    pub(super) const fn batch_bytes_max(self) -> usize {
        self.batch_bytes_max
    }

    /// Whether both differ at most in the size of batches.
    pub(super) fn has_client_of(self, other: Self) -> bool {
        Self { batch_bytes_max: other.batch_bytes_max, ..self } == other
    }

    /// The settings with which the records of `batch` may be accepted, if there are any.
    pub(super) fn after(self, batch: RefusedBatch) -> Option<Self> {
        let next = match self.codec {
            Codec::Zstd if is_about_codec(batch.code) => Self { codec: Codec::GzipOnly, ..self },
            Codec::Gzip | Codec::GzipOnly if is_about_codec(batch.code) => {
                Self { codec: Codec::Uncompressed, ..self }
            }
            _ if !is_about_size(batch.code) => self,
            // The topic's limit is unknown, or has been lowered.
            _ if batch.records > 1 => {
                Self { batch_bytes_max: (batch.bytes.min(self.batch_bytes_max) / 2).max(1), ..self }
            }
            Codec::Gzip if batch.needs_compression => Self { codec: Codec::Zstd, ..self },
            _ => self,
        };
        (next != self).then_some(next)
    }

    pub(super) fn apply(self, config: &Config) -> Config {
        let mut config = config.clone();
        if let Some(bytes) = config.get("batch.size").and_then(|it| it.parse::<usize>().ok()) {
            config.set("batch.size", bytes.min(self.batch_bytes_max).to_string());
        }
        if self.holds_letters {
            config.set(AUTO_CREATE, "false");
        }
        if self.codec == Codec::Uncompressed {
            config.set("compression.codec", "none");
        } else if self.codec != Codec::Configured {
            // A high level, because the result should be no larger than what the source's producer achieved.
            config.set("compression.codec", "zstd").set("compression.level", "9");
            // A dynamically linked librdkafka may lack zstd.
            if self.codec != Codec::Zstd || config.create_native_config().is_err() {
                config.set("compression.codec", "gzip");
            }
        }
        config
    }
}

const fn is_about_size(code: Code) -> bool {
    matches!(code, Code::MessageSizeTooLarge | Code::MessageBatchTooLarge)
}

const fn is_about_codec(code: Code) -> bool {
    matches!(
        code,
        Code::UnsupportedCompressionType | Code::UnsupportedForMessageFormat | Code::InvalidRequest
    )
}
