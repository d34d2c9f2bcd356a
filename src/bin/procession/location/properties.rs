//! The options for Kafka clients.

use std::path::PathBuf;

use clap::Args;

/// How the names of secret properties end.
pub(super) const SECRETS: [&str; 8] = [
    ".keystore.key",
    ".user.info",
    ".password",
    ".passphrase",
    ".client.secret",
    ".key.pem",
    ".jaas.config",
    ".oauthbearer.config",
];

/// Client properties. They apply to every Kafka location of the command, and not to file logs.
#[derive(Clone, Debug, Args)]
#[command(about = None, long_about = None)]
pub(crate) struct ClientArgs {
    /// Set a librdkafka property; repeatable, and overrides --properties
    #[arg(short = 'X', value_name = "NAME=VALUE", value_parser = property, display_order = 800)]
    pub(super) set: Vec<(String, String)>,
    /// Read properties from a file with one NAME=VALUE per line, such as the client.properties of Kafka's tools
    #[arg(long, value_name = "FILE", display_order = 801)]
    pub(super) properties: Option<PathBuf>,
    /// Log in to Kafka with the token that this shell command prints, alone or in JSON as `access_token`
    #[arg(long, value_name = "CMD", display_order = 802)]
    pub(super) oauth_command: Option<String>,
    /// The brokers' offset.metadata.max.bytes [default: 4096]
    #[arg(long, value_name = "BYTES", display_order = 803)]
    pub(crate) progress_bytes_max: Option<usize>,
    /// The command consumes, and has no setting that overrides `auto.offset.reset`.
    #[arg(skip)]
    pub(crate) starts_at_earliest: bool,
    /// The stated retention of the consumer's park and dead-letter topics.
    #[arg(skip)]
    pub(crate) park_retention: Option<std::time::Duration>,
    /// The log belongs to a subscription, as a park log does.
    #[arg(skip)]
    #[cfg_attr(not(feature = "kafka"), expect(dead_code, reason = "it concerns only topics"))]
    pub(super) is_for_own_log: bool,
}

impl ClientArgs {
    /// The same for a log that belongs to a subscription. `allow.auto.create.topics` does not apply to it, because the
    /// brokers' default retention deletes parked records.
    pub(crate) fn for_own_log(&self) -> Self {
        Self { is_for_own_log: true, ..self.clone() }
    }

    /// Whether any client option is given, which suggests that the cluster needs a login.
    pub(crate) const fn has_properties(&self) -> bool {
        self.properties.is_some() || self.oauth_command.is_some() || !self.set.is_empty()
    }

    /// Follows "run" before a suggested command. The options are not printed, because `-X` can contain a password.
    pub(crate) const fn reminder(&self) -> &'static str {
        if self.has_properties() { ", with the same options for Kafka" } else { "" }
    }
}

/// Whether the text contains a secret property and its value.
pub(crate) fn sets_secret(text: &str) -> bool {
    let mut rests = SECRETS.iter().flat_map(|name| text.split(name).skip(1));
    rests.any(|rest| rest.trim_start().starts_with(['=', ':']))
}

fn property(text: &str) -> Result<(String, String), &'static str> {
    // After another separator, the `=` is a part of the value, which may be a password.
    match text.split_once('=').filter(|(name, _)| !name.trim().contains([':', ' ', '\t', ','])) {
        Some((name, value)) if !name.trim().is_empty() => {
            Ok((name.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err("expected NAME=VALUE"),
    }
}
