//! The arguments and help of `parked` and `dead`.

use clap::{Args, Subcommand};
use procession::dead_letter::{GroupLetters, LetterKind};
use procession::{GroupKey, Letters, Log, Offset, Partition};

use super::new_content::NewContent;
use crate::location::{ClientArgs, Location, Readable, location_parser};
use crate::output::{KeyName, names};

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
    /// List the keys, newest first, each with its first error
    #[command(after_help = "Examples:
  procession parked list --log data/orders --subscription billing
  procession parked list --log letters/parked
  procession parked list --log letters/parked --json | jq -r .key
  procession parked list --log letters/parked --tenant acme
  procession parked list --log letters/parked --error 'answered 422'")]
    List {
        #[command(flatten)]
        log: LetterLog,
        /// List only the keys of this tenant: text, or bytes such as `hex:00ff`
        #[arg(long, value_name = "TENANT", value_parser = names::group)]
        tenant: Option<GroupKey>,
        /// List only the keys whose error contains this text
        #[arg(long, value_name = "TEXT", value_parser = names::error_text)]
        error: Option<String>,
    },
    /// Print a key's records in order, with payloads, headers and errors
    #[command(after_help = "Examples:
  procession parked show --log letters/parked case-7
  procession parked show --log letters/parked hex:00ff --json")]
    Show {
        #[command(flatten)]
        log: LetterLog,
        #[command(flatten)]
        group: OneGroup,
    },
    /// Process a key's records again, in order, before its pending records
    #[command(after_help = "Examples:
  procession parked redrive --log letters/parked case-7
  procession parked redrive --log letters/parked --tenant acme
  procession parked redrive --log letters/parked --error 'answered 422' --dry-run
  procession parked redrive --log letters/parked --all
  procession parked redrive --log letters/parked case-7 --newest --execute")]
    Redrive {
        #[command(flatten)]
        log: LetterLog,
        #[command(flatten)]
        groups: Groups,
        /// Process only the key's newest record and drop its older ones; a dry run without --execute
        #[arg(long, conflicts_with_all = ["no_key", "all", "tenant", "error"])]
        newest: bool,
        /// List the keys that would be redriven, and change nothing
        #[arg(long, conflicts_with = "newest")]
        dry_run: bool,
        /// With --newest, drop the older records and redrive
        #[arg(long, conflicts_with = "dry_run")]
        execute: bool,
    },
    /// Give up a key's records, so that they never run, and let its newer records run
    ///
    /// Lists the keys, and changes nothing without --execute. It does not erase the records: their payloads stay in the
    /// log until its retention removes them.
    #[command(after_help = "Examples:
  procession parked discard --log letters/parked case-7
  procession parked discard --log letters/parked --tenant acme
  procession parked discard --log letters/parked --all --execute")]
    Discard {
        #[command(flatten)]
        log: LetterLog,
        #[command(flatten)]
        groups: Groups,
        /// Only the records that a dry run has counted; it prints this value
        #[arg(long, value_name = "POSITION", requires = "execute", value_delimiter = '.')]
        as_of: Option<Vec<u64>>,
        /// Discard the records
        #[arg(long)]
        execute: bool,
    },
    /// Keep a key's records as dead letters and let its newer records run
    #[command(after_help = "Example:
  procession parked release --log letters/parked case-7")]
    Release {
        #[command(flatten)]
        log: LetterLog,
        #[command(flatten)]
        group: OneGroup,
    },
    /// Omit one record from its key's redrive, so that it never runs
    ///
    /// Changes nothing without --execute.
    #[command(after_help = "Example:
  procession parked skip --log letters/parked 0:5 --execute")]
    Skip {
        #[command(flatten)]
        log: LetterLog,
        /// The record's ID from `show`, such as 0:5
        #[arg(value_name = "ID", value_parser = names::place)]
        place: (Partition, Offset),
        /// Skip the record
        #[arg(long)]
        execute: bool,
    },
    /// Replace one record's payload or headers for its key's redrive
    #[command(after_help = "Examples:
  procession parked supersede --log letters/parked 0:5 --payload '{\"state\":\"closed\"}'
  procession parked supersede --log letters/parked 0:5 --file fixed.json
  procession parked supersede --log letters/parked 0:5 --remove-header tpye --header type=paid")]
    Supersede {
        #[command(flatten)]
        log: LetterLog,
        /// The record's ID from `show`, such as 0:5
        #[arg(value_name = "ID", value_parser = names::place)]
        place: (Partition, Offset),
        #[command(flatten)]
        new: NewContent,
    },
}

impl Command {
    pub(super) const fn log_mut(&mut self) -> &mut LetterLog {
        let (Self::List { log, .. }
        | Self::Show { log, .. }
        | Self::Redrive { log, .. }
        | Self::Discard { log, .. }
        | Self::Release { log, .. }
        | Self::Skip { log, .. }
        | Self::Supersede { log, .. }) = self;
        log
    }
}

#[derive(Debug, Args)]
pub(crate) struct LetterLog {
    /// The source of --subscription, or a park or dead-letter log: a folder, or kafka://HOST:PORT/TOPIC, or postgres://USER@HOST/DATABASE?log=NAME
    #[arg(long = "log", value_name = "LOG", value_parser = location_parser())]
    pub(super) location: Location,
    /// The subscription; with a source, its park log is NAME-parked beside that
    #[arg(long, value_name = "NAME")]
    pub(super) subscription: Option<String>,
    /// Select only the records that came from the topic or log of this name
    #[arg(long, value_name = "NAME")]
    pub(super) source: Option<String>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
    /// Set if `--log` has named the source. `location` is then the subscription's park log.
    #[arg(skip)]
    pub(super) named_source: Option<(Location, Readable)>,
}

impl LetterLog {
    /// The letters in `log` of the selected subscription, or of all.
    pub(super) fn letters(&self, log: impl Log + 'static) -> Letters {
        let all = Letters::new(log);
        match &self.subscription {
            Some(name) => all.of_subscription(name),
            None => all,
        }
    }

    pub(super) fn selects(&self, entry: &GroupLetters) -> bool {
        (self.source.is_none() || entry.source_name.as_deref() == self.source.as_deref())
            && self.named_source.as_ref().is_none_or(|(_, source)| entry.is_from(&*source.log()))
    }
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct OneGroup {
    /// The key as `list` prints it: text, or bytes such as `hex:00ff`
    #[arg(value_name = "KEY")]
    group: Option<KeyName>,
    /// Select the records without a key
    #[arg(long)]
    no_key: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct Groups {
    /// The key as `list` prints it: text, or bytes such as `hex:00ff`
    #[arg(value_name = "KEY", group = "keys")]
    group: Option<KeyName>,
    /// Select the records without a key
    #[arg(long, group = "keys")]
    no_key: bool,
    /// Select every key of this tenant: text, or bytes such as `hex:00ff`
    #[arg(long, value_name = "TENANT", value_parser = names::group, group = "keys")]
    tenant: Option<GroupKey>,
    /// Select every key that `list` prints
    #[arg(long, group = "keys")]
    all: bool,
    /// Select only the keys whose error, as `list` prints it, contains this text
    #[arg(long, value_name = "TEXT", value_parser = names::error_text)]
    error: Option<String>,
}

/// The groups that a command applies to.
#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) keys: Keys,
    /// Leaves only the groups whose error contains this text.
    pub(crate) error: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    All,
    Tenant(GroupKey),
    /// `None` selects the records without a key.
    Group(Option<KeyName>),
}

impl From<OneGroup> for Selection {
    fn from(one: OneGroup) -> Self {
        Self { keys: Keys::Group(one.group), error: None }
    }
}

impl From<Groups> for Selection {
    fn from(many: Groups) -> Self {
        let keys = match many.tenant {
            Some(tenant) => Keys::Tenant(tenant),
            None if many.no_key || many.group.is_some() => Keys::Group(many.group),
            None => Keys::All,
        };
        Self { keys, error: many.error }
    }
}
