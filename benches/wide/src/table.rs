//! Measures a row, and prints the table.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::Feature;
use crate::meter::Timing;
use crate::site::Case;

pub(crate) struct Row {
    feature: &'static str,
    /// The backend, the keys and the size.
    labels: [String; 3],
    /// Ours, and that of the bare loop.
    medians: Result<(Timing, Option<Timing>)>,
}

impl Row {
    /// The contenders alternate, so that noise affects them equally.
    pub(crate) fn measure(feature: &Feature, case: &Case, labels: [String; 3], runs: u8) -> Self {
        let run = |_| {
            let bare = feature.bare.map(|bare| bare(case)).transpose().context("the bare loop")?;
            let ours = (feature.ours)(case);
            case.remove_targets();
            Ok((ours?, bare))
        };
        let medians =
            (0..runs).map(run).collect::<Result<(Vec<_>, Vec<_>)>>().map(|(ours, bare)| {
                (median(ours), bare.into_iter().collect::<Option<_>>().map(median))
            });
        Self { feature: feature.name, labels, medians }
    }

    pub(crate) const fn has_failed(&self) -> bool {
        self.medians.is_err()
    }

    fn ratio(&self) -> f64 {
        match &self.medians {
            Ok((ours, Some(bare))) => ours.work.div_duration_f64(bare.work),
            Ok((_, None)) => 0.,
            Err(_) => f64::INFINITY,
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |time: Duration| format!("{:.0}", time.as_secs_f64() * 1000.);
        write!(f, "| {} | {} | ", self.feature, self.labels.join(" | "))?;
        match &self.medians {
            Ok((Timing { start, work }, Some(bare))) => {
                let (work, bare, start) = (ms(*work), ms(bare.work), ms(*start));
                write!(f, "{:.2} | {work} | {bare} | {start} |", self.ratio())
            }
            Ok((ours, None)) => write!(f, "| {} | | |", ms(ours.work)),
            Err(error) => write!(f, "{} | | | |", format!("{error:#}").replace('\n', " ")),
        }
    }
}

fn median(mut timings: Vec<Timing>) -> Timing {
    timings.sort_by_key(|timing| timing.work);
    timings[timings.len() / 2]
}

pub(crate) fn print(rows: &mut [Row]) {
    rows.sort_by(|a, b| b.ratio().total_cmp(&a.ratio()));
    println!(
        "| Feature | Backend | Keys | Size | Ratio | procession, ms | Bare loop, ms | Start, ms |"
    );
    println!("|---|---|---|---|--:|--:|--:|--:|");
    rows.iter().for_each(|row| println!("{row}"));
}
