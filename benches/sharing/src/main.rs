//! Measures a shared file log: sends through the socket beside sends in one process, and takeovers after SIGKILL.
//!
//! ```sh
//! cargo run --release --manifest-path benches/Cargo.toml -p sharing-bench -- [throughput] [takeover]
//! ```
//!
//! The logs are in the temporary folder; set `TMPDIR` to measure another disk.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::executor::block_on;
use procession_core::{Log, Position, Producer, Record};
use procession_file::FileLog;

const PARTS: [&str; 2] = ["throughput", "takeover"];
const IN_FLIGHT: usize = 1024;
const ROUNDS: usize = 5;
const RECORDS: usize = 500_000;
/// Recovery reads the last segment, so the kills come while it is almost empty, half full and almost full.
const RECORDS_BEFORE_KILL: [usize; 3] = [5_000, 190_000, 370_000];

fn main() -> Result<()> {
    let parts: Vec<_> = std::env::args().skip(1).collect();
    if let [mode, path] = &parts[..]
        && mode == "--serve"
    {
        return serve(Path::new(path));
    }
    ensure!(parts.iter().all(|part| PARTS.contains(&&**part)), "usage: sharing-bench {PARTS:?}");
    let wanted = |part| parts.is_empty() || parts.iter().any(|it| it == part);
    println!(
        "load average: {}",
        std::fs::read_to_string("/proc/loadavg").unwrap_or_default().trim()
    );
    if wanted("throughput") {
        throughput()?;
    }
    if wanted("takeover") {
        takeover()?;
    }
    Ok(())
}

/// The three cases are interleaved, so that a change of the machine's speed affects all of them.
fn throughput() -> Result<()> {
    let names = ["not shared", "shared, in the primary", "shared, in a client"];
    let mut rates = names.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for (case, rates) in rates.iter_mut().enumerate() {
            let folder = tempfile::tempdir()?;
            let path = folder.path().join("log");
            let _primary = (case == 2).then(|| Primary::start(&path)).transpose()?;
            let options = FileLog::open(&path);
            let log =
                if case == 0 { options.open_blocking() } else { options.shared().open_blocking() }?;
            send(&log.producer(), IN_FLIGHT, |_| Ok(()))?;
            let started = Instant::now();
            send(&log.producer(), RECORDS, |_| Ok(()))?;
            rates.push(RECORDS as f64 / started.elapsed().as_secs_f64());
        }
    }
    println!(
        "synced sends of 100 bytes, {IN_FLIGHT} in flight; records/s, median (lowest to highest) of {ROUNDS}"
    );
    let rates = rates.map(spread);
    for (name, [lowest, median, highest]) in names.iter().zip(rates) {
        println!(
            "  {name:<24}{median:>9.0} ({lowest:.0} to {highest:.0}), {:.0} %",
            median / rates[0][1] * 100.0
        );
    }
    Ok(())
}

fn takeover() -> Result<()> {
    println!(
        "from SIGKILL until a later send has its receipt; ms, median (lowest to highest) of {ROUNDS}"
    );
    for before in RECORDS_BEFORE_KILL {
        let times = (0..ROUNDS).map(|_| Ok(kill_after(before)?.as_secs_f64() * 1e3));
        let [lowest, median, highest] = spread(times.collect::<Result<_>>()?);
        println!("  after {before:>7} records{median:>9.0} ({lowest:.0} to {highest:.0})");
    }
    Ok(())
}

fn kill_after(before: usize) -> Result<Duration> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("log");
    let mut primary = Primary::start(&path)?;
    let log = FileLog::open(&path).shared().open_blocking()?;
    let (mut killed_at, total) = (None, before + 2 * IN_FLIGHT);
    send(&log.producer(), total, |receipts| {
        if receipts == before {
            killed_at = Some(Instant::now());
            primary.0.kill()?;
        }
        Ok(())
    })?;
    let took = killed_at.context("the primary was not killed")?.elapsed();
    let stored: u64 = block_on(log.ends(Position::End))?.iter().map(|end| end.get()).sum();
    ensure!(log.is_primary() && stored == total as u64, "{stored} of {total} records are stored");
    Ok(took)
}

/// Calls `on_receipt` with the number of receipts so far.
fn send(
    producer: &Producer,
    count: usize,
    mut on_receipt: impl FnMut(usize) -> Result<()>,
) -> Result<()> {
    let records: Vec<_> =
        (0..1000).map(|key| Record::new(format!("key-{key}"), vec![b'x'; 100])).collect();
    let mut sends = records.iter().cycle().take(count).map(|record| producer.send(record.clone()));
    let mut in_flight: VecDeque<_> = sends.by_ref().take(IN_FLIGHT).collect();
    block_on(async {
        let mut receipts = 0;
        while let Some(sending) = in_flight.pop_front() {
            sending.await?;
            receipts += 1;
            on_receipt(receipts)?;
            in_flight.extend(sends.next());
        }
        Ok(())
    })
}

fn spread(mut values: Vec<f64>) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    [0, values.len() / 2, values.len() - 1].map(|index| values[index])
}

/// Keeps the log open until its standard input ends.
fn serve(path: &Path) -> Result<()> {
    let _log = FileLog::open(path).shared().open_blocking()?;
    println!("serving");
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}

struct Primary(Child);

impl Primary {
    fn start(path: &Path) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut this = Self(
            command
                .arg("--serve")
                .arg(path)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?,
        );
        let output = this.0.stdout.take().context("no standard output")?;
        BufReader::new(output).lines().next().context("the primary has not opened the log")??;
        Ok(this)
    }
}

impl Drop for Primary {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
