//! Creates this crate's tables, and checks their version.
//!
//! A migration that older releases cannot work with is recorded in `procession_migrations`, where they refuse it. One
//! that only adds is recorded in `procession_additions`, where they ignore it.

use std::time::Duration;

use procession_core::{Error, ErrorKind};
use sqlx::{AssertSqlSafe, Connection, Pool};

use crate::database::{Database, by_dialect};
use crate::errors::{MIGRATE_HINT, failed};
use crate::session::Session;

/// The newest version in `procession_migrations` that this release can work with.
pub(crate) const COMPATIBLE: i64 = 6;

/// Includes the wait for another process that migrates.
const MIGRATE_TIMEOUT: Duration = Duration::from_secs(120);

/// PostgreSQL 13 lacks the setting, and a server on Windows refuses it.
pub(crate) const END_WITH_CLIENT: &str =
    "DO $$ BEGIN SET LOCAL client_connection_check_interval = '250ms';
    EXCEPTION WHEN undefined_object OR invalid_parameter_value THEN NULL; END $$";

/// Records the versions of tables that were truncated, or restored without their data. Migration 11 adds this column.
const RECORD_EMPTIED: &str = "DO $$ BEGIN
    IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('procession_inbox_partitions') AND attname = 'host_epoch') THEN
        INSERT INTO procession_migrations SELECT generate_series(1, 6) ON CONFLICT (version) DO NOTHING;
        INSERT INTO procession_additions SELECT generate_series(7, 11) ON CONFLICT (version) DO NOTHING;
    END IF; END $$";

/// One step of the schema, for applications that run their own migrations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Migration {
    /// Its number, from 1.
    pub version: i64,
    /// The name of its file in this crate's `migrations` folder, without `.sql`.
    pub name: &'static str,
    /// Its statements. They also record the version: in `procession_additions` if the previous release can still
    /// use the tables, and otherwise in `procession_migrations`.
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
        "0006_faster_statements",
        "0007_additions",
        "0008_inbox_digests",
        "0009_timers",
        "0010_sequences",
        "0011_hosts"
    );
    (1..).zip(files).map(|(version, (name, sql))| Migration { version, name, sql }).collect()
}

/// Creates or upgrades the tables, in one transaction. Call it at every start; several processes may do so at once.
///
/// The versions are kept in `procession_migrations` and `procession_additions`, apart from those of the application.
/// If the tables are up to date, nothing is written or locked. Migrations that only add do not disturb the processes of
/// an older release, which can also restart.
/// After an incompatible migration, their `enqueue`, version checks, inboxes and relays fail with
/// `Version`.
///
/// # Schemas
/// On PostgreSQL the tables are in the first schema of the `search_path`, even if a later one has such tables too. If the
/// first is `public`, the later ones are used. They are also used, with a warning, if they may hold this pool's data:
///
/// - They held data before migration 7, and the first schema already existed then.
/// - The current role owns them, and the first schema is that role's `"$user"`.
///
/// To give such a schema its own tables, call this once with only that schema on the `search_path`.
///
/// # Cancel safety
/// Cancel safe: either every step is applied or none.
///
/// # Errors
/// [`Version`](ErrorKind::Version) if a newer release has changed the tables incompatibly; any error of the database.
pub async fn migrate<DB: Database>(pool: &Pool<DB>) -> Result<(), Error> {
    let run = async {
        let mut session = Session::acquire(pool).await?;
        session.run_within(MIGRATE_TIMEOUT, |connection| upgrade::<DB>(connection)).await
    };
    run.await.map_err(|error| failed("migrate procession's tables", error))?;
    check(pool).await
}

/// Fails with `NotFound` if the tables are missing or older than this release, and with `Version` if it cannot use them.
pub(crate) async fn check<DB: Database>(pool: &Pool<DB>) -> Result<(), Error> {
    check_on(Session::acquire(pool).await).await
}

/// Like [`check`], on the result of acquiring a session.
pub(crate) async fn check_on<DB: Database>(
    session: sqlx::Result<Session<DB>>,
) -> Result<(), Error> {
    const OPERATION: &str = "check procession's tables";
    let read = async {
        let mut session = session?;
        let version = session.run(|connection| async move {
            let tables = find::<DB>(connection).await?;
            version::<DB>(connection, tables.as_ref()).await
        });
        version.await
    };
    let Version { required, applied } = read.await.map_err(|error| failed(OPERATION, error))?;
    if required > COMPATIBLE {
        return Err(Error::new(ErrorKind::Version, OPERATION).with_hint(format!(
            "they have version {required}, which this program cannot use; upgrade it"
        )));
    }
    match applied < known::<DB>() {
        true => Err(Error::new(ErrorKind::NotFound, OPERATION).with_hint(MIGRATE_HINT)),
        false => Ok(()),
    }
}

/// The error for a statement that has changed nothing because it found a migration above [`COMPATIBLE`]. Statements in
/// the application's transaction check that themselves, which saves a round trip.
pub(crate) fn newer(operation: String) -> Error {
    Error::new(ErrorKind::Version, operation).with_hint(
        "a newer release has changed procession's tables, and this program cannot use them; upgrade it",
    )
}

/// The tables that unqualified names refer to.
struct Tables {
    schema: String,
    has_additions: bool,
    place: Place,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Or in a later one, if the first is `public`.
    FirstSchema,
    /// In a later schema of the search path, and created by this role before it had a schema.
    OfThisRole,
    LaterSchema,
    /// In a later schema, where this role cannot read them.
    Unreadable,
}

#[derive(Default)]
struct Version {
    /// The newest migration that a release must know.
    required: i64,
    applied: i64,
}

fn known<DB: Database>() -> i64 {
    migrations::<DB>().len() as i64
}

async fn upgrade<DB: Database>(connection: &mut DB::Connection) -> sqlx::Result<()> {
    let (mut tables, mut is_own) = find_own::<DB>(connection).await?;
    if !is_own || version::<DB>(connection, tables.as_ref()).await?.applied < known::<DB>() {
        // At a stricter level, the snapshot would be older than the lock, and miss the work of its previous holder.
        let begin = by_dialect::<DB>("BEGIN ISOLATION LEVEL READ COMMITTED", "BEGIN IMMEDIATE");
        let mut transaction = connection.begin_with(begin).await?;
        // A suspended process must not keep the lock. The number is "procsql" in ASCII.
        let lock =
            "SET LOCAL idle_in_transaction_session_timeout = '60s'; SET LOCAL lock_timeout = 0;
            SELECT pg_advisory_xact_lock(31651020127039852); SET LOCAL lock_timeout TO DEFAULT";
        DB::script(&mut transaction, by_dialect::<DB>(END_WITH_CLIENT, "SELECT 1")).await?;
        DB::script(&mut transaction, by_dialect::<DB>(lock, "SELECT 1")).await?;
        (tables, is_own) = find_own::<DB>(&mut transaction).await?;
        let own = tables.as_ref().filter(|_| is_own);
        if own.is_some() && version::<DB>(&mut transaction, own).await?.required == 0 {
            DB::script(&mut transaction, by_dialect::<DB>(RECORD_EMPTIED, "SELECT 1")).await?;
        }
        let applied = version::<DB>(&mut transaction, own).await?.applied;
        // One message with the commit, so that a client that freezes keeps no table locked.
        let missing = migrations::<DB>().into_iter().filter(|it| it.version > applied);
        let script: String = missing
            .map(|it| it.sql)
            .chain([by_dialect::<DB>("COMMIT AND CHAIN", "SELECT 1")])
            .collect();
        DB::script(&mut transaction, AssertSqlSafe(script)).await?;
        transaction.commit().await?;
    }
    match tables.filter(|it| it.place != Place::FirstSchema) {
        Some(Tables { schema, .. }) if is_own => tracing::warn!(
            target: "procession::sql",
            "using procession's tables in schema \"{schema}\", which is not the first of the search path, because \
             they may hold this pool's data; to give the first schema its own tables, call `migrate` once with only \
             that schema on the search path"
        ),
        Some(Tables { schema, .. }) => tracing::warn!(
            target: "procession::sql",
            "created procession's tables in the first schema of the search path; this pool does not use the data in \
             those of schema \"{schema}\""
        ),
        None => {}
    }
    Ok(())
}

/// No statement may fail for a missing table, because that would abort the transaction.
async fn find<DB: Database>(connection: &mut DB::Connection) -> sqlx::Result<Option<Tables>> {
    let sql = by_dialect::<DB>(
        // Unlike `to_regclass`, this sees a table that was created while the transaction waited for the lock.
        "SELECT n.nspname::TEXT,
            (SELECT count(*) FROM pg_class WHERE relnamespace = n.oid AND relname = 'procession_additions'),
            CASE WHEN n.nspname = current_schema() THEN 0
                WHEN current_schema() = 'public' AND has_table_privilege(c.oid, 'SELECT') THEN 0
                WHEN current_schema() = current_user AND pg_get_userbyid(c.relowner) = current_user THEN 1
                WHEN has_table_privilege(c.oid, 'SELECT') THEN 2
                ELSE 3 END::BIGINT
        FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE c.relname = 'procession_migrations' AND n.nspname = ANY (current_schemas(false))
        ORDER BY array_position(current_schemas(false), n.nspname) LIMIT 1",
        "SELECT 'main', (SELECT count(*) FROM sqlite_schema WHERE name = 'procession_additions'), 0
        FROM sqlite_schema WHERE name = 'procession_migrations'",
    );
    let decode = |row: &DB::Row| {
        Ok(Tables {
            schema: DB::text(row, 0)?.unwrap_or_default().into(),
            has_additions: DB::int(row, 1)? == Some(1),
            place: match DB::int(row, 2)? {
                Some(0) => Place::FirstSchema,
                Some(1) => Place::OfThisRole,
                Some(2) => Place::LaterSchema,
                _ => Place::Unreadable,
            },
        })
    };
    DB::fetch(connection, sql, &[]).await?.first().map(decode).transpose()
}

/// Also returns whether this pool may use the tables. If not, run no other statement on them: PostgreSQL would keep its
/// plan after the first schema has got tables of the same names.
async fn find_own<DB: Database>(
    connection: &mut DB::Connection,
) -> sqlx::Result<(Option<Tables>, bool)> {
    let Some(tables) = find::<DB>(connection).await? else { return Ok((None, false)) };
    let is_own = match tables.place {
        Place::FirstSchema | Place::OfThisRole => true,
        Place::Unreadable => false,
        Place::LaterSchema => {
            let sql = match tables.has_additions {
                true => "SELECT FROM procession_shared_schemas WHERE name = current_schema()",
                // The condition under which migration 7 fills that table.
                false => {
                    "SELECT WHERE EXISTS (SELECT FROM procession_outbox) OR EXISTS (SELECT FROM procession_outbox_keys)
                    OR EXISTS (SELECT FROM procession_outbox_leases) OR EXISTS (SELECT FROM procession_inbox)
                    OR EXISTS (SELECT FROM procession_inbox_partitions) OR EXISTS (SELECT FROM procession_versions)"
                }
            };
            !DB::fetch(connection, sql, &[]).await?.is_empty()
        }
    };
    Ok((Some(tables), is_own))
}

async fn version<DB: Database>(
    connection: &mut DB::Connection,
    tables: Option<&Tables>,
) -> sqlx::Result<Version> {
    let sql = match tables.map(|it| it.has_additions) {
        None => return Ok(Version::default()),
        Some(false) => "SELECT max(version), max(version) FROM procession_migrations",
        Some(true) => {
            "SELECT max(version), (SELECT max(version) FROM procession_additions) FROM procession_migrations"
        }
    };
    let rows = DB::fetch(connection, sql, &[]).await?;
    let Some(row) = rows.first() else { return Ok(Version::default()) };
    let required = DB::int(row, 0)?.unwrap_or(0);
    Ok(Version { required, applied: required.max(DB::int(row, 1)?.unwrap_or(0)) })
}
