//! Compiles the Rust blocks of the manual: `cargo test --features full --doc`.

#[cfg(all(doctest, feature = "full"))]
mod manual {
    #[doc = include_str!("../README.md")]
    struct Readme;

    #[doc = include_str!("../docs/production.md")]
    struct Production;
    #[doc = include_str!("../docs/tutorial.md")]
    struct Tutorial;

    #[doc = include_str!("../docs/consuming.md")]
    struct Consuming;

    #[doc = include_str!("../docs/stream.md")]
    struct Stream;

    #[doc = include_str!("../docs/slots.md")]
    struct Slots;

    #[doc = include_str!("../docs/outputs.md")]
    struct Outputs;

    #[doc = include_str!("../docs/state.md")]
    struct State;

    #[doc = include_str!("../docs/inbox.md")]
    struct Inbox;

    #[doc = include_str!("../docs/outbox.md")]
    struct Outbox;

    #[doc = include_str!("../docs/timers.md")]
    struct Timers;

    #[doc = include_str!("../docs/versions.md")]
    struct Versions;

    #[doc = include_str!("../docs/spool.md")]
    struct Spool;

    #[doc = include_str!("../docs/failure.md")]
    struct Failures;

    #[doc = include_str!("../docs/personal-data.md")]
    struct PersonalData;

    #[doc = include_str!("../docs/kafka.md")]
    struct Kafka;

    #[doc = include_str!("../docs/hosted-kafka.md")]
    struct HostedKafka;

    #[doc = include_str!("../docs/postgres.md")]
    struct Postgres;

    #[doc = include_str!("../docs/resizing.md")]
    struct Resizing;

    #[cfg(unix)]
    #[doc = include_str!("../docs/sharing.md")]
    struct Sharing;

    #[doc = include_str!("../docs/bulk.md")]
    struct Bulk;

    #[doc = include_str!("../docs/hot-keys.md")]
    struct HotKeys;

    #[doc = include_str!("../docs/slow-handlers.md")]
    struct SlowHandlers;

    #[doc = include_str!("../docs/tenants.md")]
    struct Tenants;

    #[cfg(unix)]
    #[doc = include_str!("../docs/fixes-only.md")]
    struct FixesOnly;

    #[doc = include_str!("../docs/keys.md")]
    struct Keys;

    #[doc = include_str!("../docs/admin.md")]
    struct Admin;

    #[doc = include_str!("../docs/metrics.md")]
    struct Metrics;

    #[doc = include_str!("../docs/tracing.md")]
    struct Tracing;

    #[doc = include_str!("../docs/operations.md")]
    struct Operations;

    #[doc = include_str!("../docs/migrating.md")]
    struct Migrating;
}
