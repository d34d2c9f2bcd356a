//! Three members copy the permit events while they are killed at random and the server crashes.
//!
//! `PROCESSION_KILLS=100` is the long form, with all events. `PROCESSION_SEED` repeats the choices, but not the timing.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use procession_core::{Failure, Letters, Log, Output, Policy, Position, Record, Stored, Turn};
use procession_postgres::PostgresLog;
use procession_testkit::CountAttempts;
use sqlx::PgPool;

use crate::support::{Process, Server, read_all};

const EVENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/data/permits.csv");
const URL: &str = "PROCESSION_TEST_OUTPUTS";
/// A file that gets a byte for each turn that succeeds.
const RUNS: &str = "PROCESSION_TEST_RUNS";
const EVENTS_PER_KILL: usize = 86;
const STALL: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn kills_and_server_crashes_leave_each_output_once_and_in_order() {
    let variable = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let kills = variable("PROCESSION_KILLS").unwrap_or(5) as usize;
    let seed = variable("PROCESSION_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("PROCESSION_SEED={seed}");
    let (mut random, server) = (fastrand::Rng::with_seed(seed), Server::start());
    let text = std::fs::read_to_string(EVENTS).unwrap();
    let event = |(number, line): (usize, &str)| {
        Record::new(line.split(',').next().unwrap().to_owned(), format!("{number},{line}"))
    };
    let events: Vec<_> =
        text.lines().skip(1).enumerate().map(event).take(kills * EVENTS_PER_KILL).collect();
    let [source, copies, parked] = open(&PgPool::connect(&server.url).await.unwrap()).await;
    let runs = tempfile::NamedTempFile::new().unwrap();
    let spawn = || spawn(&server.url, runs.path());
    let mut members = [spawn(), spawn(), spawn()];

    let (mut sent, mut crashes) = (0, 0);
    for (kill, chunk) in events.chunks(events.len().div_ceil(kills)).enumerate() {
        let receipts = source.producer().send_many(chunk.to_vec()).await;
        assert!(receipts.iter().all(Result::is_ok));
        // The members have caught up with the earlier events, and are in the middle of these.
        wait_for(sent + random.usize(1..chunk.len() / 2), &copies, &parked, &mut members).await;
        sent += chunk.len();
        members[random.usize(..members.len())] = spawn();
        if kill % 10 == 2 {
            server.crash();
            crashes += 1;
        }
    }
    wait_for(events.len(), &copies, &parked, &mut members).await;
    // A repeat could still follow until the progress has reached the end.
    crate::support::eventually("all is committed", async || {
        source.lag("copy").await.unwrap().iter().all(|lag| *lag == 0)
            && Letters::new(parked.clone()).list().await.unwrap().is_empty()
    })
    .await;
    drop(members);

    let by_key = |mut records: Vec<Record>| {
        records.sort_by(|a, b| a.key().cmp(&b.key()));
        records.iter().map(|it| it.payload().cloned()).collect::<Vec<_>>()
    };
    let found = read_all(&copies).await.into_iter().map(|(_, Stored { record, .. })| record);
    let (found, expected) = (by_key(found.collect()), by_key(events));
    let repeated = runs.as_file().metadata().unwrap().len() as usize - expected.len();
    println!(
        "events={} outputs={} kills={kills} server_crashes={crashes} handlers_repeated={repeated}",
        expected.len(),
        found.len()
    );
    assert_eq!(found.iter().zip(&expected).find(|(found, expected)| found != expected), None);
    assert_eq!(found.len(), expected.len());
    assert!(repeated > 0 || kills < 20, "no kill interrupted any work");
}

/// Not a test by itself. It runs until its standard input is closed.
#[tokio::test]
async fn child_copies() {
    let Ok(url) = std::env::var(URL) else { return };
    std::thread::spawn(|| {
        std::io::stdin().lines().for_each(drop);
        std::process::exit(0);
    });
    let runs = File::options().append(true).open(std::env::var(RUNS).unwrap()).unwrap();
    let [source, copies, parked] = open(&PgPool::connect_lazy(&url).unwrap()).await;
    let output = Output::new(copies);
    let handler = async |turn: Turn| {
        turn.emit(&output, turn.record().original())?;
        tokio::time::sleep(Duration::from_millis(fastrand::u64(..60))).await;
        let number = String::from_utf8_lossy(turn.payload());
        if number.split(',').next().unwrap().ends_with("77") && !turn.is_redriven() {
            return Err(Failure::permanent("needs a redrive"));
        } else if fastrand::u8(..50) == 0 {
            return Err(Failure::transient("try again"));
        }
        (&runs).write_all(b".").map_err(Failure::transient)
    };
    let builder = source.subscribe("copy").count_attempts().output(&output).exactly_once();
    builder.on_exhausted(Policy::park(parked)).run_local(handler).await.unwrap();
}

/// Retries while the server restarts. The lease is short, so that the partitions of a killed member move soon.
async fn open(pool: &PgPool) -> [PostgresLog; 3] {
    let open = async |name| loop {
        match PostgresLog::open(pool, name).partitions(6).lease(Duration::from_secs(1)).await {
            Err(error) if error.is_retryable() => {}
            result => return result.unwrap(),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    [open("permits").await, open("copies").await, open("parked").await]
}

fn spawn(url: &str, runs: &Path) -> Process {
    let mut command = Process::command("outputs::kills::child_copies");
    command.env(URL, url).env(RUNS, runs).stdin(Stdio::piped()).stdout(Stdio::null());
    Process(command.spawn().unwrap())
}

/// Redrives what is parked until the log has `count` outputs.
async fn wait_for(
    count: usize,
    copies: &PostgresLog,
    parked: &PostgresLog,
    members: &mut [Process],
) {
    let started = Instant::now();
    for round in 0.. {
        let ends = copies.ends(Position::End).await.unwrap();
        let stored: u64 = ends.iter().map(|end| end.get()).sum();
        if stored >= count as u64 {
            return;
        }
        assert!(started.elapsed() < STALL, "stalled at {stored} of {count} outputs");
        for member in &mut *members {
            assert_eq!(member.0.try_wait().unwrap(), None, "a member has ended by itself");
        }
        if round % 20 == 0 {
            // It may be refused while an earlier redrive runs.
            _ = Letters::new(parked.clone()).redrive_all().await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
