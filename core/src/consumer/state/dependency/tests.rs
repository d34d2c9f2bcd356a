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

/// The groups below 100 have failed. The service has been down since the tenth.
fn down() -> Dependency {
    let mut dependency = Dependency { consumer: Caller::new(10), ..Dependency::default() };
    (0..100).for_each(|group| run(&mut dependency, group, Some(Failure::transient("500"))));
    assert!(dependency.is_down(None));
    dependency
}

#[test]
fn the_records_of_an_outage_show_the_next_one_once_one_of_them_has_succeeded() {
    let mut dependency = down();
    run(&mut dependency, 99, None);
    assert!(!dependency.is_down(None) && !dependency.has_failed(50));
    assert!(dependency.has_failed(0), "it had failed before the outage");
    (10..20).for_each(|group| run(&mut dependency, group, Some(Failure::transient("500"))));
    assert!(dependency.is_down(None));
}

#[test]
fn bad_records_stay_retries_when_only_other_records_succeed() {
    let mut dependency = down();
    run(&mut dependency, 100, None);
    (0..100).for_each(|group| run(&mut dependency, group, Some(Failure::transient("500"))));
    assert!(!dependency.is_down(None));
}
