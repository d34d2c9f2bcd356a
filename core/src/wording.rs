//! The parts of a message that the library and the CLI print differently: keys, tenants and remedies.
//!
//! Errors and warnings carry them as values. They become text in many places, such as logs and the admin API, so the
//! [`Wording`] belongs to the process.

use std::fmt;
use std::sync::OnceLock;

use crate::ids::GroupKey;

static WORDING: OnceLock<Wording> = OnceLock::new();

/// A setting or action that fixes a fault, and has one name in Rust and another in the CLI. `Display` prints the name
/// from the installed [`Wording`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Remedy {
    /// Accepting the loss of parked records.
    AbandonLetters,
    /// Accepting the loss of damaged data in a file log.
    SkipCorruption,
    /// The setting that extracts the ordering key.
    OrderingKey,
    /// Ordering records per key.
    OrderPerKey,
    /// The setting that names a key's tenant.
    Tenants,
    /// The source of Kafka's OAuth tokens.
    OAuthToken,
    /// The assignment strategy of a Kafka consumer group.
    Assignor,
    /// Naming the partitioner of a Kafka topic.
    Router,
    /// Stating the retention of a dead-letter or park topic.
    ParkRetention,
    /// Selecting one of the subscriptions that share a dead-letter or park log.
    OneSubscription,
}

impl Remedy {
    /// Its name in the Rust API.
    #[must_use]
    pub const fn in_rust(self) -> &'static str {
        match self {
            Self::AbandonLetters => "`abandon_letters()`",
            Self::SkipCorruption => "`skip_corruption(true)`",
            Self::OrderingKey => "`ordering_key`",
            Self::OrderPerKey => "`Order::PerGroup`",
            Self::Tenants => "`ConsumerBuilder::tenant`",
            Self::OAuthToken => "`KafkaOptions::oauth_token`",
            Self::Assignor => "`KafkaOptions::protocol`",
            Self::Router => "`KafkaOptions::router`",
            Self::ParkRetention => "`KafkaOptions::park_retention`",
            Self::OneSubscription => "`Letters::of_subscription`",
        }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(WORDING.get().map_or_else(|| self.in_rust(), |it| (it.remedy)(*self)))
    }
}

/// How a program such as the CLI prints keys, tenants and remedies.
#[derive(Clone, Copy, Debug)]
pub struct Wording {
    /// Renders a key, without quotes.
    pub key: fn(&GroupKey) -> String,
    /// Renders a tenant, without quotes.
    pub tenant: fn(&GroupKey) -> String,
    /// Names a remedy.
    pub remedy: fn(Remedy) -> &'static str,
}

impl Wording {
    /// Applies this wording to all later messages of the process. Only the first call has an effect.
    pub fn install(self) {
        WORDING.get_or_init(|| self);
    }
}

pub(crate) fn key(key: &GroupKey) -> String {
    WORDING.get().map_or_else(|| key.to_string(), |it| (it.key)(key))
}

pub(crate) fn tenant(tenant: &GroupKey) -> String {
    WORDING.get().map_or_else(|| tenant.to_string(), |it| (it.tenant)(tenant))
}
