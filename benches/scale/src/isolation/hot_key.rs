//! Measures the healthy keys' delay behind a hot key or a noisy tenant on Kafka, for procession and its peers.

use std::collections::HashMap;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::backlog::Service;
use super::cases::hot_key;
use super::settings::Settings;
use super::step::{Backend, Stage};
use super::wide;
use super::workload::{Layout, Share};
use crate::site::{Environment, Location};

const HEALTHY_KEYS: u32 = 1_000;
const SERVICE: Duration = Duration::from_millis(1);
const RECORDS_PER_NOISY_KEY: u64 = 5;

#[derive(Debug, clap::Args)]
#[group(id = "hot-key")]
pub(crate) struct Args {
    /// The numbers of records of the hot key
    #[arg(long, value_delimiter = ',', default_value = "1000,10000,100000,1000000")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    backlogs: Vec<u64>,
    /// Spread the backlog over the keys of one tenant, and report the p99 with and without tenants
    #[arg(long)]
    tenants: bool,
    /// A Java consumer of benches/kafka to run on the same topics; the command is a JSON array
    #[arg(long, value_name = "NAME=COMMAND", value_parser = peer)]
    peer: Vec<Peer>,
    /// Stop a peer this long after its first handler started
    #[arg(long, default_value_t = 20)]
    cap_seconds: u64,
    #[command(flatten)]
    environment: Environment,
}

#[derive(Clone, Debug)]
struct Peer {
    name: String,
    command: Vec<String>,
}

struct Point {
    /// The cap, if not all healthy keys finished.
    delay_seconds: f64,
    healthy_finished: u32,
    peak_rss_bytes: u64,
}

/// Prints one CSV row per backlog and consumer.
pub(crate) fn run(args: &Args) -> Result<()> {
    println!("consumer,backlog,delay_s,capped,healthy_finished,peak_rss_mib");
    for &backlog in &args.backlogs {
        let print = |name: &str, Point { delay_seconds, healthy_finished, peak_rss_bytes }| {
            let (capped, rss) = (healthy_finished < HEALTHY_KEYS, peak_rss_bytes >> 20);
            println!("{name},{backlog},{delay_seconds:.3},{capped},{healthy_finished},{rss}");
        };
        let (mut workload, mut service) = (hot_key(backlog, HEALTHY_KEYS, Layout::Front), SERVICE);
        let mut ours = vec![("procession", Settings::default())];
        if args.tenants {
            let keys = backlog.div_ceil(RECORDS_PER_NOISY_KEY).try_into()?;
            (workload.lagging.keys, service) = (keys, wide::SERVICE);
            ours.push(("procession-tenants", Settings::noisy_tenant(keys)));
        }
        let mut stage = Stage::filled(&args.environment, (Backend::Kafka, 1), workload)?;
        for (name, settings) in ours {
            stage.settings = settings;
            let report = stage.backlog(Service::Slow(service))?;
            let delay = if args.tenants { report.healthy_p99 } else { report.healthy };
            let (delay_seconds, peak_rss_bytes) =
                (delay.as_secs_f64(), report.process.peak_rss_bytes);
            print(name, Point { delay_seconds, healthy_finished: HEALTHY_KEYS, peak_rss_bytes });
        }
        for peer in &args.peer {
            let point = peer.run(stage.location(), workload.lagging, service, args);
            print(
                &peer.name,
                point.with_context(|| format!("{} with a backlog of {backlog}", peer.name))?,
            );
        }
    }
    Ok(())
}

impl Peer {
    fn run(
        &self,
        location: &Location,
        backlog: Share,
        service: Duration,
        args: &Args,
    ) -> Result<Point> {
        let Location::Kafka { brokers, topic, .. } = location else {
            bail!("a peer needs a topic")
        };
        let (program, arguments) = self.command.split_first().context("the command is empty")?;
        let mut command = Command::new(program);
        command.args(arguments).args(["--brokers", brokers, "--topic", topic]);
        command.args(["--group", &format!("{topic}-{}", self.name)]);
        for (flag, value) in [
            ("--records", backlog.records + u64::from(HEALTHY_KEYS)),
            ("--keys", u64::from(HEALTHY_KEYS + backlog.keys)),
            ("--slow-key", 0),
            ("--slow-keys", backlog.keys.into()),
            ("--slow-ms", service.as_millis() as u64),
            ("--slow-count", backlog.records),
            ("--others-within-s", args.cap_seconds),
        ] {
            command.arg(flag).arg(value.to_string());
        }
        let output = command.stderr(Stdio::inherit()).output();
        let output = output.with_context(|| format!("cannot start {program}"))?;
        ensure!(output.status.success(), "the peer ended with {}", output.status);
        let delay = if args.tenants { "others_p99_s" } else { "others_finish_s" };
        parse(&String::from_utf8(output.stdout)?, delay, args.cap_seconds)
    }
}

/// Parses a peer's line of `name=value` fields.
fn parse(line: &str, delay: &str, cap_seconds: u64) -> Result<Point> {
    let fields: HashMap<_, _> = line.split_whitespace().filter_map(|f| f.split_once('=')).collect();
    let field = |name| fields.get(name).copied().with_context(|| format!("no {name} in {line:?}"));
    ensure!(field("finished")? != "0", "the peer handled no record");
    for violation in ["reordered", "overlaps", "duplicates"] {
        ensure!(field(violation)? == "0", "the peer reports {violation}: {line}");
    }
    let healthy_finished = field("others_finished")?.parse()?;
    let finished = healthy_finished == HEALTHY_KEYS;
    Ok(Point {
        delay_seconds: if finished { field(delay)?.parse()? } else { cap_seconds as f64 },
        healthy_finished,
        peak_rss_bytes: field("peak_rss_kib")?.parse::<u64>()? << 10,
    })
}

fn peer(text: &str) -> Result<Peer> {
    let (name, command) = text.split_once('=').context("expected NAME=COMMAND")?;
    Ok(Peer { name: name.into(), command: serde_json::from_str(command)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str =
        "finished=5 reordered=0 overlaps=0 duplicates=0 others_finished=3 peak_rss_kib=1";

    #[test]
    fn an_unfinished_peer_is_reported_at_the_cap() {
        let point = parse(LINE, "others_finish_s", 20).unwrap();
        assert_eq!((point.delay_seconds, point.healthy_finished), (20.0, 3));
    }

    #[test]
    fn a_peer_that_did_not_start_or_reordered_is_an_error() {
        assert!(parse(&LINE.replace("finished=5", "finished=0"), "", 20).is_err());
        assert!(parse(&LINE.replace("reordered=0", "reordered=1"), "", 20).is_err());
    }
}
