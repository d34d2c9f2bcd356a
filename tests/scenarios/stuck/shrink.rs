//! Makes a failing case smaller while it still breaks the same rule.

use std::time::{Duration, Instant};

use super::case::{Case, OnFailure, Step};
use super::driver::run;
use crate::history::Fault;

/// After this time, the smallest case so far is reported.
const TIME_MAX: Duration = Duration::from_secs(30);

pub(super) fn shrink(mut case: Case, mut fault: Fault) -> (Case, Fault) {
    let deadline = Instant::now() + TIME_MAX;
    // After a success, the search continues at the same place, and ends after a full round without one.
    let (mut at, mut failures) = (0, 0);
    loop {
        let mut candidates = smaller(&case);
        if failures >= candidates.len() || Instant::now() >= deadline {
            return (case, fault);
        }
        let candidate = candidates.swap_remove(at % candidates.len());
        match run(&candidate).fault.filter(|it| it.rule == fault.rule) {
            Some(same) => (case, fault, failures) = (candidate, same, 0),
            None => (at, failures) = (at + 1, failures + 1),
        }
    }
}

fn smaller(case: &Case) -> Vec<Case> {
    let mut all = Vec::new();
    let mut add = |change: &dyn Fn(&mut Case)| {
        let mut changed = case.clone();
        change(&mut changed);
        all.extend((changed != *case).then_some(changed));
    };
    for set in 0..case.sets.len() {
        add(&|it| it.sets[set].keys = 0);
    }
    for step in (0..case.steps.len()).rev() {
        add(&|it| _ = it.steps.remove(step));
    }
    // Under `Stop`, other settings would make a stop the right result.
    for setting in case.settings.iter().filter(|_| case.policy != OnFailure::Stop) {
        add(&|it| _ = it.settings.remove(setting));
    }
    add(&|it| it.partitions = 1);
    add(&|it| it.batch = 1);
    add(&|it| it.record_bytes = 8);
    add(&|it| it.tenant_concurrency = None);
    add(&|it| it.turn = Duration::ZERO);
    for set in 0..case.sets.len() {
        add(&|it| it.sets[set].keys = it.sets[set].keys.div_ceil(2));
        add(&|it| {
            let tenants = &mut it.sets[set].tenants;
            tenants.end -= tenants.len() / 2;
        });
    }
    for step in 0..case.steps.len() {
        add(&|it| {
            if let Step::Send(parts, _) = &mut it.steps[step] {
                parts.iter_mut().for_each(|(_, records)| *records = records.div_ceil(2));
            }
        });
    }
    all
}
