//! The command line.

use std::path::PathBuf;

use clap::Parser;

/// Drive orders to the correct state although their events are duplicated, late or missing
#[derive(Debug, Parser)]
#[command(name = "order_state_machine")]
pub(crate) struct Args {
    /// The folder for the logs and the database; reuse it to resume (default: a temporary folder)
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// The number of orders
    #[arg(long, value_name = "N", default_value_t = 200)]
    pub(crate) orders: u32,
    /// The seed that chooses each order's events and their faults
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) seed: u32,
}
