//! Three members copy the permit events to another topic under `exactly_once`, while they are killed and frozen and the
//! brokers restart one by one. The Java client then reads that topic.
//!
//! It needs replicas to pass: Kafka skips the transaction markers of a partition that has no leader.

use std::collections::HashMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use fastrand::Rng;
use futures::executor::block_on;
use futures::future::try_join_all;
use procession_core::{BoxError, Failure, Output, Record, Retry, Turn};
use procession_kafka::{KafkaLog, KafkaOptions};

use super::broker::{Broker, Reached, operate};
use super::with_brokers;
use crate::interrupt::Interrupt;
use crate::process::{End, Process};

const MEMBERS: usize = 3;
/// Events are sent in lots of this size, with a pause between them.
const LOT: (usize, Duration) = (20, Duration::from_millis(20));
/// Longer than a member's session and its transaction timeout.
const FREEZE: Duration = Duration::from_secs(6);
const PATIENCE: Duration = Duration::from_secs(180);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ExactlyOnce {
    /// How many members are killed. One is also frozen after every tenth kill
    #[arg(long, default_value_t = 100)]
    kills: u32,
    /// How often a broker is restarted; needs PROCESSION_KAFKA_STATE
    #[arg(long, default_value_t = 4)]
    restarts: u32,
    /// Of the victims and the pauses; random unless given
    #[arg(long)]
    seed: Option<u64>,
    /// Leave `exactly_once` out, which must fail with duplicates
    #[arg(long, hide = true)]
    plant: bool,
}

/// One member.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Copier {
    brokers: String,
    /// Of the source topic and the subscription.
    name: String,
    seat: usize,
    #[arg(long)]
    plant: bool,
    #[arg(long)]
    until_end: bool,
}

/// The values of each key, in order.
type ByKey = HashMap<String, Vec<String>>;

/// Runs, prints the counts, and says whether they are good.
pub(crate) fn run(args: &ExactlyOnce) -> Result<bool, BoxError> {
    let Some(addresses) = std::env::var("PROCESSION_KAFKA").ok().filter(|at| !at.is_empty()) else {
        return Err(with_brokers("3").into());
    };
    let seed = args.seed.unwrap_or_else(|| Rng::new().u64(..1 << 32));
    println!("seed={seed}");
    let (broker, name) = (Broker::reach(addresses)?, format!("once-{}", Rng::new().u32(..)));
    broker.create(&name, 6, &[])?;
    broker.create(&outputs_of(&name), 4, &[])?;
    let start = |seat: usize, until_end: bool| {
        let mut all = vec![broker.addresses.clone(), name.clone(), seat.to_string()];
        all.extend(args.plant.then(|| "--plant".to_owned()));
        all.extend(until_end.then(|| "--until-end".to_owned()));
        Process::start("exactly-once-life", &all)
    };
    let is_over = AtomicBool::new(false);
    let (sent, faults) = thread::scope(|scope| {
        let sender = scope.spawn(|| send(&broker.addresses, &name, &is_over));
        let faults = inflict(args, &broker, Rng::with_seed(seed), |seat| start(seat, false));
        is_over.store(true, Ordering::SeqCst);
        (sender.join().unwrap_or_else(|_| Err("the sender panicked".into())), faults)
    });
    let (sent, faults) = (sent?, faults?);
    expect(start(0, true)?.ends_within(PATIENCE)?, &End::InOrder)?;
    let [found, written] = ["read_committed", "read_uncommitted"]
        .map(|isolation| read_with_java(&broker.addresses, &outputs_of(&name), isolation));
    let (found, count) = (found?, |all: &ByKey| all.values().map(Vec::len).sum::<usize>());
    let written = written?;
    let aborted = count(&written) - count(&found);
    let [lost, duplicates, reordered] = compare(&sent, &found);
    println!(
        "records={} {faults} aborted={aborted} lost={lost} duplicates={duplicates} reordered={reordered}",
        count(&sent)
    );
    if sent != found {
        // These tell a fault of the sender, or a last member that stopped early, from one of the transactions.
        let source = read_with_java(&broker.addresses, &name, "read_uncommitted")?;
        let lag: i64 = broker.reached(&name, &name)?.iter().map(Reached::lag).sum();
        let [unwritten, ..] = compare(&sent, &written);
        eprintln!("source_records={} lag={lag} never_written={unwritten}", count(&source));
    }
    // Without aborted outputs, no fault has met a transaction.
    Ok(sent == found && aborted > 0)
}

fn outputs_of(name: &str) -> String {
    format!("{name}-outputs")
}

fn expect(end: End, expected: &End) -> Result<(), BoxError> {
    if end == *expected {
        Ok(())
    } else {
        Err(format!("a member ended unexpectedly: {end:?}").into())
    }
}

/// Sends the permit events again and again, until the run is over and at least once.
fn send(brokers: &str, topic: &str, is_over: &AtomicBool) -> Result<ByKey, BoxError> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/data/permits.csv");
    let (text, mut sent) = (std::fs::read_to_string(path)?, ByKey::new());
    let events: Vec<_> = text.lines().skip(1).filter_map(|line| line.split_once(',')).collect();
    let producer = options(brokers, topic).connect_blocking()?.producer();
    let lots = (0_u32..).flat_map(|round| events.chunks(LOT.0).map(move |lot| (round, lot)));
    for (round, lot) in lots {
        if round > 0 && is_over.load(Ordering::SeqCst) {
            break;
        }
        block_on(try_join_all(lot.iter().map(|(case, event)| {
            let values = sent.entry((*case).to_owned()).or_default();
            let value = format!("{},{event}", values.len());
            values.push(value.clone());
            producer.send(Record::new((*case).to_owned(), value))
        })))?;
        thread::sleep(LOT.1);
    }
    Ok(sent)
}

/// Kills and freezes members that have begun to work. Returns the counts.
fn inflict(
    args: &ExactlyOnce,
    broker: &Broker,
    mut random: Rng,
    start: impl Fn(usize) -> io::Result<Process>,
) -> Result<String, BoxError> {
    let mut interrupt = Interrupt::listen()?;
    let mut members = (0..MEMBERS).map(&start).collect::<io::Result<Vec<_>>>()?;
    let (mut works, mut kills, mut freezes, mut restarts) = ([false; MEMBERS], 0, 0, 0);
    while kills < args.kills {
        let seat = random.usize(..MEMBERS);
        if !works[seat] && !members[seat].heard("working", PATIENCE, || interrupt.is_hit()) {
            return Err(format!("a member did not work: {:?}", members.remove(seat).kill()?).into());
        }
        if interrupt.wait(Duration::from_millis(random.u64(..700))) {
            break;
        }
        if restarts < kills * (args.restarts + 1) / args.kills {
            let state = broker.state.as_ref().ok_or("restarts need PROCESSION_KAFKA_STATE")?;
            operate(&format!("restart --node {}", 1 + restarts % broker.nodes()), state)?;
            restarts += 1;
        } else if freezes < kills / 10 {
            members[seat].stop()?;
            interrupt.wait(FREEZE);
            members[seat].go_on()?;
            freezes += 1;
        } else {
            expect(members.remove(seat).kill()?, &End::Killed)?;
            members.insert(seat, start(seat)?);
            (works[seat], kills) = (false, kills + 1);
            continue;
        }
        works[seat] = true;
    }
    members.into_iter().try_for_each(|member| expect(member.kill()?, &End::Killed))?;
    Ok(format!("kills={kills} freezes={freezes} restarts={restarts}"))
}

fn read_with_java(brokers: &str, topic: &str, isolation: &str) -> Result<ByKey, BoxError> {
    let libs =
        std::env::var("PROCESSION_KAFKA_LIBS").map_err(|_| "PROCESSION_KAFKA_LIBS is not set")?;
    let java =
        std::env::var("JAVA_HOME").map_or_else(|_| "java".into(), |it| format!("{it}/bin/java"));
    let output = Command::new(java)
        .args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", &format!("{libs}/*")])
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/src/kafka/ReadTopic.java"))
        .args([brokers, topic, isolation])
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err(format!("the Java client failed: {}", output.status).into());
    }
    let mut found = ByKey::new();
    for (key, value) in str::from_utf8(&output.stdout)?.lines().filter_map(|it| it.split_once(','))
    {
        found.entry(key.to_owned()).or_default().push(value.to_owned());
    }
    Ok(found)
}

/// The numbers of lost and of repeated outputs, and of keys whose outputs first appear in another order.
fn compare(sent: &ByKey, found: &ByKey) -> [usize; 3] {
    let (mut lost, mut duplicates, mut reordered) = (0, 0, 0);
    for (key, sent) in sent {
        let (all, mut first) = (found.get(key).map_or(&[][..], Vec::as_slice), Vec::new());
        for value in all {
            if first.contains(&value) {
                duplicates += 1;
            } else {
                first.push(value);
            }
        }
        let present: Vec<_> = sent.iter().filter(|value| first.contains(value)).collect();
        lost += sent.len() - present.len();
        reordered += usize::from(present != first);
    }
    [lost, duplicates, reordered]
}

fn options(brokers: &str, topic: &str) -> KafkaOptions {
    KafkaLog::connect(brokers, topic)
        .connect_within(PATIENCE)
        .set("reconnect.backoff.max.ms", "500")
}

/// Runs a member until it is killed, or its driver ends.
pub(crate) fn live(args: &Copier) -> Result<(), BoxError> {
    let mut source = options(&args.brokers, &args.name)
        .set("session.timeout.ms", "3000")
        .set("heartbeat.interval.ms", "300")
        .set("transaction.timeout.ms", "4000");
    // This one keeps its transactional id across kills.
    if args.seat == 0 {
        source = source.set("group.instance.id", "static");
    }
    let output = Output::new(options(&args.brokers, &outputs_of(&args.name)).connect_blocking()?);
    let builder =
        source.connect_blocking()?.subscribe(&*args.name).circuit_breaker(None).output(&output);
    // A transaction is open most of the time.
    let builder = builder.commit_every(Duration::from_millis(10));
    let builder = builder.retry(Retry::unlimited().initial(Duration::from_millis(5)));
    let builder = if args.plant { builder } else { builder.exactly_once() };
    let builder = if args.until_end { builder.until_end() } else { builder };
    thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(2);
    });
    let is_working = AtomicBool::new(false);
    block_on(builder.run_blocking(16, move |turn: Turn| {
        if !is_working.swap(true, Ordering::SeqCst) {
            println!("working");
        }
        let key = turn.group().map(ToString::to_string).unwrap_or_default();
        turn.emit(&output, Record::new(key, turn.payload().to_vec()))?;
        match fastrand::u32(..200) {
            0 => thread::sleep(Duration::from_millis(300)),
            1..5 => return Err(Failure::transient("this attempt's output must not be sent")),
            _ => thread::sleep(Duration::from_millis(1)),
        }
        Ok(())
    }))?;
    Ok(())
}
