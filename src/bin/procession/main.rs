//! The `procession` CLI: sends, reads and consumes records, and manages dead letters, in a file log
//! or a Kafka topic.
//!
//! `args` parses the command line, `commands` runs it, `location` opens the log, and `output`
//! formats the result.

mod args;
mod commands;
mod error;
mod json_pointer;
mod key_format;
mod location;
mod open_files;
mod output;
mod size;
mod stop;
mod text_file;

use std::process::ExitCode;

#[cfg(feature = "cli-mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    stop::exit_on_signal_as_init();
    open_files::raise_limit();
    output::wording::install();
    output::logging::install(args::hide_passwords);
    match futures::executor::block_on(args::parse().run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let message = args::hide_passwords(error.to_string());
            output::messages::print(tracing::Level::ERROR, &message, serde_json::Map::new());
            error.code()
        }
    }
}
