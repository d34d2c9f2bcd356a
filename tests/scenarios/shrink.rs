//! Removes steps and features from a failing scenario while it still breaks the same rule.

use std::time::{Duration, Instant};

use crate::driver::{Outcome, run};
use crate::scenario::{Handling, Scenario, Step};

/// After this time, the shortest scenario so far is reported.
const TIME_MAX: Duration = Duration::from_secs(60);
/// A shorter scenario is scheduled differently, so each is tried under several seeds.
const SCHEDULES: u64 = 3;

pub(crate) fn shrink(scenario: Scenario, outcome: Outcome) -> (Scenario, Outcome) {
    let mut best = Best { scenario, outcome, deadline: Instant::now() + TIME_MAX };
    loop {
        let before = best.scenario.to_string();
        for feature in best.scenario.features.clone() {
            best.attempt(|scenario| _ = scenario.features.remove(&feature));
        }
        let mut width = best.scenario.steps.len();
        while width > 1 {
            width = width.div_ceil(2);
            let mut from = 0;
            while from < best.scenario.steps.len() {
                let to = best.scenario.steps.len().min(from + width);
                if !best.attempt(|scenario| _ = scenario.steps.drain(from..to)) {
                    from = to;
                }
            }
        }
        for (index, step) in best.scenario.steps.clone().into_iter().enumerate() {
            let simpler = match step {
                Step::Send(id, key, _) => Step::Send(id, key, Handling::Works),
                Step::Race(command) => Step::Run(command),
                other => other,
            };
            if simpler != step {
                best.attempt(|scenario| scenario.steps[index] = simpler);
            }
        }
        if best.scenario.to_string() == before {
            return (best.scenario, best.outcome);
        }
    }
}

struct Best {
    scenario: Scenario,
    outcome: Outcome,
    deadline: Instant,
}

impl Best {
    fn attempt(&mut self, change: impl FnOnce(&mut Scenario)) -> bool {
        let rule = |outcome: &Outcome| outcome.fault.as_ref().map(|fault| fault.rule);
        let mut scenario = self.scenario.clone();
        change(&mut scenario);
        for _ in (0..SCHEDULES).take_while(|_| Instant::now() < self.deadline) {
            let outcome = run(&scenario);
            if rule(&outcome) == rule(&self.outcome) {
                (self.scenario, self.outcome) = (scenario, outcome);
                return true;
            }
            scenario.seed = scenario.seed.wrapping_add(1);
        }
        false
    }
}
