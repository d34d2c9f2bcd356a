//! Measures a rate, and prints it for `benches/run`.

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

impl Rate {
    pub(crate) fn print(self, run: i64, contender: &str) {
        let Self { per_second, client_us, server_us } = self;
        println!(
            "run={run} contender={contender} records_per_s={per_second:.0} client_cpu_us={client_us:.1} server_cpu_us={server_us:.1}"
        );
    }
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
