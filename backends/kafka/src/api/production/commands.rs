//! The commands of Kafka's own tools that fix a topic.

use procession_core::production::shell_word;

use super::needs::{Misfit, Needs};
use crate::config::KafkaOptions;

pub(super) struct Commands {
    /// The options that name the brokers, the login and the topic.
    target: String,
    principal: String,
}

impl Commands {
    pub(super) fn new(options: &KafkaOptions) -> Self {
        let settings = &options.settings;
        let is_secure = |protocol: &str| !protocol.eq_ignore_ascii_case("plaintext");
        let needs_login =
            settings.tokens.is_some() || settings.get("security.protocol").is_some_and(is_secure);
        let login = if needs_login { " --command-config admin.properties" } else { "" };
        // Under other mechanisms, the user name is often an API key, and not the principal.
        let is_scram = settings.get("sasl.mechanism").is_some_and(|it| it.starts_with("SCRAM"));
        let user = settings.get("sasl.username").filter(|_| is_scram).unwrap_or("NAME");
        Self {
            target: format!(
                "--bootstrap-server {}{login} --topic {}",
                shell_word(&settings.brokers),
                options.topic
            ),
            principal: shell_word(&format!("User:{user}")),
        }
    }

    pub(super) fn create(&self, needs: &Needs) -> String {
        let mut words = vec![format!(
            "kafka-topics.sh {} --create --if-not-exists --partitions {} --replication-factor {}",
            self.target,
            needs.partitions(),
            needs.replicas()
        )];
        words.extend(
            needs.properties().iter().map(|(name, value)| format!("--config {name}={value}")),
        );
        words.join(" ")
    }

    pub(super) fn alter(&self, misfits: &[Misfit]) -> String {
        let changes: Vec<_> =
            misfits.iter().map(|it| format!("{}={}", it.name, it.wanted)).collect();
        format!("kafka-configs.sh {} --alter --add-config {}", self.target, changes.join(","))
    }

    pub(super) fn allow(&self) -> String {
        format!(
            "kafka-acls.sh {} --add --allow-principal {} --operation Read --operation Write --operation \
             DescribeConfigs",
            self.target, self.principal
        )
    }
}
