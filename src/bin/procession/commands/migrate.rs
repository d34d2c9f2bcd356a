//! `procession migrate`: installs or upgrades the log tables in PostgreSQL.

use crate::error::CliError;
use crate::output::Output;

/// Install or upgrade the log tables in PostgreSQL, or print the SQL for that
///
/// Run it as the role that is to own the tables, and not during a backup. It can be repeated, and older processes keep
/// running.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession migrate postgres://migrator@localhost/shop
  procession migrate --print > V7__procession.sql")]
pub(crate) struct Args {
    /// The database, as in postgres://USER@HOST/DATABASE
    #[arg(value_name = "URL", required_unless_present = "print")]
    database: Option<String>,
    /// Print one SQL statement that applies the missing migrations, for tools such as Flyway and Alembic
    #[arg(long, conflicts_with = "database")]
    print: bool,
}

#[cfg(feature = "postgres")]
pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    use procession_postgres::{migrations, setup};
    use serde_json::json;

    let Some(url) = args.database else {
        let sql = setup::script();
        return out.report(&json!({ "sql": sql }), &sql);
    };
    let (from, to) = (setup::migrate(&url).await?, migrations().len() as i64);
    let text = match from {
        0 => format!("installed the log tables, at version {to}\n"),
        _ if from == to => "the log tables are up to date\n".to_owned(),
        _ => format!("migrated the log tables from version {from} to {to}\n"),
    };
    out.report(&json!({ "from": from, "to": to }), &text)
}

#[cfg(not(feature = "postgres"))]
pub(crate) fn run(_: Args, _: Output) -> std::future::Ready<Result<(), CliError>> {
    let error = "this build of the CLI has no PostgreSQL support; install it with `--features cli,postgres`";
    std::future::ready(Err(error.into()))
}
