//! Command-line arguments and help.

use std::path::PathBuf;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use procession::{GroupKey, LetterKind, Offset, Partition};

use crate::output::names;

/// Inspect and redrive dead letters and parked groups
///
/// Works on the file log that a consumer passes to `Policy::Park`, `Policy::Cascade` or
/// `Policy::DeadLetter`. `list` and `show` work while a consumer has the log open. The other commands
/// need the log's lock, and take effect when the subscription next runs.
#[derive(Debug, Parser)]
#[command(name = "procession", version)]
#[command(after_help = "Examples:
  procession parked list --dir letters/parked
  procession parked show --dir letters/parked case-7
  procession parked redrive --dir letters/parked case-7

Exit codes: 0 success, 1 not found or refused, 2 bad usage.")]
struct Cli {
    #[command(subcommand)]
    kind: KindCommand,
}

#[derive(Debug, Subcommand)]
enum KindCommand {
    /// Parked groups: a failed record and the later records with its key
    #[command(subcommand)]
    Parked(Command),
    /// Dead letters: failed records, and the records cascaded after them
    #[command(subcommand)]
    Dead(Command),
}

/// Whether a command applies to parked records or to dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Parked,
    Dead,
}

impl Kind {
    pub(crate) fn has(self, kind: LetterKind) -> bool {
        (kind == LetterKind::Parked) == (self == Self::Parked)
    }

    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Parked => "parked",
            Self::Dead => "dead",
        }
    }

    pub(crate) const fn plural(self) -> &'static str {
        match self {
            Self::Parked => "parked records",
            Self::Dead => "dead letters",
        }
    }

    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Parked => Self::Dead,
            Self::Dead => Self::Parked,
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the groups, each with its first error
    #[command(after_help = "Examples:
  procession parked list --dir letters/parked
  procession parked list --dir letters/parked --json | jq -r .group")]
    List {
        #[command(flatten)]
        log: LogDir,
        /// Print one JSON object per line, without truncation
        #[arg(long)]
        json: bool,
    },
    /// Print a group's records in order, with payloads and errors
    #[command(after_help = "Examples:
  procession parked show --dir letters/parked case-7
  procession parked show --dir letters/parked hex:00ff --json")]
    Show {
        #[command(flatten)]
        log: LogDir,
        #[command(flatten)]
        group: OneGroup,
        /// Print one JSON object per line, without truncation
        #[arg(long)]
        json: bool,
    },
    /// Process a group's records again, in order, before its pending records
    #[command(after_help = "Examples:
  procession parked redrive --dir letters/parked case-7
  procession parked redrive --dir letters/parked --all")]
    Redrive {
        #[command(flatten)]
        log: LogDir,
        #[command(flatten)]
        groups: Groups,
    },
    /// Drop a group's records permanently and let its newer records run
    #[command(after_help = "Examples:
  procession parked discard --dir letters/parked case-7
  procession parked discard --dir letters/parked --all --yes")]
    Discard {
        #[command(flatten)]
        log: LogDir,
        #[command(flatten)]
        groups: Groups,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Keep a group's records as dead letters and let its newer records run
    #[command(after_help = "Example:
  procession parked release --dir letters/parked case-7")]
    Release {
        #[command(flatten)]
        log: LogDir,
        #[command(flatten)]
        group: OneGroup,
    },
    /// Omit one record from its group's redrive
    #[command(after_help = "Example:
  procession parked skip --dir letters/parked 0:5")]
    Skip {
        #[command(flatten)]
        log: LogDir,
        /// The record's position in this log: the PLACE column of `show`
        #[arg(value_name = "PARTITION:OFFSET", value_parser = names::place)]
        place: (Partition, Offset),
    },
    /// Replace one record's payload for its group's redrive
    #[command(after_help = "Examples:
  procession parked supersede --dir letters/parked 0:5 --payload '{\"state\":\"closed\"}'
  procession parked supersede --dir letters/parked 0:5 --file fixed.json")]
    Supersede {
        #[command(flatten)]
        log: LogDir,
        /// The record's position in this log: the PLACE column of `show`
        #[arg(value_name = "PARTITION:OFFSET", value_parser = names::place)]
        place: (Partition, Offset),
        #[command(flatten)]
        new: Payload,
    },
}

#[derive(Debug, Args)]
pub(crate) struct LogDir {
    /// The folder of the dead-letter or park log
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct OneGroup {
    /// The group's key as `list` prints it: text, or bytes such as `hex:00ff`
    #[arg(value_name = "GROUP", value_parser = names::group)]
    group: Option<GroupKey>,
    /// Select the records without a key
    #[arg(long)]
    no_key: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Groups {
    /// The group's key as `list` prints it: text, or bytes such as `hex:00ff`
    #[arg(value_name = "GROUP", value_parser = names::group)]
    group: Option<GroupKey>,
    /// Select the records without a key
    #[arg(long)]
    no_key: bool,
    /// Select every group that `list` prints
    #[arg(long)]
    all: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Payload {
    /// The new payload
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    payload: Option<String>,
    /// Read the new payload from this file, unchanged
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Replace the record with a tombstone (no payload)
    #[arg(long)]
    tombstone: bool,
}

impl Payload {
    /// `None` is a tombstone.
    pub(crate) fn read(self) -> Result<Option<Vec<u8>>, String> {
        let Some(file) = self.file else { return Ok(self.payload.map(String::into_bytes)) };
        let read = std::fs::read(&file);
        read.map(Some).map_err(|e| format!("cannot read the payload from {}: {e}", file.display()))
    }
}

/// The groups that a command applies to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    All,
    /// `None` selects the records without a key.
    Group(Option<GroupKey>),
}

impl From<OneGroup> for Selection {
    fn from(one: OneGroup) -> Self {
        Self::Group(one.group)
    }
}

impl From<Groups> for Selection {
    fn from(many: Groups) -> Self {
        if many.all { Self::All } else { Self::Group(many.group) }
    }
}

/// Parses the command line. Exits with code 2 on bad usage.
pub(crate) fn parse() -> (Kind, Command) {
    // Both kinds share their commands, so adapt the examples in the help for `dead`.
    let cli = Cli::command().mut_subcommand("dead", |dead| {
        dead.mut_subcommands(|command| match command.get_after_help().map(ToString::to_string) {
            Some(help) => command.after_help(help.replace("parked", "dead")),
            None => command,
        })
    });
    let parsed = Cli::from_arg_matches(&cli.get_matches());
    match parsed.unwrap_or_else(|error| error.exit()).kind {
        KindCommand::Parked(command) => (Kind::Parked, command),
        KindCommand::Dead(command) => (Kind::Dead, command),
    }
}
