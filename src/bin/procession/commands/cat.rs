//! `cat`: prints the records of a log.

use std::pin::pin;

use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::{Either, select};
use procession::{Budget, ErrorKind, Log, Offset, Partition, Position, Version, Want};

use crate::error::CliError;
use crate::location::LogArgs;
use crate::output::{KeyName, Output, Pipe, note, record};
use crate::stop;

/// The limit of one read, and so of the memory in use.
const READ: Budget = Budget::new(10_000, 4 << 20);

/// Print the records of a log, in order per partition and key
///
/// Each line has PARTITION:OFFSET, the key and the payload. It changes nothing, and works while
/// another process writes the log.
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
    let log = args.log.read().await?.log();
    let (stopping, mut stopped) = mpsc::unbounded();
    let closed = stopping.clone();
    stop::on_stdout_closed(move || closed.unbounded_send(()).unwrap_or(()))?;
    // Without `--follow`, a signal kills the process, so that a script notices the partial output.
    if args.follow {
        let signalled = stopping.clone();
        stop::on_signal(move || signalled.unbounded_send(()).unwrap_or(()), || ())?;
    }
    let result = match select(stopped.next(), pin!(print(&log, &args, out))).await {
        Either::Left(_) => Ok(()),
        Either::Right((result, _)) => result,
    };
    // Kept until here, because a channel without senders would count as stopped.
    drop(stopping);
    result
}

async fn print(log: &impl Log, args: &Args, out: Output) -> Result<(), CliError> {
    let mut next = log.ends(Position::Earliest).await?;
    let ends = if args.follow { None } else { Some(log.ends(Position::End).await?) };
    let (mut seen, mut round) = (Version::NEVER, 0);
    loop {
        let routing = log.info().routing;
        if args.follow && log.readable_partitions().get() as usize > next.len() {
            next.extend(log.ends(Position::Earliest).await?.into_iter().skip(next.len()));
        }
        let limits = epoch_ends(log, &next, ends.as_deref()).await?;
        let end =
            |index: usize| limits.as_ref().map(|it| it.get(index).copied().unwrap_or_default());
        let is_wanted = |index: usize, offset: Offset| end(index).is_none_or(|end| offset < end);
        let mut wants: Vec<_> = (0..)
            .zip(&next)
            .filter(|(number, from)| is_wanted(*number as usize, **from))
            .map(|(number, from)| Want {
                partition: Partition::new(number),
                from: *from,
                max: READ,
            })
            .collect();
        if wants.is_empty() {
            return Ok(());
        }
        // Rotate, so that a busy partition cannot use the whole budget of every read.
        round = (round + 1) % wants.len();
        wants.rotate_right(round);
        let chunks = match log.read(&wants, READ).await {
            Err(e) if e.kind() == ErrorKind::Trimmed && skip_trimmed(log, &mut next).await? => {
                continue;
            }
            chunks => chunks?,
        };
        if log.info().routing != routing {
            // The chunks may reach into an epoch that `limits` does not know.
            continue;
        }
        let (mut lines, mut advanced) = (String::new(), false);
        for chunk in &chunks {
            let index = chunk.partition.get() as usize;
            advanced |= chunk.next > next[index];
            next[index] = end(index).map_or(chunk.next, |end| end.min(chunk.next));
            for stored in &chunk.records {
                let matches = args
                    .key
                    .as_ref()
                    .is_none_or(|name| stored.key().is_some_and(|key| name.matches(key)));
                if matches && is_wanted(index, stored.offset) {
                    lines += &record::line(None, chunk.partition, stored, out.is_json());
                }
            }
        }
        if out.stream(&lines)? == Pipe::Closed {
            return Ok(());
        }
        if !advanced {
            seen = log.changed(seen).await?;
        }
    }
}

/// Where to stop for now: at the first resize with unprinted records before it, so that a key that has moved is
/// printed in order, and otherwise at `ends`.
async fn epoch_ends(
    log: &impl Log,
    next: &[Offset],
    ends: Option<&[Offset]>,
) -> Result<Option<Vec<Offset>>, CliError> {
    let mut limits = log.resizes().await?.into_iter().map(|resize| match ends {
        Some(ends) => resize.ends.iter().zip(ends).map(|(a, b)| *a.min(b)).collect(),
        None => resize.ends,
    });
    let unprinted = limits.find(|limits| next.iter().zip(limits).any(|(next, end)| next < end));
    Ok(unprinted.or_else(|| ends.map(<[_]>::to_vec)))
}

/// Moves past records that retention has deleted. Returns whether there were any.
async fn skip_trimmed(log: &impl Log, next: &mut [Offset]) -> Result<bool, CliError> {
    let mut skipped = false;
    for (number, (from, earliest)) in
        next.iter_mut().zip(log.ends(Position::Earliest).await?).enumerate()
    {
        if *from < earliest {
            note(&format!(
                "partition {number}: retention has deleted offset {from}; continuing at {earliest}"
            ));
            (*from, skipped) = (earliest, true);
        }
    }
    Ok(skipped)
}
