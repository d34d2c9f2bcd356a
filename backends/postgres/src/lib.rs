//! PostgreSQL as a backend of procession: a log, an offset store and a membership on your own sqlx pool.

mod db;
mod schema;

pub use schema::{Migration, migrate, migrations};
