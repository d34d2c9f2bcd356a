//! `procession verify`: checks every file of a file log.

use indicatif::ProgressBar;
use procession::FileLog;
use procession::file::{Damage, VerifyReport};
use serde::Serialize;

use crate::error::CliError;
use crate::location::{Location, location_parser};
use crate::output::phrases::count;
use crate::output::{Output, names};

/// Check the checksums of every record and file of a file log
///
/// Changes nothing, and works while the application runs. Prints the place of each fault, and exits with code 1 if
/// there is any.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  procession verify data/orders")]
pub(crate) struct Args {
    /// The folder of a file log
    #[arg(value_name = "LOG", value_parser = location_parser())]
    location: Location,
}

#[derive(Debug, Serialize)]
struct Report<'a> {
    intact: bool,
    segments: u64,
    records: u64,
    bytes: u64,
    torn_bytes: u64,
    faults: Vec<Fault<'a>>,
    faults_omitted: u64,
}

#[derive(Debug, Serialize)]
struct Fault<'a> {
    file: String,
    position: Option<u64>,
    bytes: Option<u64>,
    offsets: Vec<Offsets>,
    cause: &'a str,
}

/// `last` is inclusive.
#[derive(Debug, Serialize)]
struct Offsets {
    partition: u32,
    first: u64,
    last: u64,
}

pub(crate) fn run(args: &Args, out: Output) -> Result<(), CliError> {
    let Location::File(path) = &args.location else {
        return Err(
            "only a file log can be verified; Kafka's brokers and PostgreSQL check their own files"
                .into(),
        );
    };
    // Drawn on standard error, and only if that is a terminal.
    let bar = ProgressBar::no_length();
    let verified = FileLog::open(path).read_only().verify_blocking(|done, segments| {
        bar.set_length(segments);
        bar.set_position(done);
    });
    bar.finish_and_clear();
    let verified = verified?;
    let VerifyReport { segments, records, bytes, torn_bytes, ref damage, damage_omitted, .. } =
        verified;
    let (intact, faults) = (verified.is_intact(), damage.iter().map(fault).collect());
    let report = Report {
        intact,
        segments,
        records,
        bytes,
        torn_bytes,
        faults,
        faults_omitted: damage_omitted,
    };
    out.report(&report, &text(&verified))?;
    if intact {
        return Ok(());
    }
    Err(format!(
        "{} has {}; restore the files from a backup. If `meta` is intact, you can also open the log with \
         `skip_corruption(true)` to continue without the damaged data",
        path.display(),
        count(damage.len() as u64 + damage_omitted, "fault")
    )
    .into())
}

fn fault(damage: &Damage) -> Fault<'_> {
    let offsets = damage.offsets.iter().map(|(partition, range)| Offsets {
        partition: partition.get(),
        first: range.start.get(),
        last: range.end.get() - 1,
    });
    Fault {
        file: damage.file.display().to_string(),
        position: damage.at,
        bytes: damage.bytes,
        offsets: offsets.collect(),
        cause: &damage.cause,
    }
}

fn text(report: &VerifyReport) -> String {
    let mut lines: Vec<_> =
        report.damage.iter().map(|it| names::escaped(&it.to_string())).collect();
    if report.damage_omitted > 0 {
        lines.push(format!("and {}", count(report.damage_omitted, "more fault")));
    }
    if report.torn_bytes > 0 {
        let bytes = count(report.torn_bytes, "byte");
        lines.push(format!(
            "the log ends with {bytes} of an incomplete write, which is not a fault"
        ));
    }
    let (records, segments) =
        (count(report.records, "intact record"), count(report.segments, "segment"));
    let verdict = if report.is_intact() { "; no faults" } else { "" };
    lines.push(format!("{records} in {segments}{verdict}\n"));
    lines.join("\n")
}
