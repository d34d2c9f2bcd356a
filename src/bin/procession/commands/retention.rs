//! `procession retention`: shows and sets the retention limits of a log.

use std::fmt;
use std::time::Duration;

use procession::backend::CleanupPolicy;
use procession::file::FileReader;
use procession_core::production::parse_duration;
use serde::Serialize;

use crate::error::CliError;
use crate::location::{Location, LogArgs, Readable, migrate_if_unreadable};
use crate::output::{Output, note};
use crate::size;

const ON_KAFKA: &str = "the broker has the retention of a Kafka topic; use `kafka-configs.sh` for `retention.ms` and `retention.bytes`";

/// Show or set how long a file or PostgreSQL log keeps records
///
/// Records beyond either limit are deleted, once every subscription has finished them. A subscription counts from its
/// first run. A park or dead-letter log keeps its unfinished letters. A limit that is not given stays as it is.
///
/// A file log deletes only full segments, of 64 MiB by default, so a quiet one keeps its records for longer.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession retention data/orders
  procession retention 'postgres://app@localhost/shop?log=orders' --retain-for 7d --retain-bytes none")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    limits: Limits,
}

#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct Limits {
    /// Delete records older than this, such as 7d; `none` removes the limit
    #[arg(long, value_name = "TIME", value_parser = parse_age)]
    retain_for: Option<Limit<Duration>>,
    /// Delete the oldest records beyond this size, such as 50GiB; `none` removes the limit
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    retain_bytes: Option<Limit<u64>>,
}

/// `None` is no limit.
#[derive(Clone, Copy, Debug)]
struct Limit<T>(Option<T>);

/// The line of JSON.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Retention {
    retain_for_ms: Option<u64>,
    retain_bytes: Option<u64>,
    trim_unfinished: bool,
    /// What running processes do.
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    if matches!(args.log.location, Location::Kafka { .. }) {
        return Err(ON_KAFKA.into());
    }
    let retention = args.limits.apply(&args.log).await?;
    out.report(&retention, &retention.to_string())
}

impl Limits {
    /// Stores the limits that were given, and returns all.
    pub(super) async fn apply(&self, log: &LogArgs) -> Result<Retention, CliError> {
        if self.retain_for.is_some() || self.retain_bytes.is_some() {
            migrate_if_unreadable(&log.location).await?;
        }
        match (log.read().await?, &log.location) {
            (Readable::File(log), Location::File(_)) => self.apply_to_file(&log).await,
            #[cfg(feature = "postgres")]
            (Readable::Postgres(log), Location::Postgres(url)) => {
                self.apply_to_postgres(&url.0, procession::Log::cleanup_policy(&log)).await
            }
            _ => Err(ON_KAFKA.into()),
        }
    }

    async fn apply_to_file(&self, log: &FileReader) -> Result<Retention, CliError> {
        if let Some(new) = self.change(log.stored_limits()?) {
            log.store_limits(new.retain_for, new.retain_bytes)?;
            if new.retain_for.is_some() {
                note(
                    &"a file log deletes only full segments, so a quiet one keeps its records for longer; a park log does not",
                );
            }
        }
        if let Some(bytes) = log.missing_bytes() {
            note(&format!(
                "the volume of {} will be full before retention deletes anything; a file log needs room for the \
                 retained records and two segments of 64 MiB, so add {} MiB, or lower a --retain-bytes that is above \
                 one segment",
                log.path().display(),
                bytes.div_ceil(1 << 20)
            ));
        }
        let stored = Retention::of(log.stored_limits()?);
        let running = log.writer_policy().await.map(Retention::of).filter(|it| *it != stored);
        let note = running.map(|it| {
            format!(
                "a running process {}; restart the log's processes, and remove any retention options from their code, \
                 to apply the stored limits",
                it.describe()
            )
        });
        Ok(Retention { note, ..stored })
    }

    #[cfg(feature = "postgres")]
    async fn apply_to_postgres(
        &self,
        url: &str,
        old: CleanupPolicy,
    ) -> Result<Retention, CliError> {
        let Some(new) = self.change(old) else { return Ok(Retention::of(old)) };
        let mut options = procession::PostgresLog::connect(url).keep_schema().retain_forever();
        if let Some(age) = new.retain_for {
            options = options.retain_for(age);
        }
        if let Some(bytes) = new.retain_bytes {
            options = options.retain_bytes(bytes);
        }
        let stored = Retention::of(procession::Log::cleanup_policy(&options.await?));
        let note = "running processes follow the change; only for a park or dead-letter log, restart its consumers";
        Ok(Retention { note: Some(note.to_owned()), ..stored })
    }

    /// `None` if the limits stay the same.
    fn change(&self, old: CleanupPolicy) -> Option<CleanupPolicy> {
        let mut new = old;
        new.retain_for = self.retain_for.map_or(old.retain_for, |it| it.0);
        new.retain_bytes = self.retain_bytes.map_or(old.retain_bytes, |it| it.0);
        (new != old).then_some(new)
    }
}

impl Retention {
    fn of(policy: CleanupPolicy) -> Self {
        let has_limit = policy.retain_for.is_some() || policy.retain_bytes.is_some();
        Self {
            retain_for_ms: policy
                .retain_for
                .map(|it| it.as_millis().try_into().unwrap_or(u64::MAX)),
            retain_bytes: policy.retain_bytes,
            trim_unfinished: has_limit && !policy.keeps_unfinished,
            note: None,
        }
    }

    fn describe(&self) -> String {
        let limits = match (self.retain_for_ms.map(format_age), self.retain_bytes.map(size::format))
        {
            (None, None) => return "keeps every record".to_owned(),
            (Some(age), None) => format!("older than {age}"),
            (None, Some(size)) => format!("beyond {size}"),
            (Some(age), Some(size)) => format!("older than {age} or beyond {size}"),
        };
        format!(
            "deletes {} records {limits}",
            if self.trim_unfinished { "even unfinished" } else { "finished" }
        )
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "retention {}", self.describe())?;
        self.note.as_ref().map_or(Ok(()), |note| writeln!(f, "{note}"))
    }
}

/// Refuses 0, which means no limit in some systems, and would delete everything here.
fn parse_age(text: &str) -> Result<Limit<Duration>, &'static str> {
    if matches!(text, "none" | "unlimited") {
        return Ok(Limit(None));
    }
    let age = parse_duration(text).filter(|age| age.as_millis() > 0);
    age.map(|it| Limit(Some(it))).ok_or("expected a time above 0, such as 12h or 7d, or `none`")
}

/// Refuses 0 too.
fn parse_size(text: &str) -> Result<Limit<u64>, &'static str> {
    if text == "none" {
        return Ok(Limit(None));
    }
    let limit = size::parse(text).map(|it| Limit(Some(it)));
    limit.ok_or("expected a number above 0 and a unit, such as 500MB or 50GiB, or `none`")
}

fn format_age(ms: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    // humantime would use months of 30.44 days.
    match ms % DAY_MS {
        0 => format!("{}d", ms / DAY_MS),
        _ => humantime::format_duration(Duration::from_millis(ms)).to_string(),
    }
}
