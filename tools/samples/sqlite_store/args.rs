//! The command line.

use std::path::PathBuf;

use clap::Parser;

/// Apply deposits and withdrawals to balances in a SQLite database, each exactly once
#[derive(Debug, Parser)]
#[command(name = "sqlite_store")]
pub(crate) struct Args {
    /// The folder for the log and the database; reuse it to resume (default: a temporary folder)
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// The number of transfers; missing ones are appended to the log
    #[arg(long, value_name = "N", default_value_t = 20_000)]
    pub(crate) records: u64,
    /// The number of accounts
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) groups: u64,
    /// The maximum transfers of one account per transaction
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) batch: u32,
    /// Simulate a crash this many milliseconds after the first transaction
    #[arg(long, value_name = "MS")]
    pub(crate) kill_after: Option<u64>,
}
