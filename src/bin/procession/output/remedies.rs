//! Replaces the Rust API in the messages that have no `Remedy` yet.

const REMEDIES: &[(&str, &str)] = &[
    ("`abandon_letters()`", "--abandon-letters"),
    ("`ConsumerBuilder::out_of_range`", "`out_of_range`"),
    ("configure that log;", "name that log again, with --park or in the configuration;"),
    ("`OffsetStore::forget`", "`procession seek --to earliest`"),
    ("`KafkaStore::forget`", "`procession seek --to earliest`"),
    ("`Letters::show_all` or ", ""),
    ("`KafkaOptions::protocol`", "`-X partition.assignment.strategy=NAME`"),
    ("`Protocol::Consumer`", "`group.protocol=consumer`"),
    ("the `oauth_token` provider", "--oauth-command"),
];

pub(crate) fn translate(message: &str) -> String {
    let mut message = message.to_owned();
    for (rust, cli) in REMEDIES {
        if message.contains(rust) {
            message = message.replace(rust, cli);
        }
    }
    message
}
