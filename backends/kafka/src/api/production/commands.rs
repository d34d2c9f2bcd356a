//! The commands of Kafka's own tools that fix a topic or a permission.

use procession_core::production::shell_word;

use super::needs::{Misfit, Needs};
use crate::config::KafkaOptions;

pub(super) struct Commands {
    /// The options that name the brokers and the login.
    cluster: String,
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
            cluster: format!("--bootstrap-server {}{login}", shell_word(&settings.brokers)),
            principal: shell_word(&format!("User:{user}")),
        }
    }

    pub(super) fn create(&self, topic: &str, needs: &Needs) -> String {
        let mut words = vec![format!(
            "kafka-topics.sh {} --topic {topic} --create --if-not-exists --partitions {} --replication-factor {}",
            self.cluster,
            needs.partitions(),
            needs.replicas()
        )];
        words.extend(
            needs.properties().iter().map(|(name, value)| format!("--config {name}={value}")),
        );
        words.join(" ")
    }

    pub(super) fn alter(&self, topic: &str, misfits: &[Misfit]) -> String {
        let changes: Vec<_> =
            misfits.iter().map(|it| format!("{}={}", it.name, it.wanted)).collect();
        format!(
            "kafka-configs.sh {} --topic {topic} --alter --add-config {}",
            self.cluster,
            changes.join(",")
        )
    }

    /// `kind` is `topic` or `group`. Granting a permission again changes nothing.
    pub(super) fn allow(&self, kind: &str, names: &[&str], operations: &[&str]) -> String {
        let mut words = vec![format!("kafka-acls.sh {}", self.cluster)];
        words.extend(names.iter().map(|name| format!("--{kind} {}", shell_word(name))));
        words.push(format!("--add --allow-principal {}", self.principal));
        words.extend(operations.iter().map(|name| format!("--operation {name}")));
        words.join(" ")
    }
}
