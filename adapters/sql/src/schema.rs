//! Creates this crate's tables, and checks their version.

use procession_core::{Error, ErrorKind};
use sqlx::Pool;

use crate::database::{Database, begin_write, by_dialect};
use crate::errors::{MIGRATE_HINT, failed};

/// One step of the schema, for applications that run their own migrations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Migration {
    /// Its number, from 1.
    pub version: i64,
    /// The name of its file in this crate's `migrations` folder, without `.sql`.
    pub name: &'static str,
    /// Its statements. They also record the version in `procession_migrations`.
    pub sql: &'static str,
}

/// The migrations for a database, in order. Every table's name starts with `procession_`.
#[must_use]
pub fn migrations<DB: Database>() -> Vec<Migration> {
    macro_rules! files {
        ($($name:literal),*) => {[$((
            $name,
            by_dialect::<DB>(
                include_str!(concat!("../migrations/postgres/", $name, ".sql")),
                include_str!(concat!("../migrations/sqlite/", $name, ".sql")),
            ),
        )),*]};
    }
    let files = files!(
        "0001_migrations",
        "0002_inbox",
        "0003_outbox",
        "0004_versions",
        "0005_leases",
        "0006_faster_statements"
    );
    (1..).zip(files).map(|(version, (name, sql))| Migration { version, name, sql }).collect()
}

/// Creates or upgrades the tables, in one transaction. Call it at every start; several processes may do so at once.
///
/// The versions are kept in `procession_migrations`, apart from those of the application. On PostgreSQL the tables
/// are in the first schema of the `search_path`. If they are up to date, nothing is written or locked.
///
/// # Cancel safety
/// Cancel safe: either every step is applied or none.
///
/// # Errors
/// [`Version`](ErrorKind::Version) if a newer release has migrated the tables; any error of the database.
pub async fn migrate<DB: Database>(pool: &Pool<DB>) -> Result<(), Error> {
    match check(pool).await {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        result => return result,
    }
    let apply = async {
        let mut transaction = begin_write(pool).await?;
        // The number is "procsql" in ASCII.
        DB::script(
            &mut transaction,
            by_dialect::<DB>("SELECT pg_advisory_xact_lock(31651020127039852)", "SELECT 1"),
        )
        .await?;
        let applied = version::<DB>(&mut transaction).await?;
        for migration in migrations::<DB>().iter().filter(|it| it.version > applied) {
            DB::script(&mut transaction, migration.sql).await?;
        }
        transaction.commit().await
    };
    apply.await.map_err(|error| failed("migrate procession's tables", error))?;
    check(pool).await
}

/// Fails with `NotFound` if the tables are missing or older than this release, and with `Version` if they are newer.
pub(crate) async fn check<DB: Database>(pool: &Pool<DB>) -> Result<(), Error> {
    const OPERATION: &str = "check procession's tables";
    let read = async { version::<DB>(&mut *pool.acquire().await?).await };
    let (found, known) = (read.await.map_err(|error| failed(OPERATION, error))?, known::<DB>());
    match found.cmp(&known) {
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Less => {
            Err(Error::new(ErrorKind::NotFound, OPERATION).with_hint(MIGRATE_HINT))
        }
        std::cmp::Ordering::Greater => Err(Error::new(ErrorKind::Version, OPERATION).with_hint(
            format!("they have version {found}, and this program knows only {known}; upgrade it"),
        )),
    }
}

/// The version of this release's tables.
pub(crate) fn known<DB: Database>() -> i64 {
    migrations::<DB>().len() as i64
}

/// The error for a statement that has changed nothing because it found a migration above [`known`]. Statements in
/// the application's transaction check that themselves, which saves a round trip.
pub(crate) fn newer<DB: Database>(operation: String) -> Error {
    Error::new(ErrorKind::Version, operation).with_hint(format!(
        "a newer release has migrated procession's tables, and this program knows only version {}; upgrade it",
        known::<DB>()
    ))
}

/// 0 if there are no tables. No statement may fail for that, because it would abort the transaction.
async fn version<DB: Database>(connection: &mut DB::Connection) -> sqlx::Result<i64> {
    let exists = by_dialect::<DB>(
        // Unlike `to_regclass`, this sees a table that was created while the transaction waited for the lock.
        "SELECT 1 FROM pg_tables WHERE tablename = 'procession_migrations' AND schemaname = ANY (current_schemas(false))",
        "SELECT 1 FROM sqlite_schema WHERE name = 'procession_migrations'",
    );
    if DB::fetch(connection, exists, &[]).await?.is_empty() {
        return Ok(0);
    }
    let rows = DB::fetch(connection, "SELECT max(version) FROM procession_migrations", &[]).await?;
    Ok(rows.first().map(|row| DB::int(row, 0)).transpose()?.flatten().unwrap_or(0))
}
