//! PostgreSQL as a backend of procession: a log, an offset store and a membership on your own sqlx pool.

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

mod api;
mod controls;
mod db;
mod fenced;
mod history;
mod holds;
mod log;
mod log_impl;
mod members;
mod options;
mod per_pool;
mod production;
mod schema;
#[cfg(feature = "_internal")]
#[doc(hidden)]
pub mod setup;
#[cfg(not(feature = "_internal"))]
mod setup;
mod store;
mod transactions;
mod url;

pub use api::PostgresLog;
pub use holds::{Holds, RetentionHold, VacuumHold};
pub use options::PostgresOptions;
pub use schema::{Migration, migrate, migrations};
pub use store::PostgresStore;
