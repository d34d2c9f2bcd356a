//! Replaces the Rust API in the library's messages with the options, settings and commands of the CLI.
//!
//! `tests/cli/remedies.rs` fails if a message needs another entry.

/// Applied in order. No result contains a phrase that is replaced, so a message can be translated twice.
pub(crate) const REMEDIES: &[(&str, &str)] = &[
    // Settings of the consumer.
    ("`abandon_letters()`", "--abandon-letters"),
    ("`until_end`", "--until-end"),
    ("`budget`", "`budget_records` and `budget_bytes`"),
    ("`ConsumerBuilder::controls`", "the setting `controls`"),
    ("`ConsumerBuilder::start`", "the settings `start`"),
    ("`ConsumerBuilder::out_of_range`", "`out_of_range`"),
    ("`OutOfRange::Latest`", "`out_of_range = \"latest\"`"),
    ("`ConsumerBuilder::tenant`", "`tenant_separator`, or a tenant function in Rust"),
    (
        "`tenant` and `keep_newest` require `Order::PerGroup` and the default executor",
        "`tenant_separator` requires `order = \"key\"`",
    ),
    ("`tenant`, `park_when_full`", "`tenant_separator`, `park_when_full`"),
    ("no tenants; set `tenant`", "no tenants; set `tenant_separator`"),
    ("`tenant` function", "tenant function"),
    ("`Cascade`, `Park` and", "cascading, parking and"),
    ("`Order::PerGroup`", "`order = \"key\"`"),
    ("`Policy::DeadLetter`", "the dead-letter policy"),
    ("`Retry::attempts`", "`retry_attempts`"),
    ("`min_groups`", "`circuit_breaker_min_groups`"),
    ("`probe_every`", "`circuit_breaker_probe_every`"),
    ("`give_up_after`", "`circuit_breaker_give_up_after`"),
    (", `batch` or a faster", " or a faster"),
    (" or `batch`", ""),
    ("call `pause_tenant`", "run `procession admin pause --tenant`"),
    // Progress and dead letters.
    ("configure that log;", "name that log again, with --park or in the configuration;"),
    ("`OffsetStore::forget`", "`procession seek --to earliest`"),
    ("`KafkaStore::forget`", "`procession seek --to earliest`"),
    ("`Letters::show_all` or ", ""),
    (", `procession admin` or `Handle::letters`", " or `procession admin`"),
    ("`remove_subscription` or ", ""),
    (
        "call `SubscriptionOffsets::new(name, log, store)` with the store that it will use",
        "use `procession admin seek` or `procession admin skip` while it runs",
    ),
    ("seek with `forget`", "seek with --forget"),
    ("record's with `log`", "record's with --log"),
    ("set `log`", "pass --log"),
    ("omit `forget`", "omit --forget"),
    // Kafka.
    (
        "pass the brokers to `KafkaLog::connect`",
        "remove it, and name the brokers in kafka://HOST:PORT/TOPIC",
    ),
    (
        "the group id is the subscription name given to `KafkaLog::subscribe`",
        "remove it, and pass the group id as --subscription",
    ),
    (
        "use `KafkaOptions::protocol` instead",
        "use `group.protocol=consumer` without an assignor, or `group.protocol=classic` with cooperative-sticky, range or roundrobin",
    ),
    ("`KafkaOptions::protocol`", "`-X partition.assignment.strategy=NAME`"),
    ("`Protocol::Consumer`", "`group.protocol=consumer`"),
    (
        "use `KafkaOptions::router` instead",
        "use murmur2_random (Java), consistent_random (librdkafka) or fnv1a_random (Sarama)",
    ),
    (
        "use `ConsumerBuilder::exactly_once`, which chooses the id",
        "remove it, because the CLI uses no transactions",
    ),
    (
        "use `ProducerBuilder::bytes_in_flight_max` instead",
        "remove it, because the CLI limits the records in flight",
    ),
    ("`Handle` and `KafkaLog::lag`", "--admin or `procession status`"),
    ("in `KafkaOptions::oauth_token`", "with --oauth-command"),
    ("`KafkaOptions::oauth_token`", "--oauth-command"),
    ("the `oauth_token` provider", "--oauth-command"),
    ("`oauth_token`", "--oauth-command"),
    ("`KafkaOptions::progress_bytes_max`", "--progress-bytes-max"),
    (", or call `KafkaOptions::create`", " with `kafka-topics.sh --create`"),
    ("call `matching` again", "run the command again"),
    (", or `matching`", ", or list the topics instead of --pattern"),
    ("within `connect_within`", "in time"),
    // File logs and PostgreSQL.
    (
        "set `absent_key` to accept such records, or skip this one",
        "drop it with `procession skip`, set `order = \"partition\"`, or set `absent_key` to run it out of order",
    ),
    ("open with `skip_corruption(true)`", "run `procession consume` with --skip-corruption"),
    ("`subscriptions()`", "`procession status`"),
    (", or call `remove_subscription_by_force`", ""),
    ("raise `record_bytes_max` or store", "store"),
    (", or lower `segment_bytes` or the retention limits", ""),
    ("; `socket(false)` turns this warning off", ""),
    ("raise `lease`", "give it more CPU time"),
    // rustls.
    (
        "Other(OtherError(CaUsedAsEndEntity))",
        "the server's certificate is marked as a CA, which is the default of `openssl req -x509`; create it again with `-addext basicConstraints=critical,CA:FALSE`",
    ),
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
