//! The pool and the tables on SQLite.

#[path = "pipeline.rs"]
pub(crate) mod pipeline;

use std::path::Path;

use procession::BoxError;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePool, SqlitePoolOptions};

type Db = sqlx::Sqlite;

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS permit_events (
        id INTEGER PRIMARY KEY, case_id TEXT NOT NULL, activity TEXT NOT NULL, timestamp TEXT NOT NULL);
    CREATE TABLE IF NOT EXISTS effects (
        id INTEGER PRIMARY KEY, case_id TEXT NOT NULL, activity TEXT NOT NULL, timestamp TEXT NOT NULL)";

pub(crate) async fn connect(url: Option<&str>, dir: &Path) -> Result<SqlitePool, BoxError> {
    let options = match url {
        Some(url) => url.parse()?,
        None => SqliteConnectOptions::new().filename(dir.join("app.db")),
    };
    let options = options.create_if_missing(true).journal_mode(SqliteJournalMode::Wal);
    let path = options.get_filename().display().to_string();
    // SQLite has one writer, and its lock is not fair. The pool's queue is.
    let pool = SqlitePoolOptions::new().max_connections(1).connect_with(options).await;
    pool.map_err(|error| format!("cannot open {path}: {error}").into())
}
