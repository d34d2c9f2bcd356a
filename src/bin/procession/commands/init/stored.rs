//! Sets up a subscription of a file or PostgreSQL log. Those store progress and controls themselves, and let a parked
//! record exceed their size limit by its headers.

use std::time::Duration;

use procession::{AnyLog, CleanupPolicy, Error, ErrorKind, FileLog, Log};

use super::Args;
use super::report::{Report, Role, name_is_taken};
use crate::error::CliError;
use crate::location::{Location, Readable, beside};
use crate::output::info;
use crate::output::names::shell_word;

/// The retention of the park log. Unfinished letters are kept whatever their age.
const RETAIN_FOR: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) async fn set_up(args: &Args, report: &mut Report) -> Result<(), CliError> {
    let (at, name) = (&args.log.location, args.name_of(Role::Parked));
    if create(at, None).await? {
        info(&format!("created {at}"));
    }
    let source = args.log.read().await?;
    let park_at = match at {
        // The consumer may run in another folder.
        Location::File(path) => {
            let path = path.canonicalize().map_err(|e| format!("cannot resolve {at}: {e}"))?;
            Location::File(path.with_file_name(name))
        }
        _ => beside(at, &name),
    };
    let bytes_needed = source.log().info().record_bytes_max;
    let created = create(&park_at, Some(bytes_needed)).await?;
    let park = Readable::open(&park_at, &args.log.client).await?;
    if park.log().info().uuid == source.log().info().uuid {
        return Err(name_is_taken(at));
    }
    report.add(Role::Parked, &park_at, created);
    report.check_content(&park_at, &park.log()).await;
    let bytes = park.log().info().record_bytes_max;
    if bytes < bytes_needed {
        report.problems.push(format!(
            "{park_at} takes records of {bytes} bytes, but its source takes {bytes_needed}; raise `record_bytes_max` \
             in the program that created it"
        ));
    }
    for (at, log) in [(at, source), (&park_at, park)] {
        let (limits, word) = (limits(&log)?, shell_word(&at.to_string()));
        if limits.retain_for.is_none() && limits.retain_bytes.is_none() {
            info(&format!(
                "{at} keeps every record; to delete finished ones, run: procession retention {word} --retain-for 7d"
            ));
        } else if *at == park_at && !limits.keeps_unfinished {
            report
                .problems
                .push(format!("the retention of {at} deletes records that are still parked"));
            report
                .commands
                .push(format!("procession retention {word} --retain-for none --retain-bytes none"));
        }
    }
    Ok(())
}

/// Creates the log if it is missing, and returns whether it was. For a park log, `park_bytes` is its record size limit.
async fn create(at: &Location, park_bytes: Option<usize>) -> Result<bool, Error> {
    match at {
        Location::File(path) => {
            if !is_missing(FileLog::open(path).read_only().await)? {
                return Ok(false);
            }
            AnyLog::from(FileLog::open(path).await?).close().await?;
            if park_bytes.is_some() {
                FileLog::open(path).read_only().await?.store_limits(Some(RETAIN_FOR), None)?;
            }
        }
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => {
            let options = || procession::PostgresLog::connect(&url.0);
            if !is_missing(options().must_exist().await)? {
                return Ok(false);
            }
            procession_postgres::setup::refuse_second_installation(&url.0).await?;
            let options = park_bytes
                .map_or_else(options, |it| options().record_bytes_max(it).retain_for(RETAIN_FOR));
            AnyLog::from(options.await?).close().await?;
        }
        // This build lacks the backend. Opening the log then fails with the name of the missing feature.
        _ => return Ok(false),
    }
    Ok(true)
}

fn is_missing<T>(opened: Result<T, Error>) -> Result<bool, Error> {
    match opened {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        opened => opened.map(|_| false),
    }
}

fn limits(log: &Readable) -> Result<CleanupPolicy, Error> {
    match log {
        Readable::File(log) => log.stored_limits(),
        #[cfg(any(feature = "kafka", feature = "postgres"))]
        _ => Ok(log.log().cleanup_policy()),
    }
}
