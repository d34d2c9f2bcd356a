//! Prints the results as a Markdown table.

use std::time::Instant;

use anyhow::Result;

/// Runs `work`, which handles `count` records, and returns records per second.
pub(crate) async fn rate(count: i64, work: impl Future<Output = Result<()>>) -> Result<f64> {
    let started = Instant::now();
    work.await?;
    Ok(count as f64 / started.elapsed().as_secs_f64())
}

pub(crate) fn header() {
    println!("| Case | Records/s | Baseline | Ratio | Range | Rounds |");
    println!("|---|---:|---:|---:|---|---:|");
}

/// Prints the medians of rounds, each of which has a rate and the rate of its baseline.
pub(crate) fn row(case: &str, rounds: &[(f64, f64)]) {
    let sorted = |value: fn(&(f64, f64)) -> f64| {
        let mut values: Vec<_> = rounds.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        values
    };
    let (ours, baseline, ratios) = (sorted(|it| it.0), sorted(|it| it.1), sorted(|it| it.0 / it.1));
    let (middle, count) = (rounds.len() / 2, rounds.len());
    println!(
        "| {case} | {:.0} | {:.0} | {:.2} | {:.2} to {:.2} | {count} |",
        ours[middle],
        baseline[middle],
        ratios[middle],
        ratios[0],
        ratios[count - 1],
    );
}

pub(crate) fn load_average() {
    if let Ok(load) = std::fs::read_to_string("/proc/loadavg") {
        println!("\nLoad average: {}\n", load.split(' ').take(3).collect::<Vec<_>>().join(" "));
    }
}
