//! Command-line arguments and file paths.

use std::future::Future;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use procession::backend::{Bare, Runtime};
use procession_smol::Smol;
use procession_tokio::Tokio;
use tempfile::TempDir;

use crate::{BoxError, data};

/// Send the events of a CSV file through a file log, consume them, and verify the output
#[derive(Debug, Parser)]
#[command(name = "permits")]
pub(crate) struct Args {
    /// The events in order, with the header `case,activity,resource,timestamp`
    #[arg(long, value_name = "FILE.csv")]
    data: Option<PathBuf>,
    /// The column to use as the key
    #[arg(long, value_name = "COLUMN", default_value = "case")]
    pub(crate) key: String,
    /// The log's folder; reuse it to resume (default: a temporary folder)
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The file to append one line per handled event to (default: next to the log)
    #[arg(long, value_name = "FILE.csv")]
    out: Option<PathBuf>,
    /// Asynchronous work per event, in milliseconds
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) work_ms: u64,
    /// The consumer API to use
    #[arg(long, value_enum, default_value_t = Api::Handler)]
    pub(crate) api: Api,
    /// The number of members, all in this process
    #[arg(long, value_name = "N", default_value = "1")]
    members: NonZeroUsize,
    /// The maximum concurrent turns per member
    #[arg(long, value_name = "N", default_value = "64")]
    concurrency: NonZeroUsize,
    /// The number of partitions (default: 8, or that of an existing log)
    #[arg(long, value_name = "N")]
    pub(crate) partitions: Option<u32>,
    /// The commit interval, in milliseconds
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(crate) commit_ms: u64,
    /// The async runtime
    #[arg(long, value_enum, default_value_t = RuntimeName::None)]
    pub(crate) runtime: RuntimeName,
}

impl Args {
    pub(crate) const fn concurrency(&self) -> usize {
        self.concurrency.get()
    }

    pub(crate) const fn members(&self) -> usize {
        self.members.get()
    }

    pub(crate) const fn work(&self) -> Duration {
        Duration::from_millis(self.work_ms)
    }
}

/// The paths of a run. Dropping this deletes the temporary folder, if any.
#[derive(Debug)]
pub(crate) struct Paths {
    pub(crate) data: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) out: PathBuf,
    _temporary: Option<TempDir>,
}

impl Paths {
    pub(crate) fn of(args: &Args) -> Result<Self, BoxError> {
        let data = args.data.clone().unwrap_or_else(data::shipped);
        let temporary = match &args.dir {
            Some(_) => None,
            None => Some(tempfile::Builder::new().prefix("permits-").tempdir()?),
        };
        let log = match (&args.dir, &temporary) {
            (Some(dir), _) => dir.clone(),
            (None, Some(temporary)) => temporary.path().join("log"),
            (None, None) => unreachable!("one of the two is there"),
        };
        let out = args.out.clone().unwrap_or_else(|| beside(&log));
        Ok(Self { data, log, out, _temporary: temporary })
    }
}

/// `DIR.csv` beside the folder `DIR`.
fn beside(log: &Path) -> PathBuf {
    let mut name = log.file_name().unwrap_or_default().to_owned();
    name.push(".csv");
    log.with_file_name(name)
}

/// How the example takes its turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Api {
    /// `run` with a handler of one event
    Handler,
    /// A stream of deliveries, each acknowledged
    Stream,
    /// `run` with turns of up to eight events of a case
    Batch,
}

/// Which runtime runs the example.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum RuntimeName {
    /// No runtime: one future, polled by `block_on`
    None,
    /// Tokio's threads
    Tokio,
    /// Smol's executor
    Smol,
}

impl RuntimeName {
    pub(crate) fn block_on<T>(self, run: impl Future<Output = T>) -> T {
        match self {
            Self::None => futures::executor::block_on(run),
            Self::Tokio => tokio::runtime::Runtime::new().expect("tokio starts").block_on(run),
            Self::Smol => smol::block_on(run),
        }
    }

    /// The value to give to the consumer, if any. Call it inside `block_on`.
    pub(crate) fn value(self) -> Option<Arc<dyn Runtime>> {
        match self {
            Self::None => None,
            Self::Tokio => Some(Arc::new(Tokio::current())),
            Self::Smol => Some(Arc::new(Smol::new())),
        }
    }

    /// The clock and timers for the handler's own waits.
    pub(crate) fn clock(self) -> Arc<dyn Runtime> {
        self.value().unwrap_or_else(|| Arc::new(Bare))
    }
}
