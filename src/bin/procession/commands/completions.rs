//! `completions`: prints a shell's completion script.

use clap_complete::Shell;

use crate::error::CliError;
use crate::output::Output;

/// Print a completion script for a shell
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  procession completions bash > ~/.local/share/bash-completion/completions/procession")]
pub(crate) struct Args {
    /// The shell
    shell: Shell,
}

pub(crate) fn run(args: &Args, mut cli: clap::Command, out: Output) -> Result<(), CliError> {
    // Generate into memory, because the generator panics if its output is closed.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut cli, "procession", &mut script);
    out.print(&String::from_utf8_lossy(&script))
}
