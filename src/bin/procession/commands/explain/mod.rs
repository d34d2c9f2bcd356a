//! `procession explain`: the state of one group, from committed progress and the park log.

mod search;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::SystemTime;

use procession::backend::{GroupCursor, Growth, RoutingEpoch};
use procession::consumer::Control;
use procession::dead_letter::LetterKind;
use procession::offsets::SubscriptionOffsets;
use procession::status::Unfinished;
use procession::{ErrorKind, GroupKey, Log, Offset, Partition, Position, Progress, Timestamp};
use serde::Serialize;

use self::search::search;
use super::deleted::Deleted;
use super::opaque::Opaque;
use super::own_logs::{Entry, Lookup, OwnLogs};
use super::subscriptions::{Member, Subscriptions};
use crate::error::CliError;
use crate::location::{Location, LogArgs, location_parser};
use crate::output::names::{self, shell_word};
use crate::output::phrases::{count, duration};
use crate::output::{KeyName, Output, note};

/// Say why a key is stuck, and what to do next
///
/// Reads the committed progress, the park log and the stored pauses, so it works whether or not the application runs.
/// It cannot see running turns or retries: those records are reported as unfinished.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession explain data/orders order-17
  procession explain kafka://localhost:9092/orders hex:00ff --subscription billing --json")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// The key: text, or bytes such as `hex:00ff`
    #[arg(value_name = "KEY")]
    key: KeyName,
    /// Explain it only for this subscription
    #[arg(long, value_name = "NAME")]
    subscription: Option<String>,
    /// A park or dead-letter log of the subscription; may be repeated [default: SUBSCRIPTION-parked]
    #[arg(long, value_name = "LOG", value_parser = location_parser())]
    park: Vec<Location>,
    /// The key's partition, if its producer does not use the default partitioner
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum State {
    Idle,
    Unfinished,
    Isolated,
    CrashSuspect,
    Parked,
    Cascaded,
    Unknown,
}

/// A line of JSON: the group in one subscription.
#[derive(Debug, Serialize)]
struct Explanation<'a> {
    subscription: &'a str,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    exact_key: Option<String>,
    partition: u32,
    /// Where the log's router sends the key. It differs from `partition` if the producer uses another one, or
    /// if the group has unfinished records from before a resize.
    routed_partition: u32,
    /// The partition's committed offset.
    committed: u64,
    state: State,
    /// The first record that is not done: parked, cascaded or unfinished.
    head: Option<Head>,
    /// The number of unfinished records found in the log.
    unfinished: u64,
    /// If `false`, there may be more.
    is_complete: bool,
    /// Where the open Kafka transaction starts that some of them wait for.
    #[serde(skip_serializing_if = "Option::is_none")]
    open_transaction: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<Deleted>,
    crashes: u32,
    /// Whether the key has a stored pause.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_paused: bool,
    /// The group's records in the park and dead-letter logs, and the last failure of the first.
    letters: u64,
    attempts: Option<u32>,
    error: Option<&'a str>,
    advice: String,
    /// The owner of the partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<Member>,
}

#[derive(Debug, Serialize)]
struct Head {
    offset: u64,
    age_ms: u64,
    #[serde(skip)]
    routing: RoutingEpoch,
    #[serde(skip)]
    time: Timestamp,
}

/// From this many unfinished records on, the advice mentions a hot key.
const LONG_BACKLOG: u64 = 100;

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let subscriptions = Subscriptions::open(&args.log).await?;
    let (log, names) =
        (subscriptions.log(), subscriptions.names(args.subscription.as_deref()).await?);
    let info = log.info();
    if names.is_empty() {
        let advice = "start a consumer, or use `procession admin explain` if it keeps its progress in another store";
        return Err(format!(
            "no subscription has committed progress in log {:?}; {advice}",
            info.name
        )
        .into());
    }
    let last = log.readable_partitions().get() - 1;
    if let Some(number) = args.partition.filter(|number| *number > last) {
        return Err(format!("partition {number} does not exist; use one from 0 to {last}").into());
    }
    let mut own_logs = OwnLogs::new(&args.log, &args.park).await?;
    let mut unseen = Vec::new();
    for name in &names {
        let offsets = subscriptions.offsets(name);
        let mut progress = offsets.all_progress().await?;
        own_logs.complete(name, &mut progress).await;
        let letters = own_logs.letters(name, &progress).await;
        let all_entries = match &letters {
            Lookup::Found(entries) => &entries[..],
            Lookup::Missing | Lookup::Unreadable => &[],
        };
        // A subscription may have several topics, even if only one has letters yet.
        let names_source = matches!(args.log.location, Location::Kafka { .. })
            || all_entries.iter().any(|(_, group)| group.origin.log != info.uuid);
        let is_own = |(_, group): &&Entry| {
            group.origin.log == info.uuid && group.origin.subscription == *name
        };
        let mut entries: Vec<_> = all_entries.iter().filter(is_own).collect();
        // Groups that wait come before plain dead letters.
        entries.sort_by_key(|(_, group)| group.kind == LetterKind::Dead);
        let subject = Subject {
            args: &args,
            log: &log,
            name,
            offsets,
            progress,
            controls: own_logs.controls(subscriptions.readable(), name).await,
            entries,
            park_log_advice: match letters {
                Lookup::Unreadable => "The subscription's park log cannot be read.",
                _ => "Pass the subscription's park log as --park.",
            },
            names_source,
        };
        let explanations = subject.explain_name().await?;
        if explanations.is_empty() {
            unseen.push(format!("{name:?}"));
        }
        for (key, mut explanation) in explanations {
            explanation.member =
                Member::owner(&subscriptions.members(name).await, explanation.partition);
            out.report(&explanation, &text(&key, &explanation))?;
        }
    }
    let message = format!(
        "{} was not seen in the backlog of subscription {}; it is idle, or parked in a log that --park does not name, or \
         the key or its format is wrong",
        args.key,
        unseen.join(", ")
    );
    if unseen.len() == names.len() {
        return Err(message.into());
    }
    if !unseen.is_empty() {
        note(&message);
    }
    Ok(())
}

/// One subscription, and its entries in the park logs.
struct Subject<'a> {
    args: &'a Args,
    log: &'a Arc<dyn Log>,
    name: &'a str,
    offsets: SubscriptionOffsets,
    /// By partition.
    progress: Vec<Option<Progress>>,
    controls: Vec<Control>,
    entries: Vec<&'a Entry>,
    /// What to say if the progress has parked keys that `entries` lacks.
    park_log_advice: &'static str,
    /// Whether a redrive needs `--source` to leave out the same key of other logs.
    names_source: bool,
}

impl<'a> Subject<'a> {
    /// Explains each key that the argument stands for.
    async fn explain_name(&self) -> Result<Vec<(GroupKey, Explanation<'a>)>, CliError> {
        let Args { key: name, partition, log, .. } = self.args;
        let mut routed = None;
        if let Some(key) = name.bytes()? {
            let found = self.explain_key(&key, partition.map(Partition::new)).await?;
            // Only the producers of a topic choose partitions by themselves.
            if found.head.is_some()
                || partition.is_some()
                || !matches!(log.location, Location::Kafka { .. })
            {
                return Ok(vec![(key, found)]);
            }
            routed = Some((key, found));
        }
        let found = search(&**self.log, &self.progress, name).await?;
        if !found.is_complete {
            note(
                &"the backlog is too long to search all of it; pass the key's bytes and --partition",
            );
        }
        let parked = self
            .entries
            .iter()
            .filter_map(|(_, it)| Some((it.group.clone()?, it.origin.partition)));
        let places: BTreeSet<_> =
            parked.filter(|(key, _)| name.matches(key)).chain(found.places).collect();
        let mut all = Vec::new();
        for (key, at) in places {
            if partition.is_none_or(|number| number == at.get()) {
                all.push((key.clone(), self.explain_key(&key, Some(at)).await?));
            }
        }
        if all.iter().any(|(_, it)| it.state != State::Idle) {
            all.retain(|(_, it)| it.state != State::Idle);
        } else if let Some((key, mut routed)) = routed {
            if routed.state == State::Idle
                && let Some((other, _)) =
                    found.progress.iter().find(|(at, it)| lacks_park_log(it, &self.entries_of(*at)))
            {
                routed.state = State::Unknown;
                // Only the advice to redrive its dead letters still holds.
                let redrive = if routed.letters > 0 { routed.advice + "\n" } else { String::new() };
                routed.advice = format!(
                    "{redrive}Partition {other} has parked keys, and this may be one if its producer uses another partitioner. {}",
                    self.park_log_advice
                );
            }
            all = vec![(key, routed)];
        }
        Ok(all)
    }

    /// While a topic grows, the partitions in which the key has unfinished records or letters, or may have letters that
    /// `--park` does not show. A topic lists no earlier counts.
    async fn partitions_in_growth(&self, key: &GroupKey) -> Result<BTreeSet<Partition>, CliError> {
        if self.log.growth() == Growth::Coordinated {
            return Ok(BTreeSet::new());
        }
        let count = self.log.info().partitions;
        let all = &self.progress;
        if !all.iter().flatten().any(|progress| progress.is_growing(count)) {
            return Ok(BTreeSet::new());
        }
        let unchecked = (0..).map(Partition::new).zip(all).filter_map(|(partition, progress)| {
            lacks_park_log(progress.as_ref()?, &self.entries_of(partition)).then_some(partition)
        });
        let found = search(&**self.log, &self.progress, &self.args.key).await?.places;
        let unfinished =
            found.into_iter().filter(|(found, _)| found == key).map(|(_, partition)| partition);
        let letters = self.entries.iter().filter(|(_, entry)| entry.group.as_ref() == Some(key));
        Ok(unfinished
            .chain(unchecked)
            .chain(letters.map(|(_, entry)| entry.origin.partition))
            .collect())
    }

    fn entries_of(&self, partition: Partition) -> Vec<&'a Entry> {
        self.entries.iter().copied().filter(|(_, it)| it.origin.partition == partition).collect()
    }

    async fn explain_key(
        &self,
        key: &GroupKey,
        partition: Option<Partition>,
    ) -> Result<Explanation<'a>, CliError> {
        let (log, info) = (self.log, self.log.info());
        let route = |count| Partition::new(info.router.route(key.as_ref(), count));
        // The key's partitions under every count that the log has had, the current one first.
        let mut routes = vec![route(info.partitions)];
        for resize in log.resizes().await? {
            if !routes.contains(&route(resize.from)) {
                routes.push(route(resize.from));
            }
        }
        if partition.is_none() {
            let moved = self.partitions_in_growth(key).await?;
            routes.extend(moved.into_iter().filter(|moved| *moved != route(info.partitions)));
        }
        let earliest = log.ends(Position::Earliest).await?;
        // A dead letter knows the partition better than the router.
        let own = self.entries.iter().find(|(_, it)| it.group.as_ref() == Some(key));
        let unrouted = own.map(|(_, it)| it.origin.partition).filter(|it| !routes.contains(it));
        let (mut parts, mut unchecked) = (Vec::new(), Vec::new());
        for partition in partition.or(unrouted).map_or(routes, |known| vec![known]) {
            let entries = self.entries_of(partition);
            let progress = self.progress.get(partition.get() as usize).cloned().flatten();
            let of = (&self.args.log.location, self.name, partition);
            let deleted = progress.as_ref().and_then(|it| Deleted::find(of, &earliest, it));
            let progress = progress.unwrap_or_default();
            if lacks_park_log(&progress, &entries) {
                unchecked.push(partition);
            }
            parts.push(explain(self, key, partition, (&progress, deleted), &entries).await?);
        }
        let mut explanation = merge(parts).expect("a key has a partition");
        for partition in unchecked {
            explanation.advice += &format!(
                "\nPartition {partition} has parked keys, and this may be one. {}",
                self.park_log_advice
            );
        }
        explanation.advice = explanation.advice.trim_start().to_owned();
        Ok(explanation)
    }
}

/// After a resize, a group may have records in several partitions. The oldest that is not done decides its state.
fn merge(mut parts: Vec<Explanation<'_>>) -> Option<Explanation<'_>> {
    parts.sort_by_key(|it| {
        let head = it.head.as_ref().map(|head| (head.routing, head.time));
        (head.is_none(), head, it.state == State::Idle, it.letters == 0)
    });
    parts.into_iter().reduce(|mut first, later| {
        if later.unfinished > 0 {
            let (records, partition) = (count(later.unfinished, "record"), later.partition);
            first.advice += &format!("\nThe log was resized: {records} of the key in partition {partition} must wait too.");
        }
        first.unfinished += later.unfinished;
        first.letters += later.letters;
        first.is_complete &= later.is_complete;
        first
    })
}

/// `entries` are those of all groups in the partition.
async fn explain<'a>(
    subject: &Subject<'a>,
    key: &GroupKey,
    partition: Partition,
    (progress, deleted): (&Progress, Option<Deleted>),
    entries: &[&'a Entry],
) -> Result<Explanation<'a>, CliError> {
    let Subject { log, name: subscription, ref offsets, .. } = *subject;
    let (info, isolated) = (log.info(), progress.isolated());
    let hash = GroupCursor::hash(Some(key.as_ref()));
    let is_isolated = isolated.iter().flat_map(|it| &it.cursors).any(|it| it.group == hash);
    let opaque = Opaque::of(progress);
    let found = match opaque.is_some() {
        true => Unfinished::default(),
        false => Unfinished::find(&**log, partition, progress, key).await?,
    };
    let crashes = found.head.as_ref().map_or(0, |head| progress.crashes(head.offset));
    let own: Vec<_> = entries.iter().filter(|(_, it)| it.group.as_ref() == Some(key)).collect();
    let first = own.first().map(|(_, group)| group);
    let held = own.first().filter(|(_, group)| group.kind != LetterKind::Dead);
    let lacks_park_log = lacks_park_log(progress, entries);
    let state = match (held, &found.head) {
        (Some((_, group)), _) if group.kind == LetterKind::Parked => State::Parked,
        (Some(_), _) => State::Cascaded,
        _ if crashes > 0 => State::CrashSuspect,
        _ if is_isolated => State::Isolated,
        (_, Some(_)) => State::Unfinished,
        _ if lacks_park_log || !found.is_complete || deleted.is_some() => State::Unknown,
        _ => State::Idle,
    };
    let head = held.map(|(_, group)| &group.head.stored).or(found.head.as_ref());

    let mut advice = Vec::from_iter(deleted.as_ref().map(|it| it.advice.clone()));
    if let Some(start) = found.open_transaction {
        advice.push(format!(
            "The partition has an open transaction at offset {start}. No record from there on is read until its producer commits or aborts it; `kafka-transactions.sh` finds the producer."
        ));
    }
    let is_readable = |offset| found.open_transaction.is_none_or(|start| offset < start);
    let waiting = found.head.as_ref().filter(|head| held.is_none() && is_readable(head.offset));
    let now = Timestamp::from(SystemTime::now()).as_millis();
    let handover_ms = progress.handed_over_until().map(|end| end.as_millis().saturating_sub(now));
    let handover_ms = handover_ms.filter(|left| *left > 0 && waiting.is_some());
    let refusal = match waiting.filter(|head| head.routing > RoutingEpoch::FIRST) {
        Some(head) => offsets.skip(partition, head.offset).dry_run().await.err(),
        None => None,
    };
    let is_paused = subject.controls.contains(&Control::PauseGroup(key.clone()));
    if is_paused {
        advice.push("The key is paused. To let it run, use `procession admin resume`.".to_owned());
    }
    if let Some(left_ms) = handover_ms {
        advice.push(format!(
            "An earlier owner has handed the partition over, and may still run this record, for up to {}. `procession admin explain` names that member.",
            duration(left_ms.unsigned_abs().div_ceil(1_000))
        ));
    } else if refusal.is_some_and(|error| error.kind() == ErrorKind::Unsupported) {
        advice.push(
            "The log was resized, and the record may wait for the key's records in an earlier partition, so it cannot be skipped. `procession admin explain` shows what it waits for."
                .to_owned(),
        );
    } else if waiting.is_some() && !is_paused {
        advice.push(match state {
            State::CrashSuspect => "The record may be crashing the process. It runs alone after a restart, and goes to the failure policy when it runs out of attempts.",
            State::Isolated => "The key is slow or stuck, and delays no other key. The application's log or `procession admin explain` shows its current turn.",
            _ if found.records >= LONG_BACKLOG => "If the head record advances between two calls, the key is hot: slow down its producer or speed up its turns. Otherwise check that a member is running; its admin page or log shows retries and pauses.",
            _ => "Check that a member is running. The application's log or `procession admin explain` shows retries and pauses.",
        }.to_owned());
    }
    advice.extend(own.iter().map(|entry| redrive_advice(entry, subject)));
    if let Some(opaque) = opaque {
        advice.push(opaque.advice().into());
    } else if state == State::Unknown && !found.is_complete {
        advice.push(
            "The backlog is too long to search. Check the lag with `procession status`.".into(),
        );
    }
    if advice.is_empty() && !lacks_park_log {
        advice.push(format!(
            "With an ordering key, use `procession admin explain`: this command searches only record keys.\nNothing to do if the consumer has no ordering key. If the handler buffers records for version checks, `procession admin outbox` lists those that wait or have failed. If the key's producer does not send it to partition {partition}, pass --partition. If the keys are not text, pass --key-format."
        ));
    }
    Ok(Explanation {
        subscription,
        key: names::json_key(key),
        exact_key: names::json_exact_key(key),
        partition: partition.get(),
        routed_partition: info.router.route(key.as_ref(), info.partitions),
        committed: progress.next.get(),
        state,
        head: head.map(|head| Head {
            offset: head.offset.get(),
            age_ms: now.saturating_sub(head.log_time.as_millis()).max(0).unsigned_abs(),
            routing: head.routing,
            time: head.log_time,
        }),
        unfinished: found.records,
        is_complete: found.is_complete,
        open_transaction: found.open_transaction.map(Offset::get),
        deleted,
        crashes,
        is_paused,
        letters: own.iter().map(|(_, group)| group.letters).sum(),
        attempts: first.map(|group| group.head.attempts),
        error: first.and_then(|group| group.head.error.as_deref()),
        advice: advice.join("\n"),
        member: None,
    })
}

fn lacks_park_log(progress: &Progress, entries: &[&Entry]) -> bool {
    progress.has_parked_groups() && entries.iter().all(|(_, it)| it.kind == LetterKind::Dead)
}

fn redrive_advice((location, group): &Entry, subject: &Subject<'_>) -> String {
    if group.ordered {
        return "A redrive has been requested. It proceeds while a member is running.".to_owned();
    }
    let kind = if group.kind == LetterKind::Parked { "parked" } else { "dead" };
    let (log, key) = (shell_word(&location.to_string()), names::of_group(group.group.as_ref()));
    let format = names::key_format_option();
    let source = group.source_name.as_deref().filter(|_| subject.names_source);
    let source = source.map(|it| format!("--source={} ", shell_word(it))).unwrap_or_default();
    let separator = if key.starts_with('-') { "-- " } else { "" };
    let login = subject.args.log.client.reminder();
    format!(
        "Fix the cause, then run{login}: procession {kind} redrive --log {log} {source}{format}{separator}{}",
        shell_word(&key)
    )
}

fn text(key: &GroupKey, it: &Explanation<'_>) -> String {
    let state = match it.state {
        State::Idle => "idle, unless the subscription has an ordering key".to_owned(),
        State::Unfinished => "unfinished".to_owned(),
        State::Isolated => "isolated; its backlog is read separately".to_owned(),
        State::CrashSuspect => {
            format!("crash suspect; crashes while its head record ran: {}", it.crashes)
        }
        State::Parked => "parked".to_owned(),
        State::Cascaded => "cascaded; its newer records become dead letters".to_owned(),
        State::Unknown => "unknown".to_owned(),
    };
    let (group, Explanation { subscription, partition, .. }) = (names::quoted(Some(key)), it);
    let mut lines = vec![match it.head {
        Some(Head { offset, age_ms, .. }) => {
            format!(
                "write:   the head record is at offset {offset}, {} old",
                duration(age_ms / 1_000)
            )
        }
        None => "write:   no waiting record was found".to_owned(),
    }];
    lines.push(format!("route:   the log's router chooses partition {}", it.routed_partition));
    if it.routed_partition != *partition {
        lines.push(
            "         its producer has another partitioner, or the log was resized".to_owned(),
        );
    }
    if let Some(member) = &it.member {
        lines.push(format!("member:  {member}"));
    }
    let bound = if it.is_complete { "" } else { "at least " };
    lines.push(format!("execute: {bound}{} unfinished in the log", count(it.unfinished, "record")));
    if let Some(attempts) = it.attempts {
        let (records, attempts) = (count(it.letters, "record"), count(attempts.into(), "attempt"));
        lines.push(format!(
            "         {records} parked or dead-lettered, the first after {attempts}"
        ));
    }
    if let Some(error) = it.error {
        lines.push(format!("         last error: {}", names::escaped(error)));
    }
    lines
        .push(format!("commit:  partition {partition} is committed up to offset {}", it.committed));
    lines.extend(it.advice.lines().map(str::to_owned));
    let title =
        format!("{group} in subscription {subscription:?}, partition {partition}: {state}\n");
    lines.iter().fold(title, |mut text, line| {
        // Writing into a string never fails.
        let _ = writeln!(text, "  {line}");
        text
    })
}
