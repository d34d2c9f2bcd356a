//! The Kafka backend of `procession`: processes existing topics in order per key, with more
//! parallelism than partitions.
//!
//! Start with [`KafkaLog::connect`], which returns the [`KafkaOptions`] to configure and await.
//! Then call [`KafkaLog::subscribe`] to consume or [`KafkaLog::producer`] to send.
//!
//! The crate builds librdkafka and runs its clients on background threads, so it works with any
//! async runtime. It logs through `tracing`, with the target `procession::kafka`.

mod append;
mod buffers;
mod clock;
mod config;
mod context;
mod errors;
mod inquiry;
mod known;
mod lag;
mod log;
mod matching;
mod member;
mod metadata;
mod mirror;
mod names;
mod native;
mod oauth;
mod options;
mod read;
mod reserved;
mod router;
mod settings;
mod store;
mod subscribe;
mod time;
mod topic;

pub use log::KafkaLog;
pub use oauth::OAuthToken;
pub use options::{KafkaOptions, Protocol};
pub use router::{ConsistentCrc32, Fnv1a, Murmur2};
pub use store::KafkaStore;
