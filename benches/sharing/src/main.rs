//! Measures a shared file log: sends through the socket beside sends in one process, and takeovers after SIGKILL.
//!
//! ```sh
//! cargo run --release --manifest-path benches/Cargo.toml -p sharing-bench -- throughput|takeover RECORDS
//! ```
//!
//! The logs are in the temporary folder; set `TMPDIR` to measure another disk.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::executor::block_on;
use procession_core::{Log, Position, Producer, Record};
use procession_file::FileLog;

const IN_FLIGHT: usize = 1024;

fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    match Vec::from_iter(args.iter().map(String::as_str))[..] {
        ["--serve", path] => serve(Path::new(path)),
        ["throughput", records] => throughput(records.parse()?),
        ["takeover", records] => takeover(records.parse()?),
        _ => bail!("usage: sharing-bench throughput|takeover RECORDS"),
    }
}

fn throughput(records: usize) -> Result<()> {
    for name in ["unshared", "primary", "client"] {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("log");
        let _primary = (name == "client").then(|| Primary::start(&path)).transpose()?;
        let options = FileLog::open(&path);
        let log = if name == "unshared" {
            options.open_blocking()
        } else {
            options.shared().open_blocking()
        }?;
        send(&log.producer(), IN_FLIGHT, |_| Ok(()))?;
        let started = Instant::now();
        send(&log.producer(), records, |_| Ok(()))?;
        let rate = records as f64 / started.elapsed().as_secs_f64();
        println!("contender={name} records_per_s={rate:.0}");
    }
    Ok(())
}

/// Recovery reads the last segment, which 370,000 records almost fill.
fn takeover(records: usize) -> Result<()> {
    for before in [100, 2, 1].map(|part| records.div_ceil(part)) {
        println!(
            "contender=after-{before}-records takeover_ms={}",
            kill_after(before)?.as_millis()
        );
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
