//! `cat`: prints the records of a log.

use std::pin::pin;

use futures::channel::mpsc;
use futures::future::{Either, select};
use futures::{FutureExt, StreamExt};
use procession::{ErrorKind, Records};

use crate::error::CliError;
use crate::location::LogArgs;
use crate::output::{KeyName, Output, Pipe, note, record};
use crate::stop;

/// Lines are written when they have this size, or no further record is ready.
const FLUSH_BYTES: usize = 256 << 10;

/// Print the records of a log, in order per partition and key
///
/// Each line has PARTITION:OFFSET, the key and the payload. It changes nothing, and works while
/// another process writes the log. On Kafka, it waits for transactions that are open at its start.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession cat data/orders --key order-17
  procession cat kafka://localhost:9092/orders --follow --json")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// Print only the records with this key: text, or bytes such as `hex:00ff`
    #[arg(long)]
    key: Option<KeyName>,
    /// Wait for new records at the end
    #[arg(long, short)]
    follow: bool,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    args.key.as_ref().map(KeyName::bytes).transpose()?;
    let records = Records::new(args.log.read().await?.log());
    let (stopping, mut stopped) = mpsc::unbounded();
    let closed = stopping.clone();
    stop::on_stdout_closed(move || closed.unbounded_send(()).unwrap_or(()))?;
    // Without `--follow`, a signal kills the process, so that a script notices the partial output.
    if args.follow {
        let signalled = stopping.clone();
        stop::on_signal(move || signalled.unbounded_send(()).unwrap_or(()), || ())?;
    }
    let result = match select(stopped.next(), pin!(print(records, &args, out))).await {
        Either::Left(_) => Ok(()),
        Either::Right((result, _)) => result,
    };
    // Kept until here, because a channel without senders would count as stopped.
    drop(stopping);
    result
}

async fn print(records: Records, args: &Args, out: Output) -> Result<(), CliError> {
    let mut records = if args.follow { records.follow() } else { records };
    let mut lines = String::new();
    loop {
        let mut next = (lines.len() < FLUSH_BYTES).then(|| records.next().now_or_never()).flatten();
        if !matches!(next, Some(Some(Ok(_)))) {
            if out.stream(&lines)? == Pipe::Closed {
                return Ok(());
            }
            lines.clear();
        }
        if next.is_none() {
            next = Some(records.next().await);
        }
        match next.flatten() {
            None => return Ok(()),
            Some(Err(error)) if error.kind() == ErrorKind::Trimmed => {
                note(&format!("{error}; continuing at the earliest record"));
            }
            Some(stored) => {
                let stored = stored?;
                let is_wanted = |name: &KeyName| stored.key().is_some_and(|key| name.matches(key));
                if args.key.as_ref().is_none_or(is_wanted) {
                    lines += &record::line(None, records.partition(), &stored, out.is_json());
                }
            }
        }
    }
}
