//! What the simulation says of the product, and what makes it worth something.

use procession_sim::{Bug, Coverage, Fault, Outcome, Plan, What, run, shrink};

/// How many seeds: more in the long form.
fn seeds(default: u64) -> u64 {
    std::env::var("PROCESSION_SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(default)
}

/// Goal: every promise holds, whatever goes wrong; and things do go wrong. Method: many seeds, each
/// judged by the history checker and by what the run itself knows; the counters of what they went
/// through are not zero.
#[test]
fn every_promise_holds_under_every_fault_for_many_seeds() {
    let mut sum = Coverage::default();
    for seed in 0..seeds(150) {
        let outcome = run(&Plan::of(seed));
        if let Some(failure) = outcome.failure {
            panic!(
                "seed {seed}: {failure}\nagain: cargo run --release -p procession-sim -- --seed {seed}"
            );
        }
        sum.add(&outcome.coverage);
    }
    println!("{sum}");
    let Coverage { cuts, cancelled_by_cuts, .. } = sum;
    assert!(cancelled_by_cuts >= cuts / 4, "{cuts} cuts cancelled only {cancelled_by_cuts} turns");
    for (name, count) in sum.all() {
        // What is rare has its chance in the long form.
        let rare = ["forced", "zombies", "fenced_effects", "fenced_commits", "full_disk_refusals"];
        let needed = u64::from(!rare.contains(&name) || sum.seeds >= 1000);
        assert!(count >= needed, "{name}: nothing of the kind happened in {} seeds", sum.seeds);
    }
}

/// A member with a single group has one long turn and nothing else to do, so only its own timer can end that turn.
#[test]
fn an_idle_member_that_is_cut_off_cancels_its_turn_before_the_partition_moves() {
    for (hangs, store) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cancelled = 0;
        // These seeds have leases, several members and no blocking handler.
        for seed in [6, 20, 34, 48] {
            let what = What::CutOff { after_ms: 1200, for_ms: 3000, hangs, store };
            let mut plan = Plan::of(seed);
            plan.records = 40;
            plan.groups = 1;
            plan.partitions = 1;
            plan.faults = vec![Fault { after: 20, steps: 0, what }];
            let outcome = run(&plan);
            assert_eq!(outcome.failure, None, "seed {seed}, {what:?}");
            cancelled += outcome.coverage.cancelled_by_cuts;
        }
        assert!(cancelled >= 2, "only {cancelled} turns cancelled; hangs: {hangs}, store: {store}");
    }
}

/// Runs some seeds that have leases, many keys and room for many turns, with this fault alone.
fn run_with(what: What, planted: Option<Bug>) -> Vec<Outcome> {
    let plans = (10..5000).step_by(56).map(Plan::of).filter(|plan| {
        let text = format!("{plan:?}");
        let is_wide = text.contains("concurrency: 8,") || text.contains("concurrency: 32,");
        is_wide && plan.groups >= 30 && text.contains("budget_records: 10000")
    });
    let run_one = |mut plan: Plan| {
        plan.faults = vec![Fault { after: plan.records / 2, steps: 0, what }];
        plan.planted = planted;
        run(&plan)
    };
    plans.take(6).map(run_one).collect()
}

#[test]
fn only_a_write_may_renew_a_lease() {
    let outcomes = run_with(What::CannotWrite(4000), None);
    assert_eq!(outcomes.iter().find_map(|outcome| outcome.failure.as_ref()), None);
    assert!(outcomes.iter().any(|outcome| outcome.coverage.cancelled_by_cuts > 0));
    let outcomes = run_with(What::CannotWrite(4000), Some(Bug::RenewsWithoutWrite));
    assert!(outcomes.iter().any(|outcome| outcome.failure.is_some()));
}

#[track_caller]
fn assert_most_long_turns_finish(what: What) {
    let mut sum = Coverage::default();
    for outcome in run_with(what, None) {
        assert_eq!(outcome.failure, None, "seed {}", outcome.plan.seed);
        sum.add(&outcome.coverage);
    }
    let Coverage { long_turns, long_turns_finished, .. } = sum;
    println!("{long_turns_finished} of {long_turns} turns have finished");
    assert!(long_turns_finished > long_turns / 2);
}

#[test]
fn a_server_that_needs_a_third_of_a_lease_stops_no_turns() {
    assert_most_long_turns_finish(What::SlowServer { delay_ms: 350, for_ms: 20_000, pool: None });
}

#[test]
fn a_member_whose_renewals_wait_behind_its_own_turns_finishes_them() {
    assert_most_long_turns_finish(What::SlowServer { delay_ms: 0, for_ms: 20_000, pool: Some(6) });
}

/// The only place for an isolated group was taken by one that had caught up, while a hung group filled the budget.
#[test]
fn a_group_that_has_caught_up_makes_room_for_a_hung_one_after_a_handoff() {
    let plan = Plan::of(3247);
    assert!(format!("{plan:?}").contains("isolated_groups_max: Some(1)"), "another case: {plan:?}");
    assert_eq!(run(&plan).failure, None);
}

#[test]
fn one_seed_is_one_run_to_the_byte() {
    // The larger seeds resume or release many groups at once, which must not follow the order of a hash map.
    for seed in (0..12).chain([95, 121, 176, 1436, 1473]) {
        let (first, second) = (run(&Plan::of(seed)), run(&Plan::of(seed)));
        assert!(first.history == second.history, "seed {seed}: two histories");
        assert_eq!(first.coverage, second.coverage, "seed {seed}");
        assert!(first.history.lines().count() > 100, "seed {seed}");
    }
    assert!(run(&Plan::of(0)).history != run(&Plan::of(1)).history, "two seeds, one run");
}

/// The same runs, on threads that came and went and beside each other, are the same.
#[test]
fn a_run_does_not_depend_on_the_thread_it_runs_on() {
    let here: Vec<String> = (20..24).map(|seed| run(&Plan::of(seed)).history).collect();
    let threads: Vec<_> =
        (20..24).map(|seed| std::thread::spawn(move || run(&Plan::of(seed)).history)).collect();
    for (here, there) in here.into_iter().zip(threads) {
        assert!(here == there.join().unwrap());
    }
}

fn first_failure(bug: Bug) -> Outcome {
    let planted = |seed| {
        let mut plan = Plan::of(seed);
        plan.planted = Some(bug);
        plan
    };
    let mut outcomes = (0..40).map(|seed| run(&planted(seed)));
    outcomes.find(|outcome| outcome.failure.is_some()).unwrap()
}

fn codes_of(bug: Bug) -> &'static [&'static str] {
    match bug {
        Bug::FinishesFailures => &["A3", "A4", "A5"],
        Bug::Overtakes => &["A1", "A3", "A5"],
        Bug::StartsTooFar => &["A3", "A4", "A5", "A14", "stuck", "error"],
        // The log notices that the disk lied, when it is opened or read, or what was acknowledged is missed.
        Bug::LosesSyncs => &["A4", "open", "error", "ledger"],
        Bug::RenewsWithoutWrite => &["A1", "A3", "A7"],
        _ => &[],
    }
}

#[test]
fn every_planted_fault_of_the_product_is_found() {
    for (name, bug) in Bug::ALL {
        let failure = first_failure(bug).failure.unwrap();
        assert!(codes_of(bug).contains(&&*failure.code), "{name}: {failure}");
    }
}

#[test]
fn a_run_that_fails_is_shrunk_to_a_short_one_that_fails_alike() {
    let failed = first_failure(Bug::Overtakes);
    let shortest = shrink(&failed, run);
    let code = |outcome: &Outcome| outcome.failure.as_ref().unwrap().code.clone();
    assert_eq!(code(&shortest), code(&failed));
    assert!(shortest.plan.records <= 8, "{:?}", shortest.plan);
    assert!(shortest.history.lines().count() < 60, "{}", shortest.history);
    // The plan says it all: run again, it fails again.
    assert_eq!(run(&shortest.plan).history, shortest.history);
}

#[track_caller]
fn assert_seeds_pass(seeds: &[u64]) {
    for &seed in seeds {
        let failure = run(&Plan::of(seed)).failure.map(|failure| failure.to_string());
        assert_eq!(failure, None, "seed {seed}");
    }
}

/// 1832: a power cut while the progress store recovers from a kill.
/// 3598: a crash during a redrive that includes a dead letter written after the request.
#[test]
fn rare_crashes_during_recovery_and_redrive_keep_every_promise() {
    assert_seeds_pass(&[1832, 3598]);
}

/// All records are committed before a member notices that the log is poisoned.
#[test]
fn a_failed_sync_after_the_last_append_loses_nothing() {
    assert_seeds_pass(&[3183, 4529]);
}

/// 2606, 5958: a stuck group's cursor is full, and its next record is smaller than a later one.
/// 1755: a stalled member gets the answer to a claim after a later owner has committed.
#[test]
fn stuck_groups_leave_the_consumer_idle() {
    assert_seeds_pass(&[2606, 5958, 1755]);
}
