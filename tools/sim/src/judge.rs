//! The verdict on a run: the history's, and what the run itself has seen.

use std::any::Any;
use std::fmt;

use procession_ordercheck::{Checker, Options};

use crate::run::{Broken, Outcome};
use crate::world::World;

/// Why a run failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The `ordercheck` rule (`A3`) or the simulation's own check (`lost`, `stuck`, `panic` …) that
    /// failed.
    pub code: String,
    /// A description.
    pub why: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.why)
    }
}

pub(crate) fn judge(world: &World, broken: Option<Broken>) -> Outcome {
    let plan = world.plan.clone();
    let history = world.recorder.lines();
    let checked = check(&history, &plan);
    let mut coverage = world.counters.get();
    let mut failure = match checked {
        Ok(report) => {
            let counts = &report.counts;
            coverage.turns = counts.turns;
            coverage.crashes = counts.crashes;
            coverage.handoffs = counts.handoffs;
            coverage.retries = counts.retries;
            coverage.replays = counts.replays;
            coverage.zombies = counts.zombies;
            // Without the cursors, an owner commits less than before (A6) and repeats dead-lettered records too (A15).
            let excused: &[usize] = if coverage.cursors_dropped > 0 { &[6, 15] } else { &[] };
            report.anomalies.iter().find(|anomaly| !excused.contains(&anomaly.code)).map(
                |anomaly| Failure { code: format!("A{}", anomaly.code), why: anomaly.to_string() },
            )
        }
        Err(malformed) => Some(Failure { code: "malformed".into(), why: malformed.to_string() }),
    };
    // What stopped a run explains what its history lacks.
    if let Some((code, why)) = broken {
        failure = Some(Failure { code: code.into(), why });
    } else if let Some(why) = world.ledger.verdict() {
        failure.get_or_insert_with(|| Failure { code: "ledger".into(), why });
    }
    Outcome { plan, history, coverage, failure }
}

fn check(
    history: &str,
    plan: &crate::plan::Plan,
) -> Result<procession_ordercheck::Report, procession_ordercheck::Malformed> {
    // More than everything can be repeated by nothing: a repeat without a cause is what it finds.
    let max_replay = Some(u64::from(plan.records) * 2);
    let cascade = plan.policy == crate::plan::PolicyPlan::Cascade;
    let options = Options { dedup: true, max_replay, cascade, ..Options::default() };
    let mut checker = Checker::new(options).strict_zombies(true);
    for line in history.lines() {
        checker.line(line)?;
    }
    Ok(checker.finish())
}

/// What a panic said.
pub(crate) fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a panic".into())
}
