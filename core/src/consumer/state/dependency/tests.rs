use super::*;
use crate::consumer::state::fixtures::PARTITION;

/// Runs a turn of this group, which fails with `failure` if there is one.
fn run(dependency: &mut Dependency, group: u64, failure: Option<Failure>) {
    let now = Instant::now();
    let mut stamp = dependency.started(Some(group), None, false, now);
    let mut call = Call { tenant: None, since: now, stamp: &mut stamp };
    if let Some(failure) = &failure {
        let failed = Failed {
            partition: PARTITION,
            group,
            failure,
            error: "500",
            is_last_attempt: false,
            oldest_other: None,
        };
        dependency.failed(&mut call, failed, now);
    } else {
        dependency.succeeded(&mut call, Some(group), 64, now);
    }
    dependency.ended(&mut call, now);
}

fn fail(dependency: &mut Dependency, groups: Range<u64>) {
    groups.for_each(|group| run(dependency, group, Some(Failure::transient("500"))));
}

/// The groups below 1,000 have failed, the first ten before the service seemed to be down.
fn down() -> Dependency {
    let mut dependency = Dependency { consumer: Caller::new(10), ..Dependency::default() };
    fail(&mut dependency, 0..1_000);
    assert!(dependency.is_down(None));
    dependency
}

#[test]
fn the_records_of_an_outage_show_the_next_one_once_one_of_them_has_succeeded() {
    let mut dependency = down();
    run(&mut dependency, 99, None);
    assert!(!dependency.is_down(None) && !dependency.has_failed(50));
    assert!(dependency.has_failed(0), "it had failed before the outage");
    fail(&mut dependency, 10..20);
    assert!(dependency.may_be_down(None));
}

#[test]
fn bad_records_stay_retries_when_only_other_records_succeed() {
    let mut dependency = down();
    run(&mut dependency, 1_000, None);
    fail(&mut dependency, 0..1_000);
    assert!(!dependency.may_be_down(None));
}

#[test]
fn bad_records_stay_retries_when_a_record_of_their_flood_succeeds() {
    let mut dependency = Dependency { consumer: Caller::new(10), ..Dependency::default() };
    fail(&mut dependency, 0..100);
    run(&mut dependency, 99, None);
    assert!(dependency.has_failed(50));
}
