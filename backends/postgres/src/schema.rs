//! Creates this crate's tables, and checks their version. The versions are apart from those of the inbox and outbox, so
//! releases without this backend ignore them.

use std::time::Duration;

use futures::FutureExt;
use procession_core::{Error, ErrorKind};
use procession_sql::backend::on_connection;
use sqlx::{Connection, Executor, PgConnection, PgPool};

use crate::db::{MIGRATE_HINT, failed};

/// Includes the wait for another process that migrates.
const MIGRATE_TIMEOUT: Duration = Duration::from_secs(120);

/// One step of the schema, for applications that run their own migrations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Migration {
    /// Its number, from 1.
    pub version: i64,
    /// The name of its file in this crate's `migrations` folder, without `.sql`.
    pub name: &'static str,
    /// Its statements, to be run in one transaction. They record the version in `procession_log_migrations`.
    pub sql: &'static str,
}

/// The migrations, in order. The name of every table and function starts with `procession_`.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    macro_rules! files {
        ($($name:literal),*) => {[$(($name, include_str!(concat!("../migrations/", $name, ".sql")))),*]};
    }
    let files = files!(
        "0001_logs",
        "0002_members",
        "0003_outputs",
        "0004_plain_tables",
        "0005_histories",
        "0006_idle",
        "0007_holds",
        "0008_controls",
        "0009_letters",
        "0010_restores"
    );
    (1..).zip(files).map(|(version, (name, sql))| Migration { version, name, sql }).collect()
}

/// Creates or upgrades the tables of logs, in the first schema of the `search_path`. Several processes may do so at
/// once. If the tables are up to date, nothing is written or locked.
///
/// Opening a log does this too. Call it yourself if the application's role may not create tables.
///
/// # Cancel safety
/// Cancel safe: either every step is applied or none.
///
/// # Errors
/// [`Version`](ErrorKind::Version) if a newer release has changed the tables in a way that this one cannot use; any
/// error of the database.
pub async fn migrate(pool: &PgPool) -> Result<(), Error> {
    let version = on_connection(pool, MIGRATE_TIMEOUT, |connection| upgrade(connection).boxed());
    accept("migrate the log tables", version.await.flatten()).map_err(|error| match error.kind() {
        ErrorKind::Denied => error.with_hint(
            "call `procession::postgres::migrate` as the owner of the tables, with the right to create in their schema",
        ),
        _ => error,
    })
}

/// Like [`migrate`], but fails with `NotFound` if the tables are missing.
pub(crate) async fn migrate_existing(pool: &PgPool) -> Result<(), Error> {
    let version = on_connection(pool, MIGRATE_TIMEOUT, |connection| version(connection).boxed());
    match version.await.flatten() {
        Ok(version) if (1..known()).contains(&version) => migrate(pool).await,
        version => accept("check the log tables", version),
    }
}

fn accept(operation: &'static str, version: sqlx::Result<i64>) -> Result<(), Error> {
    match version.map_err(|error| failed(operation.to_owned(), error))? {
        version if version > known() => Err(Error::new(ErrorKind::Version, operation)),
        version if version < known() => {
            Err(Error::new(ErrorKind::NotFound, operation).with_hint(MIGRATE_HINT))
        }
        _ => Ok(()),
    }
}

fn known() -> i64 {
    migrations().len() as i64
}

async fn upgrade(connection: &mut PgConnection) -> sqlx::Result<i64> {
    let applied = version(connection).await?;
    if applied >= known() {
        return Ok(applied);
    }
    if applied > 0 {
        tracing::warn!(
            target: "procession::postgres",
            "migrating the log tables from version {applied} to {}; a backup that starts meanwhile fails",
            known()
        );
    }
    // At a stricter level, the snapshot would be older than the lock. A frozen process must not keep the lock. The
    // number is "proclog" in ASCII.
    let begin = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '60s';
        SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = 0; SELECT pg_advisory_xact_lock(31651020126580583)";
    let mut transaction = connection.begin_with(begin).await?;
    let applied = version(&mut transaction).await?;
    for migration in migrations().into_iter().filter(|it| it.version > applied) {
        (&mut *transaction).execute(sqlx::raw_sql(migration.sql)).await?;
    }
    transaction.commit().await?;
    Ok(applied.max(known()))
}

/// The version in the first schema, or 0. Later migrations that only add do not count. No statement may fail for a
/// missing table, because that would abort the transaction.
async fn version(connection: &mut PgConnection) -> sqlx::Result<i64> {
    // Unlike `to_regclass`, this sees a table that was created while the transaction waited for the lock. Creating a
    // role's own schema must not hide the tables that it has used so far.
    let exists =
        "SELECT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE c.relname = 'procession_log_migrations' AND (n.nspname = current_schema()
            OR current_schema() = current_user AND n.nspname = ANY (current_schemas(false))))";
    if !sqlx::query_scalar::<_, bool>(exists).fetch_one(&mut *connection).await? {
        return Ok(0);
    }
    let newest = "SELECT coalesce(max(version), 0) FROM procession_log_migrations WHERE version <= $1 OR is_breaking";
    let version = sqlx::query_scalar(newest).bind(known()).fetch_one(&mut *connection).await?;
    if version == 0 {
        // The first migration records its version together with the table.
        connection.execute("SELECT procession_log_raise_emptied()").await?;
    }
    Ok(version)
}
