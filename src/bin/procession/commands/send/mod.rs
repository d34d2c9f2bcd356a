//! `send`: appends the rows of a CSV or JSON Lines file.

mod rows;
mod window;

use std::fs::File;
use std::io::{self, Read, Seek};
use std::num::{NonZeroU32, NonZeroU64};
use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use procession::{AbsentKey, Log, Producer};
use procession_input::Options;
use serde::Serialize;

use self::rows::{Largest, Records, Rows};
use crate::error::CliError;
use crate::location::{IfMissing, Location, LogArgs};
use crate::output::phrases::count;
use crate::output::{Output, names};

/// Append the rows of a CSV or JSON Lines file
///
/// A CSV row becomes a JSON object of strings, and a line of JSON is sent unchanged. Without
/// --key, it copies the records that `cat --json` has printed. A file is checked first, so a bad one appends nothing. Standard input is sent as it arrives, up to its
/// first bad line. A missing file or PostgreSQL log is created; a topic must exist.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession send data/orders --file orders.csv --key order --partitions 16
  procession send kafka://localhost:9092/orders --key order < orders.jsonl
  procession cat data/orders --json | procession send kafka://localhost:9092/orders")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// The file to read [default: standard input, also written as `-`]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The column or field whose value is the record's key; a nested field is written as order.id
    #[arg(long, value_name = "FIELD")]
    key: Option<String>,
    /// The partition count of a new file log [default: 8]; an existing log must have it, or have had it before a resize
    #[arg(long, value_name = "N")]
    partitions: Option<NonZeroU32>,
    /// The encoding of input that is not UTF-8 and has no byte order mark, such as windows-1252
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<Options>,
    /// The line of a CSV file that has the column names [default: the first with the key's column]
    #[arg(long, value_name = "N")]
    header_line: Option<NonZeroU64>,
}

/// Field names are stable.
#[derive(Debug, Serialize)]
struct Report {
    sent: usize,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    if let Some(format) = names::key_format().filter(|it| args.key.is_some() && !it.is_reversible())
    {
        return Err(nothing_sent(format!(
            "cannot send keys in the format {format}, whose text does not determine their bytes; use the topic's own producer"
        )));
    }
    let input = Input::open(&args)?;
    let if_locked = "Nothing was sent. Stop that process first, or send from inside it.";
    let log = args.log.write(IfMissing::Create(args.partitions), if_locked).await?;
    let (info, location) = (log.info(), &args.log.location);
    // A script keeps working with the count from before a resize.
    let resizes = log.resizes().await?;
    let has_had = |count| count == info.partitions || resizes.iter().any(|it| it.from == count);
    if let Some(wanted) = args.partitions.filter(|wanted| !has_had(*wanted)) {
        let found = count(info.partitions.get().into(), "partition");
        return Err(format!("{location} has {found}, not {wanted}; omit --partitions").into());
    }
    let mut rows = input.rows.limit(info.record_bytes_max, input.largest).map_err(nothing_sent)?;
    // The other logs count a record's age from when they stored it.
    if matches!(location, Location::Kafka { .. }) && args.key.is_none() {
        rows.limit_age(log.cleanup_policy().retain_for);
    }
    rows.print_notes();
    let rows: Records = Box::new(rows.fuse());
    log.info().router.settle().await.map_err(|error| nothing_sent(error.to_string()))?;
    // Only a copy has records without a key, and they keep their order.
    let producer = Producer::builder(log.clone()).absent_key(AbsentKey::Serial).build();
    let outcome = window::send(rows, input.largest.is_some(), &producer).await?;
    drop(producer);
    input.progress.finish_and_clear();
    let closed = log.close().await;
    let (report, total) = (Report { sent: outcome.sent }, count(outcome.sent as u64, "record"));
    let Some(error) = outcome.error.or_else(|| closed.err().map(|e| e.to_string())) else {
        return out.report(&report, &format!("sent {total} to {location}\n"));
    };
    // A script needs the count in order to resume.
    out.report(&report, "")?;
    Err(format!("{error}\nSent {total} to {location}.").into())
}

/// The input, read up to its header.
struct Input {
    rows: Rows,
    /// Known only for a regular file.
    largest: Option<Largest>,
    progress: ProgressBar,
}

impl Input {
    /// Checks all rows of a regular file. Anything else can be read only once.
    fn open(args: &Args) -> Result<Self, CliError> {
        let Some(path) = args.file.as_deref().filter(|path| *path != Path::new("-")) else {
            return Self::new(args, "standard input", io::stdin(), None, "sending");
        };
        let name = path.display().to_string();
        let failed = |e: io::Error| nothing_sent(format!("cannot read {name}: {e}"));
        let mut file = File::open(path).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        if !metadata.is_file() {
            return Self::new(args, &name, file, None, "sending");
        }
        // Both passes stop at this length, so that lines added meanwhile are not sent unchecked.
        let length = metadata.len();
        let first = file.try_clone().map_err(failed)?.take(length);
        let checking = Self::new(args, &name, first, Some(length), "checking")?;
        let largest = checking.rows.check().map_err(nothing_sent)?;
        checking.progress.finish_and_clear();
        file.rewind().map_err(failed)?;
        Ok(Self { largest, ..Self::new(args, &name, file.take(length), Some(length), "sending")? })
    }

    fn new(
        args: &Args,
        name: &str,
        input: impl Read + Send + 'static,
        length: Option<u64>,
        stage: &'static str,
    ) -> Result<Self, CliError> {
        let progress = progress_bar(length).with_message(stage);
        let input = Box::new(progress.wrap_read(input));
        let options = args.encoding.unwrap_or_default();
        let options = args.header_line.map_or(options, |line| options.header_line(line));
        let rows = Rows::new(name, input, args.key.as_deref(), options);
        Ok(Self { rows: rows.map_err(nothing_sent)?, largest: None, progress })
    }
}

/// Draws on standard error, and only if that is a terminal.
fn progress_bar(length: Option<u64>) -> ProgressBar {
    let (bar, template) = match length {
        Some(length) => (ProgressBar::new(length), "{msg} {wide_bar} {bytes}/{total_bytes} {eta}"),
        None => (ProgressBar::no_length(), "{msg} {bytes} {elapsed}"),
    };
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    bar.with_style(style).with_finish(ProgressFinish::AndClear)
}

fn nothing_sent(error: String) -> CliError {
    (error + "\nSent 0 records.").into()
}

fn encoding(label: &str) -> Result<Options, &'static str> {
    let options = Options::default().encoding(label);
    options.ok_or("expected an encoding such as windows-1252, iso-8859-2, gbk or shift_jis")
}
