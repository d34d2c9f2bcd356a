//! Installs the tables for `procession migrate`. Not a public API.

use std::fmt::Write as _;

use procession_core::{Error, ErrorKind};

use crate::db::failed;
use crate::schema::{self, FIND, LOCK, Migration, migrations};
use crate::url;

/// Migrates the database at a URL, and returns the version that its tables had, or 0. It needs no runtime.
///
/// # Errors
/// Those of [`migrate`](crate::migrate), and `Config` for a malformed URL.
pub async fn migrate(url: &str) -> Result<i64, Error> {
    let (options, _) = url::parse_database(url)?;
    url::in_background(async move {
        let pool = url::pool(&options).await?;
        let before = schema::applied(&pool).await?;
        schema::migrate(&pool).await.map(|()| before)
    })
    .await
}

/// Fails if opening a log at this URL would install a second set of tables, which could hide the first from other roles.
///
/// # Errors
/// `Config` in that case, and any error of the database.
pub async fn refuse_second_installation(url: &str) -> Result<(), Error> {
    const OPERATION: &str = "create the log tables";
    // A tenant's own schema is on no other role's path.
    const ELSEWHERE: &str = "SELECT min(relnamespace::regnamespace::TEXT) FROM pg_class
        WHERE relname = 'procession_log_migrations' AND current_schema() IN (current_user, 'public')";
    let (options, _) = url::parse_database(url)?;
    url::in_background(async move {
        let pool = url::pool(&options).await?;
        if schema::applied(&pool).await? > 0 {
            return Ok(());
        }
        let found = sqlx::query_scalar::<_, Option<String>>(ELSEWHERE).fetch_one(&pool).await;
        let Some(schema) = found.map_err(|error| failed(OPERATION.to_owned(), error))? else { return Ok(()) };
        Err(Error::new(ErrorKind::Config, OPERATION).with_hint(format!(
            "they exist in schema {schema}; add that to this role's `search_path` and grant it USAGE, or create separate \
             tables with `procession migrate`"
        )))
    })
    .await
}

/// The missing migrations as one statement, which is atomic in any client.
#[must_use]
pub fn script() -> String {
    let mut steps = String::new();
    for Migration { version, name, sql } in migrations() {
        _ = writeln!(
            steps,
            "-- {name}\nIF v_version < {version} THEN EXECUTE $step$\n{sql}$step$; END IF;\n"
        );
    }
    format!(
        "-- Installs or upgrades the log tables of procession {release}. It skips the migrations that are applied.
DO $procession$
DECLARE
    v_version BIGINT := 0;
BEGIN
PERFORM {LOCK};
IF (SELECT is_used FROM ({FIND}) tables) THEN
    SELECT max(version) INTO v_version FROM procession_log_migrations;
END IF;
IF v_version IS NULL THEN
    PERFORM procession_log_raise_emptied() WHERE to_regproc('procession_log_emptied_version') IS NULL;
    v_version := procession_log_emptied_version();
END IF;

{steps}END
$procession$;
",
        release = env!("CARGO_PKG_VERSION")
    )
}
