//! Prints the results as a Markdown table.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Result;

/// One measurement. The CPU times are in microseconds per record.
#[derive(Clone, Copy)]
pub(crate) struct Rate {
    per_second: f64,
    client_us: f64,
    server_us: f64,
}

/// Runs `work`, which handles `count` records.
pub(crate) async fn rate(count: i64, work: impl Future<Output = Result<()>>) -> Result<Rate> {
    let (before, started) = (cpu_us(), Instant::now());
    work.await?;
    let (per_second, after) = (count as f64 / started.elapsed().as_secs_f64(), cpu_us());
    let [client_us, server_us] = [0, 1].map(|side| (after[side] - before[side]) / count as f64);
    Ok(Rate { per_second, client_us, server_us })
}

pub(crate) fn header() {
    println!(
        "| Case | Records/s | Baseline | Ratio | Range | Rounds | CPU µs, client + server | Baseline |"
    );
    println!("|---|---:|---:|---:|---|---:|---:|---:|");
}

/// Prints the medians of rounds, each of which has a rate and the rate of its baseline.
pub(crate) fn row(case: &str, rounds: &[(Rate, Rate)]) {
    let sorted = |value: fn(&(Rate, Rate)) -> f64| {
        let mut values: Vec<_> = rounds.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        values
    };
    let (middle, count) = (rounds.len() / 2, rounds.len());
    let median = |value| sorted(value)[middle];
    let ratios = sorted(|it| it.0.per_second / it.1.per_second);
    println!(
        "| {case} | {:.0} | {:.0} | {:.2} | {:.2} to {:.2} | {count} | {:.1} + {:.1} | {:.1} + {:.1} |",
        median(|it| it.0.per_second),
        median(|it| it.1.per_second),
        ratios[middle],
        ratios[0],
        ratios[count - 1],
        median(|it| it.0.client_us),
        median(|it| it.0.server_us),
        median(|it| it.1.client_us),
        median(|it| it.1.server_us),
    );
}

/// The CPU time of this process, and of the server processes of its database. It needs Linux and a local server.
fn cpu_us() -> [f64; 2] {
    let of = |process: &Path| {
        let stat = std::fs::read_to_string(process.join("stat")).unwrap_or_default();
        // `utime` and `stime`, in ticks of 10 ms.
        let ticks = stat.rsplit(')').next().unwrap_or_default().split(' ').skip(12).take(2);
        ticks.filter_map(|it| it.parse::<f64>().ok()).sum::<f64>() * 10_000.
    };
    let database = format!(" bench_{} ", std::process::id());
    let serves = |process: &PathBuf| {
        std::fs::read_to_string(process.join("cmdline")).is_ok_and(|it| it.contains(&database))
    };
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten().map(|it| it.path());
    [of(Path::new("/proc/self")), processes.filter(serves).map(|it| of(&it)).sum()]
}

pub(crate) fn load_average() {
    if let Ok(load) = std::fs::read_to_string("/proc/loadavg") {
        println!("\nLoad average: {}\n", load.split(' ').take(3).collect::<Vec<_>>().join(" "));
    }
}
