//! The `ordercheck` CLI: checks, plots or explains a history.

mod input;

use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};
use procession_ordercheck::{Checker, Options, Plot, Report, explain, hex, parse};

use crate::input::each_line;

/// Check a recorded run for ordering violations, loss and duplicates
///
/// A history has one JSON object per line: sends, stored records, turns, effects, commits and
/// ownership changes. The crate's README describes the format and the rules A1 to A15.
#[derive(Debug, Parser)]
#[command(name = "ordercheck", version)]
#[command(after_help = "Examples:
  ordercheck check history.jsonl
  producer-of-history | ordercheck check --dedup --max-replay 1000 -
  ordercheck explain history.jsonl --group case-7
  ordercheck plot history.jsonl --out history.html

Exit codes: 0 no anomalies, 1 anomalies found, 2 the history is malformed or unreadable.")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print every anomaly in a history, then the counts
    Check(Check),
    /// Print the events of one group, one per line
    Explain(Explain),
    /// Check a history and plot it as HTML, with one lane per group and anomalies marked
    Plot(PlotArgs),
}

#[derive(Debug, clap::Args)]
struct PlotArgs {
    #[command(flatten)]
    check: Check,
    /// The self-contained HTML file to write; replaced if it exists
    #[arg(long, value_name = "X.html")]
    out: PathBuf,
}

#[derive(Debug, clap::Args)]
struct Explain {
    /// The history file, or `-` for standard input
    file: PathBuf,
    /// The group's key: text, or bytes such as `hex:00ff`
    #[arg(long)]
    group: String,
}

#[derive(Debug, clap::Args)]
struct Check {
    /// The history file, or `-` for standard input
    file: PathBuf,
    /// Check A11: allow at most N replays per crash or handoff
    #[arg(long, value_name = "N")]
    max_replay: Option<u64>,
    /// Check A12: no effect is applied twice
    #[arg(long)]
    dedup: bool,
    /// In A14, allow records that never started and are above every commit
    #[arg(long)]
    allow_backlog: bool,
    /// Check A15: no record of a group succeeds after a dead-lettered one
    #[arg(long)]
    cascade: bool,
    /// Excuse a zombie only if its member was paused while it held the claim
    #[arg(long)]
    strict_zombies: bool,
    /// The scope of a group's identity; `partition` disables A8 and A9
    #[arg(long, value_enum, default_value_t = Scope::Topic)]
    scope: Scope,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Scope {
    Topic,
    Partition,
}

impl Check {
    fn options(&self) -> Options {
        Options {
            max_replay: self.max_replay,
            dedup: self.dedup,
            allow_backlog: self.allow_backlog,
            cascade: self.cascade,
            partition_scope: self.scope == Scope::Partition,
        }
    }
}

fn main() -> ExitCode {
    let (file, result) = match Cli::parse().command {
        Command::Check(args) => {
            let sound = check(&args).and_then(|report| print(&report));
            (args.file, sound)
        }
        Command::Plot(args) => {
            let sound = plot(&args).and_then(|report| print(&report));
            (args.check.file, sound)
        }
        Command::Explain(args) => {
            let told = tell(&args).map(|()| true);
            (args.file, told)
        }
    };
    match result {
        Ok(sound) => ExitCode::from(u8::from(!sound)),
        Err(why) => {
            eprintln!("{}: {why}", file.display());
            ExitCode::from(2)
        }
    }
}

fn print(report: &Report) -> Result<bool, String> {
    let mut out = io::stdout().lock();
    write!(out, "{report}").and_then(|()| out.flush()).map_err(|error| error.to_string())?;
    Ok(report.is_sound())
}

fn check(args: &Check) -> Result<Report, String> {
    let mut checker = Checker::new(args.options()).strict_zombies(args.strict_zombies);
    each_line(&args.file, |_, text| checker.line(text).map_err(|error| error.to_string()))?;
    Ok(checker.finish())
}

fn plot(args: &PlotArgs) -> Result<Report, String> {
    let mut plot = Plot::new(args.check.options()).strict_zombies(args.check.strict_zombies);
    each_line(&args.check.file, |_, text| plot.line(text).map_err(|error| error.to_string()))?;
    let (report, page) = plot.finish(&args.check.file.display().to_string());
    std::fs::write(&args.out, page)
        .map_err(|error| format!("cannot write {}: {error}", args.out.display()))?;
    Ok(report)
}

fn tell(args: &Explain) -> Result<(), String> {
    let group = group(&args.group)?;
    let mut out = BufWriter::new(io::stdout().lock());
    let mut partitions = Vec::new();
    each_line(&args.file, |line, text| {
        if text.trim().is_empty() {
            return Ok(());
        }
        let (_, event) = parse(line, text).map_err(|error| error.to_string())?;
        if !explain::concerns(&event, &group, &partitions) {
            return Ok(());
        }
        // Only an event that names the group is reached before its partition is known.
        partitions.extend(explain::partition(&event).filter(|found| !partitions.contains(found)));
        let words = explain::explain_line(&event, text);
        writeln!(out, "{line:>8}  {words}").map_err(|error| error.to_string())
    })?;
    out.flush().map_err(|error| error.to_string())
}

fn group(name: &str) -> Result<Vec<u8>, String> {
    let Some(digits) = name.strip_prefix("hex:") else { return Ok(name.as_bytes().to_vec()) };
    let bytes = hex(digits);
    bytes.ok_or_else(|| format!("{digits:?} is not valid hex; use two digits per byte"))
}
