//! `procession status`: the offsets of a log, and the progress of its subscriptions.

mod rate;
mod sample;
mod text;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use procession::admin::messages::ErrorTotals;
use procession::admin::newest_errors;
use procession::backend::GroupCursor;
use procession::consumer::Control;
use procession::dead_letter::GroupLetters;
use procession::{Budget, Error, Log, Offset, Partition, Progress, Want};
use serde::Serialize;

use self::rate::Rate;
use self::sample::{Sample, Subscription};
use super::consume::duration;
use super::deleted::Deleted;
use super::holds::{RetentionHold, VacuumHold};
use super::opaque::Opaque;
use super::own_logs::{Lookup, OwnLogs};
use super::subscriptions::{Member, Subscriptions};
use crate::error::CliError;
use crate::location::{Location, LogArgs, location_parser, split_topics};
use crate::output::{Output, json, names};

/// The default time between two samples. It spans several commits.
const SAMPLE_FOR: Duration = Duration::from_secs(2);

/// Show each partition's offsets, and each subscription's committed offset, lag and isolated keys
///
/// Works while the application runs. Lag is the number of offsets that the committed progress does not cover.
/// If a subscription has members and lag, a second sample gives its rate and the time left.
/// Also shows the subscriptions that hold back retention, and on PostgreSQL an old snapshot that holds back vacuum.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession status data/orders
  procession status kafka://localhost:9092/orders --subscription billing --json")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// Show only this subscription
    #[arg(long, value_name = "NAME")]
    subscription: Option<String>,
    /// Show the newest errors in this park or dead-letter log; may be repeated [default: SUBSCRIPTION-parked]
    #[arg(long, value_name = "LOG", value_parser = location_parser())]
    park: Vec<Location>,
    /// Measure the rate and the time left over this time [default: 2s if members have lag; not with --json]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    sample: Option<Duration>,
}

/// A line of JSON. `subscription` and `lag` are `null` if the log has no subscriptions.
#[derive(Debug, Serialize)]
struct Row<'a> {
    /// Set only if the command was given several topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    log_name: Option<String>,
    subscription: Option<&'a str>,
    partition: u32,
    earliest: u64,
    end: u64,
    committed: Option<u64>,
    lag: Option<u64>,
    /// Whether the log has shrunk, so that no new records are routed to the partition.
    is_retired: bool,
    /// Whether the topic has gained partitions, and keys that have moved may wait for this one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_growing: bool,
    has_parked_groups: bool,
    /// The newest errors of the partition's letters. Set only if their log was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    errors: Option<Vec<ErrorTotals>>,
    /// Where the oldest open Kafka transaction starts. No record from there on can be read yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    open_transaction: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<Deleted>,
    isolated: Vec<Isolated>,
    /// How many tenants are isolated. Only the application knows their names.
    #[serde(skip_serializing_if = "Option::is_none")]
    isolated_tenants: Option<usize>,
    /// Whether the progress is in an overflow log, so that `isolated` is unknown.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_overflowed: bool,
    /// The owner of the partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<Member>,
    /// Of the whole subscription, so it is the same in each of its rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    retention_hold: Option<&'a RetentionHold>,
    /// This and the next two are also those of the whole subscription.
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<Rate>,
    /// The number of stored pauses.
    #[serde(skip_serializing_if = "is_zero")]
    paused_keys: usize,
    #[serde(skip_serializing_if = "is_zero")]
    paused_tenants: usize,
    /// The same in every row.
    #[serde(skip_serializing_if = "Option::is_none")]
    vacuum_hold: Option<&'a VacuumHold>,
}

#[derive(Debug, Serialize)]
struct Isolated {
    /// `null` if its key was not found near the cursor.
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exact_key: Option<String>,
    cursor: u64,
    #[serde(skip)]
    name: String,
}

/// One log of the command.
struct Source {
    location: Location,
    subscriptions: Subscriptions,
    names: BTreeSet<Arc<str>>,
    sample: Sample,
    /// An earlier sample of the same subscriptions.
    first_sample: Option<Sample>,
}

impl Source {
    /// Whether a subscription has members and lag.
    fn is_behind(&self) -> bool {
        let mut running = self.sample.subscriptions.iter().filter(|of| !of.members.is_empty());
        running.any(|subscription| self.sample.backlog(subscription).lag > 0)
    }

    /// Unless `is_requested`, only for a subscription that has members and had lag.
    fn rate(&self, subscription: &Subscription, is_requested: bool) -> Option<Rate> {
        let sample = self.first_sample.as_ref()?;
        let earlier =
            sample.subscriptions.iter().find(|earlier| earlier.name == subscription.name)?;
        let first = sample.backlog(earlier);
        let is_shown = is_requested || first.lag > 0 && !earlier.members.is_empty();
        is_shown.then(|| Rate::between(first, self.sample.backlog(subscription)))
    }
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let mut own_logs = OwnLogs::new(&args.log, &args.park).await?;
    let mut sources = Vec::new();
    for location in split_topics(&args.log.location) {
        let log = LogArgs { location, client: args.log.client.clone() };
        let subscriptions = Subscriptions::open(&log).await?;
        let names = subscriptions.names(args.subscription.as_deref()).await?;
        let sample = Sample::take(&subscriptions, &names, &mut own_logs).await?;
        sources.push(Source {
            location: log.location,
            subscriptions,
            names,
            sample,
            first_sample: None,
        });
    }
    // A script that polls has its own samples, and should not wait for another.
    let is_behind = !out.is_json() && sources.iter().any(Source::is_behind);
    if let Some(time) = args.sample.or_else(|| is_behind.then_some(SAMPLE_FOR)) {
        thread::sleep(time);
        for source in &mut sources {
            source.subscriptions.refresh().await?;
            let second = Sample::take(&source.subscriptions, &source.names, &mut own_logs).await?;
            source.first_sample = Some(std::mem::replace(&mut source.sample, second));
        }
    }
    let names_log = sources.len() > 1;
    for (index, source) in sources.iter().enumerate() {
        if names_log && !out.is_json() {
            out.print(&format!("{}{}\n", if index > 0 { "\n" } else { "" }, source.location))?;
        }
        show(&args, source, &mut own_logs, names_log, out).await?;
    }
    Ok(())
}

async fn show(
    args: &Args,
    source: &Source,
    own_logs: &mut OwnLogs<'_>,
    names_log: bool,
    out: Output,
) -> Result<(), CliError> {
    let log = source.subscriptions.log();
    let Sample { first_starts, subscriptions, starts, ends, appended } = &source.sample;
    let mut all: Vec<_> = subscriptions.iter().map(Some).collect();
    if all.is_empty() {
        all.push(None);
    }
    let no_progress = Progress::default();
    let mut texts = Vec::new();
    let holds = source.subscriptions.holds().await;
    for sampled in all {
        let subscription = sampled.map(|sampled| &*sampled.name);
        let progress = sampled.map_or(&[][..], |sampled| &sampled.progress);
        let members = sampled.map_or(&[][..], |sampled| &sampled.members);
        let rate = sampled.and_then(|sampled| source.rate(sampled, args.sample.is_some()));
        let retention_hold = subscription.and_then(|name| holds.retention.get(name));
        let controls = match subscription {
            Some(name) => own_logs.controls(source.subscriptions.readable(), name).await,
            None => Vec::new(),
        };
        let paused_keys =
            controls.iter().filter(|control| matches!(control, Control::PauseGroup(_))).count();
        let paused_tenants =
            controls.iter().filter(|control| matches!(control, Control::PauseTenant(_))).count();
        let is_own = |group: &&GroupLetters| {
            (group.origin.log == log.info().uuid || Some(group.origin.log) == log.former_uuid())
                && Some(&*group.origin.subscription) == subscription
        };
        let entries = own_logs.letters(subscription.unwrap_or_default(), progress).await;
        let letters: Lookup<Vec<_>> = match &entries {
            Lookup::Found(all) => {
                Lookup::Found(all.iter().map(|(_, group)| group).filter(is_own).collect())
            }
            Lookup::Missing => Lookup::Missing,
            Lookup::Unreadable => Lookup::Unreadable,
        };
        let mut rows = Vec::new();
        for (partition, (earliest, end)) in (0..).zip(starts.iter().zip(ends)) {
            let progress = progress.get(partition as usize).and_then(Option::as_ref);
            let mut isolated = Vec::new();
            for cursor in progress.and_then(Progress::isolated).map_or(Vec::new(), |it| it.cursors)
            {
                let offsets = cursor.next.max(*earliest)..*end;
                isolated.push(describe(&*log, Partition::new(partition), offsets, cursor).await?);
            }
            isolated.sort_by_key(|it| it.cursor);
            let withheld = appended.get(partition as usize).filter(|appended| *appended > end);
            let (open_transaction, end) = (withheld.map(|_| end.get()), withheld.unwrap_or(end));
            let opaque = progress.and_then(Opaque::of);
            let deleted = subscription.zip(progress).and_then(|(name, progress)| {
                let of = (&source.location, name, Partition::new(partition));
                Deleted::find(of, first_starts, progress)
            });
            rows.push(Row {
                log_name: names_log.then(|| log.info().name.clone()),
                subscription,
                partition,
                earliest: earliest.get(),
                end: end.get(),
                committed: progress.map(|progress| progress.next.get()),
                lag: subscription.map(|_| progress.unwrap_or(&no_progress).lag(*earliest, *end)),
                is_retired: partition >= log.info().partitions.get(),
                is_growing: progress
                    .is_some_and(|progress| progress.is_growing(log.info().partitions)),
                has_parked_groups: progress.is_some_and(Progress::has_parked_groups),
                errors: match &letters {
                    Lookup::Found(all) => {
                        let own =
                            all.iter().filter(|group| group.origin.partition.get() == partition);
                        Some(newest_errors(own.copied().collect()))
                    }
                    Lookup::Missing | Lookup::Unreadable => None,
                },
                open_transaction,
                deleted,
                isolated,
                isolated_tenants: match opaque {
                    Some(Opaque::Tenants(count)) => Some(count),
                    _ => None,
                },
                is_overflowed: opaque == Some(Opaque::Overflow),
                member: Member::owner(members, partition),
                retention_hold,
                rate,
                paused_keys,
                paused_tenants,
                vacuum_hold: holds.vacuum.as_ref(),
            });
        }
        texts.push(if out.is_json() {
            rows.iter().map(json::line).collect()
        } else {
            text::table(&source.location, subscription, members, &controls, &rows)
                + &text::errors(letters, !args.park.is_empty(), &rows)
        });
    }
    if let Some(hold) = holds.vacuum.filter(|_| !out.is_json()) {
        texts.push(format!("{}\n", hold.advice));
    }
    out.print(&texts.join(if out.is_json() { "" } else { "\n" }))
}

const fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// Progress stores only the hash of an isolated group's key, so the key comes from the records at its cursor.
async fn describe(
    log: &dyn Log,
    partition: Partition,
    offsets: std::ops::Range<Offset>,
    cursor: GroupCursor,
) -> Result<Isolated, Error> {
    let max = Budget::new(256, 1 << 20);
    let chunks = match offsets.is_empty() {
        true => Vec::new(),
        false => log.read(&[Want { partition, from: offsets.start, max }], max).await?,
    };
    let mut keys = chunks.iter().flat_map(|chunk| &chunk.records).map(|stored| stored.key());
    let key = keys.find(|key| GroupCursor::hash(key.map(AsRef::as_ref)) == cursor.group);
    Ok(Isolated {
        key: key.flatten().map(names::json_key),
        exact_key: key.flatten().and_then(names::json_exact_key),
        cursor: cursor.next.get(),
        name: key.map_or_else(|| "a key".to_owned(), names::quoted),
    })
}
