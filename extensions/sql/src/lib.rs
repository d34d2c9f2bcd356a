//! A transactional inbox, an outbox and timers for procession, on your own sqlx pool.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(feature = "_internal"),
    allow(
        dead_code,
        unnameable_types,
        unreachable_pub,
        unused_imports,
        reason = "the other crates of procession use more"
    )
)]
#![cfg_attr(
    not(any(feature = "postgres", feature = "sqlite")),
    allow(
        dead_code,
        unused_imports,
        unused_macros,
        reason = "without a database nothing implements `Database`"
    )
)]

mod abandoned;
#[cfg(all(feature = "postgres", feature = "_internal"))]
#[doc(hidden)]
pub mod backend;
#[cfg(all(feature = "postgres", not(feature = "_internal")))]
mod backend;
mod database;
mod errors;
mod inbox;
#[cfg(feature = "postgres")]
mod lingering;
mod outbox;
mod reconcile;
mod round_trip;
mod running;
mod runtime;
mod schema;
mod server;
mod session;
mod time;
mod versions;

pub use database::Database;
pub use errors::classify;
pub use inbox::{Inbox, InboxConsumer, InboxDelivery, InboxHandler, typed};
pub use outbox::{
    Due, HeldRecord, OUTBOX_SEQUENCE_HEADER, Outbox, OutboxStatus, Relay, RelaySummary,
    TIMER_HEADER, Timer, Timers,
};
#[cfg(feature = "_internal")]
#[doc(hidden)]
pub use outbox::{Overview, TimerOverview};
pub use reconcile::{Difference, DifferenceKind, Reconcile, ReconcileSummary};
pub use schema::{Migration, migrate, migrations};
pub use versions::{GapBuffer, VersionCheck, VersionGap, VersionHandler, Versions};
