//! Formats results as a Markdown table.

use anyhow::Result;
use clap::ValueEnum;

use crate::cases::{Case, Handler, Name, Work};
use crate::meter::Measurement;
use crate::runner::Outcome;

const FIGURES: [&str; 11] = [
    "Records",
    "Time (s)",
    "Records/s",
    "Open RSS (MiB)",
    "Peak RSS (MiB)",
    "Above idle (MiB)",
    "`load()` (MiB)",
    "Read (MiB)",
    "Read/record (B)",
    "CPU/record (µs)",
    "Cores",
];

pub(crate) fn header() -> String {
    let (titles, alignment) = (FIGURES.join(" | "), "--:|".repeat(FIGURES.len()));
    format!("| Case | Size | {titles} | Result |\n|---|--:|{alignment}---|")
}

pub(crate) fn row(name: Name, size: f64, case: &Case, outcome: &Result<Outcome>) -> String {
    let (figures, result) = match outcome {
        Ok(Outcome::Measured { measurement, idle_rss_bytes }) => {
            (figures(measurement, *idle_rss_bytes), result(case, measurement))
        }
        Ok(Outcome::Skipped(reason)) => (Default::default(), format!("skipped: {reason}")),
        Err(error) => (Default::default(), format!("**failed**: {error:#}")),
    };
    let name = name.to_possible_value().expect("every case has a name");
    format!("| `{}` | {size}× | {} | {result} |", name.get_name(), figures.join(" | "))
}

fn figures(measured: &Measurement, idle_rss_bytes: u64) -> [String; FIGURES.len()] {
    let (seconds, cpu_seconds) = (measured.elapsed.as_secs_f64(), measured.cpu.as_secs_f64());
    let mib = |bytes: u64| format!("{:.1}", bytes as f64 / f64::from(1 << 20));
    let per_record = |total: f64, decimals: usize| match measured.records {
        0 => String::new(),
        records => format!("{:.decimals$}", total / records as f64),
    };
    [
        measured.records.to_string(),
        format!("{seconds:.2}"),
        format!("{:.0}", measured.records as f64 / seconds),
        measured.open_rss_bytes.map(mib).unwrap_or_default(),
        mib(measured.peak_rss_bytes),
        mib(measured.peak_rss_bytes.saturating_sub(idle_rss_bytes)),
        mib(measured.peak_load_bytes),
        mib(measured.read_bytes),
        per_record(measured.read_bytes as f64, 0),
        per_record(cpu_seconds * 1e6, 2),
        format!("{:.2}", cpu_seconds / seconds),
    ]
}

fn result(case: &Case, measured: &Measurement) -> String {
    let end = match &measured.cut_off {
        Some(limit) => format!("**cut off** at {limit}"),
        None => "ok".into(),
    };
    match case.work {
        Work::Consume(Handler { stop_after: Some(_), .. }) => {
            format!("{end}; part of a backlog of {}", case.records.count)
        }
        Work::BackOff { budget_factor: factor @ 2.., .. } => format!("{end}; {factor}× budget"),
        _ => end,
    }
}
