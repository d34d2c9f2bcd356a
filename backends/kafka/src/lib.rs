//! Kafka for procession: existing topics, in order per key, with more parallelism than partitions.
//!
//! ```text
//!  options.rs, settings.rs   how to reach a topic
//!  reserved.rs               properties that this crate sets itself
//!  config.rs, oauth.rs       one client's configuration; its OAuth tokens
//!  names.rs                  names that nothing can have
//!  log.rs                    the topic as a log
//!  topic.rs                  what the brokers say of it
//!  matching.rs               all topics of a pattern
//!  append/                   sending: one client, in the order of the calls
//!  read/                     reading at any place, without a group
//!  subscribe.rs              from a topic to its consumers
//!  member/                   members of a Kafka group
//!  store.rs, metadata.rs     progress in the commit metadata
//!  lag.rs                    how far a subscription is behind
//!  buffers.rs                the memory of what was read
//!  time.rs                   two times that Kafka's clients cannot say
//!  native/                   librdkafka where its safe wrapper does not reach
//!  router.rs                 where other clients send a key
//! ```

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
