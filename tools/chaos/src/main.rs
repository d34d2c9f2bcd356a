//! Runs real processes on one log, kills and freezes them and fills their disk, then checks their combined history.
//!
//! A driver starts this program again as a worker, in which producers send and the members of four subscriptions
//! join and leave. Each worker process is called a life, and the seed selects its fault. A last worker without faults
//! handles the remaining records. Then `procession-ordercheck` checks the order of all turns and effects, and the
//! receipts and reads are compared with the contents of the log.
//!
//! The page cache survives a kill, so nothing here depends on a sync. The simulation covers power loss.

#[cfg(unix)]
mod barriers;
#[cfg(unix)]
mod clock;
#[cfg(unix)]
mod compare;
#[cfg(unix)]
mod driver;
#[cfg(unix)]
mod faults;
#[cfg(unix)]
mod history;
#[cfg(unix)]
mod interrupt;
#[cfg(all(unix, feature = "kafka"))]
mod kafka;
#[cfg(unix)]
mod merge;
#[cfg(unix)]
mod process;
#[cfg(unix)]
mod shared;
#[cfg(unix)]
mod sink;
#[cfg(unix)]
mod tally;
#[cfg(unix)]
mod verdict;
#[cfg(unix)]
mod workdir;
#[cfg(unix)]
mod worker;

use std::process::ExitCode;

#[cfg(unix)]
use clap::{Parser, Subcommand};

/// Real processes, killed and stopped, on a disk that fills up; the order of it all is checked.
#[cfg(unix)]
#[derive(Debug, Parser)]
#[command(name = "procession-chaos", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[cfg(unix)]
#[derive(Debug, Subcommand)]
enum Command {
    /// On a file log. Exit 0: sound; 1: an anomaly, or too little happened to mean anything; 2: it
    /// could not take place.
    ///
    /// The last line is records=… kills=… stops=… lost=… reordered=… overlaps=… zombies=…
    /// duplicates=… max_replay=…: `lost` has records that were acknowledged, or stored, and not there
    /// or not handled; `duplicates` effects that came again; `max_replay` the most records that one
    /// crash or handoff made run again although they had ended well.
    File(driver::File),
    /// On topics of a real Kafka: that of PROCESSION_KAFKA, or one that `scripts/kafka` starts for it.
    ///
    /// The last line has late_commits=… too: those that were answered, or given up, after their
    /// partition was lost.
    #[cfg(feature = "kafka")]
    Kafka(kafka::Kafka),
    /// Members copy the permit events under `exactly_once`, and the Java client reads the outputs. The broker and the
    /// exit codes are those of `kafka`.
    #[cfg(feature = "kafka")]
    ExactlyOnce(kafka::exactly_once::ExactlyOnce),
    /// One member of `exactly-once`.
    #[cfg(feature = "kafka")]
    #[command(hide = true)]
    ExactlyOnceLife(kafka::exactly_once::Copier),
    /// On a file log that five processes share, and that is resized meanwhile. The exit codes and the
    /// last line are those of `file`.
    Shared(shared::Shared),
    /// One process of `shared`.
    #[command(hide = true)]
    SharedLife(shared::Args),
    /// One life of a run.
    #[command(hide = true)]
    Life(worker::Life),
    /// The same on Kafka: one member, or one producer.
    #[cfg(feature = "kafka")]
    #[command(hide = true)]
    KafkaLife(kafka::Life),
}

#[cfg(unix)]
fn main() -> ExitCode {
    let ended = match Cli::parse().command {
        Command::Life(life) => worker::live(life).map(|()| true),
        #[cfg(feature = "kafka")]
        Command::KafkaLife(life) => kafka::live(&life).map(|()| true),
        #[cfg(feature = "kafka")]
        Command::Kafka(args) => kafka::run(&args),
        #[cfg(feature = "kafka")]
        Command::ExactlyOnce(args) => kafka::exactly_once::run(&args),
        #[cfg(feature = "kafka")]
        Command::ExactlyOnceLife(args) => kafka::exactly_once::live(&args).map(|()| true),
        Command::SharedLife(args) => shared::live(&args).map(|()| true),
        Command::Shared(args) => shared::run(&args),
        Command::File(args) if args.alone => driver::run(&args),
        Command::File(args) => {
            let mut all: Vec<_> = std::env::args_os().skip(1).collect();
            all.push("--alone".into());
            // Without a namespace of its own, what it mounts is unmounted by hand.
            workdir::exec_in_mount_namespace(all.into_iter())
                .map_err(Into::into)
                .and_then(|()| driver::run(&args))
        }
    };
    match ended {
        Ok(good) => ExitCode::from(u8::from(!good)),
        Err(error) => {
            eprintln!("procession-chaos: {error}");
            ExitCode::from(2)
        }
    }
}

#[cfg(not(unix))]
fn main() -> ExitCode {
    eprintln!("procession-chaos stops and kills processes with signals, so it needs Unix");
    ExitCode::from(2)
}
