//! From a run that fails to a short one that fails in the same way.

use crate::plan::{HandlerPlan, Plan, PolicyPlan};
use crate::run::Outcome;

/// The most runs that are tried.
const RUNS_MAX: usize = 600;

/// Shrinks a failing plan (fewer faults, records, groups, members and so on) while it fails with
/// the same code. Returns the outcome of the smallest plan found.
///
/// Tries at most 600 runs. Shrinking is deterministic.
#[must_use]
pub fn shrink(failed: &Outcome, run: impl Fn(&Plan) -> Outcome) -> Outcome {
    let mut best = failed.clone();
    let Some(failure) = &failed.failure else { return best };
    let code = failure.code.clone();
    let mut runs = 0;
    loop {
        let mut smaller = false;
        for candidate in candidates(&best.plan) {
            if runs == RUNS_MAX {
                return best;
            }
            runs += 1;
            let outcome = run(&candidate);
            if outcome.failure.as_ref().is_some_and(|failure| failure.code == code) {
                best = outcome;
                smaller = true;
                // What comes after it was made from the larger one.
                break;
            }
        }
        if !smaller {
            return best;
        }
    }
}

/// Plans that are smaller in one thing each, the largest steps first.
fn candidates(plan: &Plan) -> Vec<Plan> {
    let mut all = Vec::new();
    let mut add = |change: &dyn Fn(&mut Plan)| {
        let mut smaller = plan.clone();
        change(&mut smaller);
        if smaller != *plan {
            all.push(smaller);
        }
    };
    add(&|p| p.faults.clear());
    add(&|p| p.records = (p.records / 2).max(1));
    for at in (0..plan.faults.len()).rev() {
        add(&|p| {
            p.faults.remove(at);
        });
    }
    add(&|p| p.records = (p.records * 3 / 4).max(1));
    add(&|p| p.policy = PolicyPlan::Stop);
    add(&|p| p.subscriptions = 1);
    add(&|p| p.members = (p.members - 1).max(1));
    add(&|p| p.producers = (p.producers - 1).max(1));
    add(&|p| p.partitions = (p.partitions - 1).max(1));
    add(&|p| p.groups = (p.groups / 2).max(1));
    add(&|p| p.handler = HandlerPlan::CALM);
    add(&|p| _ = p.lag.groups.pop());
    add(&|p| p.lag.stuck_from_ms = None);
    add(&|p| p.lag.reads = None);
    add(&|p| p.lag.send_pause_ms = 0);
    add(&|p| p.lag.drops_cursors = false);
    add(&|p| p.consumer.progress_bytes_max = None);
    add(&|p| p.consumer.turn_timeout_ms = None);
    add(&|p| p.consumer.parks_when_full = false);
    add(&|p| p.consumer.circuit_breaker = false);
    add(&|p| p.handler.slow = 0);
    add(&|p| p.handler.blocks = 0);
    add(&|p| p.handler.fails = 0);
    add(&|p| p.handler.panics = 0);
    add(&|p| p.handler.permanent = 0);
    add(&|p| p.consumer.workers = p.consumer.workers.min(1));
    add(&|p| p.consumer.workers = 0);
    add(&|p| p.consumer.batch = 1);
    add(&|p| p.consumer.linger_ms = 0);
    add(&|p| p.consumer.interval_ms = 0);
    add(&|p| p.consumer.turns_per_second = None);
    add(&|p| (p.consumer.budget_records, p.consumer.budget_bytes) = (10_000, 8 << 20));
    add(&|p| p.consumer.concurrency = (p.consumer.concurrency / 2).max(1));
    add(&|p| p.log.payload_bytes = 8);
    add(&|p| p.log.groups_max = 1000);
    add(&|p| p.sends_again = false);
    add(&|p| p.records = (p.records - 1).max(1));
    add(&|p| p.groups = (p.groups - 1).max(1));
    all
}
