//! Creates this crate's tables, and checks their version. The versions are apart from those of the inbox and outbox, so
//! releases without this backend ignore them.

use std::time::Duration;

use futures::FutureExt;
use procession_core::{BoxFuture, Error, ErrorKind};
use procession_sql::backend::{END_WITH_CLIENT, on_connection};
use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection, PgPool};

use crate::db::{MIGRATE_HINT, Schema, failed};

/// Includes the wait for another process that migrates.
const MIGRATE_TIMEOUT: Duration = Duration::from_secs(120);

const CHECK: &str = "check the log tables";

/// The oldest tables in which this release can read logs: those of 0.1.3.
const READABLE: i64 = 9;

/// Excludes other migrators until the transaction ends. The number is "proclog" in ASCII.
pub(crate) const LOCK: &str = "pg_advisory_xact_lock(31651020126580583)";

/// The first schema of the search path that has the tables, whether this session is to use them, and whether they can
/// tell their version without any rows. A tenant's schema gets its own tables, but `public` and `"$user"` are on most
/// paths by default. Unlike `to_regclass`, this sees a table that was created while the transaction waited for the lock.
pub(crate) const FIND: &str = "SELECT nspname::TEXT, current_schema() IN (nspname, current_user, 'public') AS is_used,
        EXISTS (SELECT FROM pg_proc WHERE proname = 'procession_log_emptied_version' AND pronamespace = n.oid)
    FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relname = 'procession_log_migrations' AND nspname = ANY (current_schemas(false))
    ORDER BY array_position(current_schemas(false), nspname) LIMIT 1";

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
        "0010_restores",
        "0011_clients",
        "0012_slow_commits"
    );
    (1..).zip(files).map(|(version, (name, sql))| Migration { version, name, sql }).collect()
}

/// Creates or upgrades the tables of logs, in the first schema of the `search_path`. Several processes may do so at
/// once. If the tables are up to date, nothing is written or locked.
///
/// If the first schema is `public` or `"$user"`, and only a later one has the tables, those are used.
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
    migrate_boxed(pool).await.map(drop)
}

#[inline(never)]
fn migrate_boxed(pool: &PgPool) -> BoxFuture<'_, Result<Schema, Error>> {
    Box::pin(async move {
        let installed = on_connection(pool, MIGRATE_TIMEOUT, |connection| {
            async move { Installed::find(upgrade(connection).await?, connection).await }.boxed()
        });
        accept("migrate the log tables", installed.await.flatten()).map_err(|error| match error.kind() {
            ErrorKind::Denied => error.with_hint(
                "run `procession migrate` or call `procession::postgres::migrate` as the owner of the tables, with the right to create in their schema",
            ),
            _ => error,
        })
    })
}

/// Like [`migrate`], but it does not hide the tables of a dedicated schema, whose consumers would miss all later sends.
pub(crate) async fn migrate_for_log(pool: &PgPool) -> Result<Schema, Error> {
    let tables = on_connection(pool, MIGRATE_TIMEOUT, |connection| find(connection).boxed());
    match tables.await.flatten().map_err(|error| failed(CHECK.to_owned(), error))? {
        Some(Tables { schema, is_used: false, .. }) if schema != "public" => {
            Err(Error::new(ErrorKind::Config, "create the log tables").with_hint(format!(
                "they would hide those in schema {schema:?}; put that first on the `search_path` of this connection, or \
                 create separate tables with `procession migrate` or `procession::postgres::migrate`"
            )))
        }
        _ => migrate_boxed(pool).await,
    }
}

/// Like [`migrate`], but fails with `NotFound` if the tables are missing.
pub(crate) async fn migrate_existing(pool: &PgPool) -> Result<Schema, Error> {
    let installed = installed(pool).await?;
    match installed.version {
        version if (1..known()).contains(&version) => migrate_boxed(pool).await,
        _ => accept(CHECK, Ok(installed)),
    }
}

/// Fails unless logs can be read without a migration.
pub(crate) async fn check_readable(pool: &PgPool) -> Result<Schema, Error> {
    let installed = installed(pool).await?;
    match installed.version {
        version if (1..READABLE).contains(&version) => Err(Error::new(ErrorKind::Version, CHECK).with_hint(
            "they are older than version 0.1.3, and reading does not upgrade them; run `procession migrate` as their owner",
        )),
        version if (READABLE..known()).contains(&version) => Ok(installed.schema),
        _ => accept(CHECK, Ok(installed)),
    }
}

/// The version of the tables, or 0.
pub(crate) async fn applied(pool: &PgPool) -> Result<i64, Error> {
    Ok(installed(pool).await?.version)
}

/// The tables as one connection sees them. Another of the pool may have a different `search_path`.
struct Installed {
    version: i64,
    schema: Schema,
}

impl Installed {
    async fn find(version: i64, connection: &mut PgConnection) -> sqlx::Result<Self> {
        let schema = find(connection).await?.map(|tables| Schema::named(&tables.schema));
        Ok(Self { version, schema: schema.unwrap_or_default() })
    }
}

async fn installed(pool: &PgPool) -> Result<Installed, Error> {
    let installed = on_connection(pool, MIGRATE_TIMEOUT, |connection| {
        async move { Installed::find(version(connection).await?, connection).await }.boxed()
    });
    installed.await.flatten().map_err(|error| failed(CHECK.to_owned(), error))
}

fn accept(operation: &'static str, installed: sqlx::Result<Installed>) -> Result<Schema, Error> {
    let installed = installed.map_err(|error| failed(operation.to_owned(), error))?;
    match installed.version {
        version if version > known() => Err(Error::new(ErrorKind::Version, operation)),
        version if version < known() => {
            Err(Error::new(ErrorKind::NotFound, operation).with_hint(MIGRATE_HINT))
        }
        _ => Ok(installed.schema),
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
    } else if let Some(Tables { schema, is_used: false, .. }) = find(connection).await? {
        tracing::warn!(
            target: "procession::postgres",
            "creating log tables in the first schema of the `search_path`; sessions with this path will no longer reach \
             the logs in schema {schema:?}"
        );
    }
    // At a stricter level, the snapshot would be older than the lock. A frozen process must not keep the lock.
    let begin = format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '60s';
        SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = 0; {END_WITH_CLIENT}; SELECT {LOCK}"
    );
    let mut transaction = connection.begin_with(AssertSqlSafe(begin)).await?;
    let applied = version(&mut transaction).await?;
    // One message with the commit, so that a client that freezes keeps no table locked.
    let missing = migrations().into_iter().filter(|it| it.version > applied);
    let script: String = missing.map(|it| it.sql).chain(["COMMIT AND CHAIN"]).collect();
    (&mut *transaction).execute(sqlx::raw_sql(AssertSqlSafe(script))).await?;
    transaction.commit().await?;
    Ok(applied.max(known()))
}

/// A row of [`FIND`].
struct Tables {
    schema: String,
    is_used: bool,
    tells_emptied_version: bool,
}

async fn find(connection: &mut PgConnection) -> sqlx::Result<Option<Tables>> {
    let row: Option<(String, bool, bool)> = sqlx::query_as(FIND).fetch_optional(connection).await?;
    Ok(row.map(|(schema, is_used, tells_emptied_version)| Tables {
        schema,
        is_used,
        tells_emptied_version,
    }))
}

/// The version of the tables, or 0. Later migrations that only add do not count. No statement may fail for a missing
/// table, because that would abort the transaction.
async fn version(connection: &mut PgConnection) -> sqlx::Result<i64> {
    let Some(tables) = find(connection).await?.filter(|it| it.is_used) else { return Ok(0) };
    // The first migration records its version together with the table, so only emptied tables have none.
    if let Some(version) = recorded_version(connection).await? {
        return Ok(version);
    }
    if !tables.tells_emptied_version {
        connection.execute("SELECT procession_log_raise_emptied()").await?;
    }
    let emptied = "SELECT least(procession_log_emptied_version(), $1)";
    match sqlx::query_scalar(emptied).bind(known()).fetch_one(&mut *connection).await {
        // The function also fails if another process has refilled the tables meanwhile.
        Err(error) => recorded_version(connection).await.ok().flatten().ok_or(error),
        found => found,
    }
}

async fn recorded_version(connection: &mut PgConnection) -> sqlx::Result<Option<i64>> {
    let newest =
        "SELECT max(version) FROM procession_log_migrations WHERE version <= $1 OR is_breaking";
    sqlx::query_scalar(newest).bind(known()).fetch_one(connection).await
}
