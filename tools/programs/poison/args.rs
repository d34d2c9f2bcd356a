//! Command-line arguments and file paths.

use std::fmt;
use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use procession::{FileLog, Policy};
use tempfile::TempDir;

use crate::{BoxError, data};

/// Show how each failure policy treats permit events that fail permanently
#[derive(Debug, Parser)]
#[command(name = "poison")]
pub(crate) struct Args {
    /// The policy for an event that fails permanently
    #[arg(long, value_enum, default_value_t = PolicyName::Park)]
    pub(crate) policy: PolicyName,
    /// The fraction of events that fail permanently, from 0 to 1
    #[arg(long, value_name = "SHARE", default_value_t = 0.01, value_parser = share)]
    pub(crate) rate: f64,
    /// The seed that chooses the failing events
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) seed: u64,
    /// The events in order, with the header `case,activity,resource,timestamp`
    #[arg(long, value_name = "FILE.csv")]
    data: Option<PathBuf>,
    /// The logs' folder; reuse it to resume (default: a temporary folder)
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The file to append one line per handled event to (default: in the logs' folder)
    #[arg(long, value_name = "FILE.csv")]
    out: Option<PathBuf>,
    /// Run with a fixed handler and redrive the failed events
    #[arg(long)]
    pub(crate) redrive: bool,
    /// Asynchronous work per event, in milliseconds
    #[arg(long, value_name = "N", default_value_t = 1)]
    work_ms: u64,
    /// The maximum concurrent turns
    #[arg(long, value_name = "N", default_value = "64")]
    concurrency: NonZeroUsize,
    /// How many pairs of runs time the healthy cases with and without failures; 0 skips this
    #[arg(long, value_name = "PAIRS", default_value_t = 5)]
    pub(crate) measure: usize,
}

fn share(text: &str) -> Result<f64, String> {
    let share: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if (0.0..=1.0).contains(&share) { Ok(share) } else { Err("must be between 0 and 1".to_owned()) }
}

impl Args {
    pub(crate) const fn work(&self) -> Duration {
        Duration::from_millis(self.work_ms)
    }

    pub(crate) const fn concurrency(&self) -> usize {
        self.concurrency.get()
    }

    /// Whether the output must hold every event of every case, each case in file order.
    pub(crate) const fn expects_file_order(&self) -> bool {
        self.redrive && !self.policy.leaves_behind()
    }
}

/// The policies that let a run go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PolicyName {
    /// Drop the event; its case continues
    Skip,
    /// Hold its case in the log until the next run
    Block,
    /// Move the event to a dead-letter log; its case continues
    DeadLetter,
    /// Move the event and the rest of its case to a dead-letter log
    Cascade,
    /// Move the event and the rest of its case to a park log, for a redrive in order
    Park,
}

impl PolicyName {
    /// The policy, with this log for what it moves away.
    pub(crate) fn into_log(self, letters: &FileLog) -> Policy {
        match self {
            Self::Skip => Policy::Skip,
            Self::Block => Policy::Block,
            Self::DeadLetter => Policy::dead_letter(letters.clone()),
            Self::Cascade => Policy::cascade(letters.clone()),
            Self::Park => Policy::park(letters.clone()),
        }
    }

    /// Whether a case goes on without its bad events.
    pub(crate) const fn leaves_behind(self) -> bool {
        matches!(self, Self::Skip | Self::DeadLetter)
    }
}

impl fmt::Display for PolicyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Skip => "skip",
            Self::Block => "block",
            Self::DeadLetter => "dead-letter",
            Self::Cascade => "cascade",
            Self::Park => "park",
        })
    }
}

/// The paths of a run. Dropping this deletes the temporary folder, if any.
#[derive(Debug)]
pub(crate) struct Paths {
    pub(crate) data: PathBuf,
    pub(crate) dir: PathBuf,
    pub(crate) out: PathBuf,
    _temporary: Option<TempDir>,
}

impl Paths {
    pub(crate) fn of(args: &Args) -> Result<Self, BoxError> {
        let (dir, temporary) = match &args.dir {
            Some(dir) => (dir.clone(), None),
            None => {
                let temporary = tempfile::Builder::new().prefix("poison-").tempdir()?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        fs::create_dir_all(&dir)
            .map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
        begin_or_go_on(&dir, args)?;
        let data = args.data.clone().unwrap_or_else(data::shipped);
        let out = args.out.clone().unwrap_or_else(|| dir.join("out.csv"));
        Ok(Self { data, dir, out, _temporary: temporary })
    }
}

/// The expected output depends on the policy and the failing events, so a folder keeps its
/// settings.
fn begin_or_go_on(dir: &Path, args: &Args) -> Result<(), BoxError> {
    let Args { policy, rate, seed, .. } = args;
    let own = format!("--policy {policy} --rate {rate} --seed {seed}");
    let path = dir.join("begun-with");
    match fs::read_to_string(&path) {
        Ok(begun) if begun == own => Ok(()),
        Ok(begun) => {
            let dir = dir.display();
            Err(format!("{dir} was created with {begun}; use the same values, or another --dir")
                .into())
        }
        Err(_) => {
            // Whole or not there, wherever a kill comes.
            let new = dir.join("begun-with.new");
            fs::write(&new, own)
                .and_then(|()| fs::rename(&new, &path))
                .map_err(|error| format!("cannot write {}: {error}", path.display()).into())
        }
    }
}
