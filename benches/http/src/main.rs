//! Measures `procession consume --http` on a file log, beside a bare loop of the same HTTP client.
//!
//! ```sh
//! benches/run 'http-*'
//! ```
//!
//! It runs the `procession` in its own folder, or the one that `PROCESSION_CLI` names.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use http_bench::{Endpoint, bare_loop};
use hyper::HeaderMap;
use hyper::body::Bytes;
use tempfile::TempDir;

/// As in the released CLI.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The CLI's default.
const CONCURRENCY: u64 = 64;
const KEYS: u64 = 1000;
const PAYLOAD: Bytes = Bytes::from_static(&[b'x'; 100]);
const SLOW: Duration = Duration::from_millis(10);

fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    match Vec::from_iter(args.iter().map(String::as_str))[..] {
        ["rate", work_ms, records] => {
            rate(Duration::from_millis(work_ms.parse()?), records.parse()?)
        }
        ["memory", records] => memory(records.parse()?),
        _ => bail!("usage: http-bench rate WORK_MS RECORDS | memory RECORDS"),
    }
}

fn rate(work: Duration, records: u64) -> Result<()> {
    let (log, endpoint) = (filled(records, KEYS)?, Endpoint::start(work, records)?);
    let status = Cli::start(log.path(), &endpoint)?.0.wait()?;
    ensure!(status.success(), "the CLI ended with {status}");
    println!("contender=procession records_per_s={:.0}", endpoint.records_per_s()?);
    if !work.is_zero() {
        println!(
            "contender=ideal records_per_s={:.0}",
            CONCURRENCY as f64 / endpoint.mean_work_s()
        );
    }
    let mut headers = endpoint.first_headers().context("no request arrived")?;
    headers.remove("host");
    for (name, headers) in [("bare", headers), ("bare-no-headers", HeaderMap::new())] {
        let endpoint = Endpoint::start(work, records)?;
        let lane =
            |first| (first..records).step_by(CONCURRENCY as usize).map(|_| PAYLOAD).collect();
        bare_loop(&endpoint.url().parse()?, &headers, (0..CONCURRENCY).map(lane).collect())?;
        println!("contender={name} records_per_s={:.0}", endpoint.records_per_s()?);
    }
    Ok(())
}

/// The peak while the slow endpoint works through the first twentieth of the backlog.
fn memory(records: u64) -> Result<()> {
    for keys in [KEYS, records] {
        let (log, endpoint) =
            (filled(records, keys)?, Endpoint::start(SLOW, records.div_ceil(20))?);
        let mut cli = Cli::start(log.path(), &endpoint)?;
        while !endpoint.is_done() {
            ensure!(cli.0.try_wait()?.is_none(), "the CLI has ended");
            std::thread::sleep(SLOW);
        }
        let status = std::fs::read_to_string(format!("/proc/{}/status", cli.0.id()))?;
        let peak = status.split_once("VmHWM:").and_then(|(_, rest)| rest.split_whitespace().next());
        let kib: f64 = peak.context("no VmHWM")?.parse()?;
        println!("contender={keys}-keys rss_mb={:.1}", kib / 1024.0);
    }
    Ok(())
}

fn filled(records: u64, keys: u64) -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    let input = folder.path().join("input.jsonl");
    let mut file = BufWriter::new(File::create(&input)?);
    for n in 0..records {
        let start = format!(r#"{{"key":"key-{}","text":""#, n % keys);
        writeln!(file, r#"{start:x<width$}"}}"#, width = PAYLOAD.len() - 2)?;
    }
    file.flush()?;
    let sent = Command::new(program()?)
        .args(["send", "--key", "key", "--file"])
        .args([input, folder.path().join("log")])
        .output()
        .context("cannot run the CLI")?;
    ensure!(sent.status.success(), "{}", String::from_utf8_lossy(&sent.stderr));
    Ok(folder)
}

fn program() -> Result<PathBuf> {
    let beside = std::env::current_exe()?.with_file_name("procession");
    Ok(std::env::var_os("PROCESSION_CLI").map_or(beside, PathBuf::from))
}

/// Killed when it is dropped.
struct Cli(Child);

impl Cli {
    fn start(folder: &Path, endpoint: &Endpoint) -> Result<Self> {
        let program = program()?;
        let child = Command::new(&program)
            .args(["consume", "--subscription", "bench", "--until-end", "--http", endpoint.url()])
            .arg(folder.join("log"))
            .stderr(Stdio::null())
            .spawn();
        Ok(Self(child.with_context(|| format!("cannot run {}", program.display()))?))
    }
}

impl Drop for Cli {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
