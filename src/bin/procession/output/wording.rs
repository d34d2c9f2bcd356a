//! Renders the keys and remedies of the library's messages as the CLI accepts them.

use procession_core::{Remedy, Wording};

use super::names;

pub(crate) fn install() {
    Wording { key: |key| names::of_group(Some(key)), tenant: names::exact, remedy }.install();
}

const fn remedy(remedy: Remedy) -> &'static str {
    match remedy {
        Remedy::AbandonLetters => "--abandon-letters",
        Remedy::SkipCorruption => "`procession consume --skip-corruption`",
        // Several settings can extract the key, so `consume` appends the one that is in use.
        Remedy::OrderingKey => "the setting",
        Remedy::OrderPerKey => "`order = \"key\"`",
        Remedy::Tenants => "`tenant_separator`",
        Remedy::OAuthToken => "--oauth-command",
        Remedy::Router => {
            "-X partitioner=murmur2_random (Java), consistent_random (librdkafka) or fnv1a_random (Sarama)"
        }
        Remedy::Assignor => "`-X partition.assignment.strategy=NAME`",
        Remedy::ParkRetention => "--park-retention",
        Remedy::OneSubscription => "--subscription",
        _ => remedy.in_rust(),
    }
}
