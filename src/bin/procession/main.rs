//! The `procession` CLI: inspects and redrives dead letters and parked groups in a file log.
//!
//! `args` parses the command line, `commands` runs it, and `output` formats the result.

mod args;
mod commands;
mod output;

use std::io::{self, Write};
use std::process::ExitCode;

fn main() -> ExitCode {
    let (kind, command) = args::parse();
    match futures::executor::block_on(commands::run(kind, command)) {
        Ok(output) => {
            // The command has succeeded, even if a reader such as `head` closes the pipe.
            let _ = io::stdout().lock().write_all(output.as_bytes());
            ExitCode::SUCCESS
        }
        Err(message) => {
            eprintln!("procession: {message}");
            ExitCode::FAILURE
        }
    }
}
