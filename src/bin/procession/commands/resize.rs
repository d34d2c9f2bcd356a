//! `procession resize`: changes the partition count of a log.

use procession::Log;
use serde::Serialize;

use super::subscriptions::Subscriptions;
use crate::error::CliError;
use crate::location::{IfMissing, Location, LogArgs};
use crate::output::{Output, note, phrases};

/// Change the number of partitions
///
/// A file or PostgreSQL log grows or shrinks while it is in use, and keeps the order of every key.
///
/// A Kafka topic can only grow, and that cannot be undone. Subscriptions of procession keep the order of every key.
/// Other consumer groups do not, so the command refuses unless they have finished every record and no transaction
/// is open. If there are any, stop the producers first, and restart them afterwards.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession resize data/orders --partitions 16
  procession resize kafka://localhost:9092/orders --partitions 12 --subscription billing --subscription audit")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// The new partition count
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: u32,
    /// On Kafka, a consumer group to check; repeatable [default: all that have committed offsets]
    #[arg(long, value_name = "NAME")]
    subscription: Vec<String>,
}

/// The line of JSON.
#[derive(Debug, Serialize)]
struct Resized {
    from: u32,
    to: u32,
    /// The consumer groups that had to be drained.
    drained: Vec<String>,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let is_topic = matches!(args.log.location, Location::Kafka { .. });
    if !is_topic && !args.subscription.is_empty() {
        return Err("this log keeps order without being drained; omit --subscription".into());
    }
    let if_locked =
        "If that is a running application, stop it first, or call `Log::resize` inside it.";
    let log = args.log.write(IfMissing::Fail, if_locked).await?;
    let to = args.partitions;
    let from = log.info().partitions.get();
    #[allow(clippy::match_single_binding, reason = "without the feature `kafka`")]
    let drained = match &log {
        #[cfg(feature = "kafka")]
        procession::AnyLog::Kafka(topic) if to > from => grow(topic, &args).await?,
        _ => log.resize(to).await.map(|()| Vec::new())?,
    };
    log.clone().close().await?;
    if !is_topic
        && to != from
        && let Err(error) = note_parked(&args).await
    {
        note(&format!("the subscriptions were not checked for parked keys: {error}"));
    }

    let (name, count) = (&log.info().name, phrases::count(to.into(), "partition"));
    let mut text = match from == to {
        true => format!("log {name:?} already has {count}\n"),
        false => format!("resized log {name:?} from {from} to {count}\n"),
    };
    if !drained.is_empty() {
        let names = drained.join(", ");
        text += &format!(
            "drained consumer groups: {names}\ntheir order holds only if the producers were stopped; restart those \
             now, so that they use the new count\n"
        );
    }
    out.report(&Resized { from, to, drained }, &text)
}

/// A parked group that has moved may get parked records in several partitions.
async fn note_parked(args: &Args) -> Result<(), CliError> {
    let subscriptions = Subscriptions::open(&args.log).await?;
    for name in subscriptions.names(None).await? {
        let mut parked = Vec::new();
        for (partition, progress) in (0..).zip(subscriptions.offsets(&name).all_progress().await?) {
            if progress.is_some_and(|it| it.has_parked_groups()) {
                parked.push(partition);
            }
        }
        if !parked.is_empty() {
            note(&format!(
                "subscription {name:?} has parked keys in {}; the new records of those that have moved wait or \
                 are parked too, until you redrive or discard those keys",
                listed(&parked)
            ));
        }
    }
    Ok(())
}

/// Adds partitions to a topic, and returns the names of the consumer groups that had to be drained.
#[cfg(feature = "kafka")]
async fn grow(topic: &procession::KafkaLog, args: &Args) -> Result<Vec<String>, CliError> {
    let mut names = args.subscription.clone();
    if names.is_empty() {
        let listed = Subscriptions::open(&args.log).await?.names(None).await?;
        names.extend(listed.iter().map(ToString::to_string));
        if !topic.store().lists_all().await {
            note(
                &"ACLs may hide subscriptions from this user, and those are not checked; grant Describe on the \
                 cluster, or name each with --subscription",
            );
        }
    }
    let others = topic.must_drain(&names.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    if !others.is_empty() {
        topic.check_drained(&others).await?;
    }
    topic.add_partitions(args.partitions).await?;
    Ok(others.into_iter().map(str::to_owned).collect())
}

/// `partition 3`, `partitions 0, 2`
fn listed(partitions: &[u32]) -> String {
    let numbers: Vec<_> = partitions.iter().map(u32::to_string).collect();
    format!("partition{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(", "))
}
