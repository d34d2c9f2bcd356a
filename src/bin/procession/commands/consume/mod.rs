//! `consume`: runs a subscription that prints records or passes them to a command.

mod admin;
mod exec;
mod pipe;
mod processes;
mod verdict;

use std::error::Error as _;
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use procession::{
    AbsentKey, AnyLog, Class, ErrorKind, Failure, Policy, Retry, Summary, Turn, Warning,
};

use self::admin::AdminArgs;
use self::exec::Commands;
use self::pipe::Printer;
use self::verdict::{Halt, Verdict};
use super::letters;
use crate::error::CliError;
use crate::location::{IfMissing, Location, LogArgs, open_for_writing};
use crate::output::names::shell_word;
use crate::output::{Output, Pipe, note};
use crate::stop;

/// The default number of commands that run at once.
const COMMANDS: u16 = 16;
/// How the library's errors name `--abandon-letters`.
const ABANDON_CALL: &str = "`abandon_letters()`";

/// Print a subscription's records or run a command for each, in order per key
///
/// Progress is committed, so the next run continues where this one stopped. Ctrl-C or SIGTERM lets
/// running commands finish for up to 30 s; a second one ends them. With --until-end, the exit
/// code is 1 if a key is left blocked.
///
/// On Linux, a record that is printed to a pipe is done once it has been read. To survive a crash of
/// the reader, use --exec.
///
/// Records without a key run in order per partition, with PROCESSION_KEY unset. A key that contains
/// NUL is passed in `hex:` form.
///
/// A command has its own process group, so it cannot read the terminal. It does not inherit
/// PROCESSION_ADMIN_TOKEN. On Linux, its children in other process groups are ended with it.
/// Background processes of a successful command end with the consumer, unless started with `setsid`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession consume data/orders --subscription export --until-end --json
  procession consume data/orders --subscription billing --park data/parked --exec ./bill.sh

The command of --exec gets the payload on standard input and the key in PROCESSION_KEY.
Its exit code is the verdict:
  0         done
  65        failed permanently
  126, 127  the command cannot be run: the consumer stops, and the record is not parked
  other     failed; retried with backoff, up to --attempts")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// The subscription; on Kafka, the consumer group. A new one starts at the earliest record
    #[arg(long, value_name = "NAME")]
    subscription: String,
    /// The name under which `status` and `explain` show this member [default: HOST:PID]
    #[arg(long, value_name = "NAME")]
    member_name: Option<String>,
    /// Stop after the records that the log has now
    #[arg(long)]
    until_end: bool,
    /// Run this shell command for each record instead of printing it
    #[arg(long, value_name = "CMD", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    exec: Option<String>,
    /// How many keys are handled at once [default: 16 with --exec, otherwise 1]
    #[arg(long, value_name = "N")]
    concurrency: Option<NonZeroU16>,
    /// End a command that has run for this long, such as 30s, 500ms or 5m; it counts as failed [default: no limit]
    #[arg(long, value_name = "TIME", requires = "exec", value_parser = duration)]
    timeout: Option<Duration>,
    /// How long a shutdown or a handoff of partitions waits for running commands [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    drain_within: Option<Duration>,
    /// How often a failing command is run for one record
    #[arg(long, value_name = "N", default_value = "8")]
    attempts: NonZeroU32,
    /// Move a failed record and the later ones of its key to this log, instead of stopping
    #[arg(long, value_name = "LOG", value_parser = Location::parser())]
    park: Option<Location>,
    /// Accept the loss of parked records that are gone or unreachable, so that their keys continue; use it for one run
    #[arg(long)]
    abandon_letters: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let if_locked = "Stop that process first, or read with `procession cat`, which needs no lock.";
    args.admin.record_metrics()?;
    let log = args.log.write(IfMissing::Fail, if_locked).await?;
    let park = match &args.park {
        Some(location) => Some(open_park(location, &args.log).await?),
        None => None,
    };
    let result = consume(&args, &log, park.as_ref(), out).await;
    let mut closed = log.close().await;
    if let Some(park) = park {
        closed = closed.and(park.close().await);
    }
    result.and_then(|()| Ok(closed?))
}

async fn open_park(location: &Location, source: &LogArgs) -> Result<AnyLog, CliError> {
    let if_locked = "Stop that process first, or pass another log to --park.";
    if *location != source.location {
        let park =
            open_for_writing(location, &source.client, IfMissing::Create(None), if_locked).await?;
        if letters::holds_letters(&park).await? {
            return Ok(park);
        }
    }
    Err(format!(
        "cannot park in {location}: it is a log of other records; pass a new log to --park"
    )
    .into())
}

async fn consume(
    args: &Args,
    log: &AnyLog,
    park: Option<&AnyLog>,
    out: Output,
) -> Result<(), CliError> {
    let halt: Arc<OnceLock<Halt>> = Arc::default();
    let halted = Arc::clone(&halt);
    let if_stuck = match (&args.exec, args.timeout) {
        (None, _) => "; standard output is not being read",
        (Some(_), None) => " with --timeout",
        (Some(_), Some(_)) => "",
    };
    let mut builder = log
        .subscribe(&*args.subscription)
        .absent_key(AbsentKey::Serial)
        .retry(Retry::exponential().attempts(args.attempts.get()))
        .on_exhausted(park.map_or(Policy::Stop, |park| Policy::park(park.clone())))
        // This class is reserved for a `Halt`, which must leave its record unfinished.
        .on_exhausted_of(Class::Corrupt, Policy::Stop)
        .on_warning(move |warning| {
            if halted.get().is_none() {
                let advice =
                    if matches!(warning, Warning::TurnSlow { .. }) { if_stuck } else { "" };
                note(&format!("{warning}{advice}"));
            }
        });
    if args.until_end {
        builder = builder.until_end();
    }
    if let Some(name) = &args.member_name {
        builder = builder.member_name(name);
    }
    if args.abandon_letters {
        builder = builder.abandon_letters();
    }
    if let Some(limit) = args.drain_within {
        builder = builder.drain_within(limit);
    }
    let commands = args.exec.as_deref().map(|script| Commands::new(script, args.timeout));
    let (commands, printer) = (commands.transpose()?.map(Arc::new), Printer::new(out));
    if let Some(commands) = commands.clone() {
        // A command that outlived the drain would overlap the next run of its record.
        builder = builder.on_revoked(move |claims| commands.revoke(claims));
    }
    let consumer = builder.build()?;
    let _server = args.admin.serve(consumer.handle())?;

    let (handle, running) = (consumer.handle(), commands.clone());
    let shut_down = move || {
        running.iter().for_each(|all| all.begin_shutdown());
        handle.request_shutdown();
    };
    let running = commands.clone();
    stop::on_signal(shut_down.clone(), move || running.iter().for_each(|all| all.stop()))?;
    stop::on_stdout_closed(shut_down)?;

    let default = if commands.is_some() { COMMANDS } else { 1 };
    let threads = args.concurrency.map_or(default, u16::from);
    let (running, halting) = (commands.clone(), Arc::clone(&halt));
    let handler = move |turn: Turn| match running
        .as_ref()
        .map_or_else(|| print(&turn, &printer), |all| all.run(&turn))
    {
        Verdict::Done => Ok(()),
        Verdict::Failed(failure) => Err(failure),
        Verdict::Halt(reason) => {
            halting.get_or_init(|| reason);
            Err(Failure::corrupt("the consumer cannot continue"))
        }
    };
    let result = consumer.run_blocking(threads.into(), handler).await;
    let interrupted = commands.inspect(|all| all.stop()).map_or(0, |all| all.interrupted());
    match (result, halt.get()) {
        (Err(e), _) if e.to_string().contains(ABANDON_CALL) => {
            let text =
                e.to_string().replace(&format!("call {ABANDON_CALL}"), "pass --abandon-letters");
            Err(text.replace(ABANDON_CALL, "--abandon-letters").into())
        }
        (Err(e), _) if e.kind() != ErrorKind::Exhausted => Err(e.into()),
        (_, Some(Halt::Error(message))) => Err(message.as_str().into()),
        (_, Some(Halt::PipeClosed)) => Ok(()),
        (Err(e), None) => {
            let cause = e.source().map(|cause| format!(": {cause}")).unwrap_or_default();
            // The library's advice names its API.
            Err((e.to_string().replace("set `on_exhausted`", "pass --park") + &cause).into())
        }
        (Ok(summary), None) => report(&summary, interrupted, args),
    }
}

fn print(turn: &Turn, printer: &Printer) -> Verdict {
    match printer.print(turn) {
        Ok(Pipe::Open) => Verdict::Done,
        Ok(Pipe::Closed) => Verdict::Halt(Halt::PipeClosed),
        Err(error) => Verdict::Halt(Halt::Error(error.to_string())),
    }
}

/// Reports records that were not handled.
fn report(summary: &Summary, interrupted: usize, args: &Args) -> Result<(), CliError> {
    if let Some(park) = args.park.as_ref().filter(|_| summary.records_parked > 0) {
        let parked = summary.records_parked;
        let park = shell_word(&park.to_string());
        note(&format!("records parked: {parked}; see `procession parked list --log {park}`"));
    }
    match (summary.turns_open.max(interrupted), summary.groups_blocked) {
        (0, 0) => Ok(()),
        (0, blocked) => {
            let cause =
                "by a record that cannot be parked, or by parked records from before a resize";
            Err(format!("keys blocked {cause}: {blocked}").into())
        }
        (open, _) => Err(format!(
            "records that did not finish within the shutdown timeout, and will run again: {open}"
        )
        .into()),
    }
}

/// A number without a unit is in seconds.
fn duration(text: &str) -> Result<Duration, &'static str> {
    let units = [("ms", 0.001), ("s", 1.0), ("min", 60.0), ("m", 60.0), ("h", 3600.0), ("", 1.0)];
    let seconds = units.iter().find_map(|(unit, seconds)| {
        Some(text.strip_suffix(*unit)?.trim().parse::<f64>().ok()? * seconds)
    });
    let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration
        .filter(|it| !it.is_zero())
        .ok_or("expected a time above zero, such as 30s, 500ms or 5m")
}
