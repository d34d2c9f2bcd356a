//! Installs the tables for `procession migrate`. Not a public API.

use std::fmt::Write as _;

use procession_core::Error;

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
