//! Progress in a store with a size limit.

use std::time::Duration;

use procession_core::{Offset, Progress, Ranges, Turn, Verdict};

use super::driver::*;
use super::{ExecutorSetup, Factory, Knob};
use crate::random::Random;

/// A hundred single-record groups finish in any order. Progress never exceeds its limit and every
/// record runs, even with a limit too small for any range.
///
/// # Panics
/// If the executor breaks the contract.
pub fn progress_never_outgrows_its_limit(factory: Factory<'_>) {
    for bytes_max in [12, 40, 80] {
        let setup = ExecutorSetup { progress_bytes_max: Some(bytes_max), ..Default::default() };
        let mut driver = Driver::new("progress_never_outgrows_its_limit", factory, setup);
        if !driver.has(Knob::ProgressBytes) {
            return;
        }
        let claim = driver.assign(partition(0, 0), 1);
        let keys: Vec<_> = (0..100).map(|n| format!("group-{n}")).collect();
        driver.admit(claim, (0..).zip(keys.iter().map(String::as_str)));
        let (mut random, mut open, mut ran) = (Random::new(1), Vec::<Turn>::new(), 0);
        while ran < keys.len() {
            open.extend(driver.run_all());
            assert!(
                !open.is_empty(),
                "after {ran} of 100 records nothing runs, at {bytes_max} bytes"
            );
            // The first one is late, so that all that is finished behind it has to be written down.
            let late = usize::from(open.len() > 1 && !random.once_in(50));
            let index = late + random.below((open.len() - late) as u64) as usize;
            let turn = open.remove(index);
            ran += offsets(&turn).len();
            driver.done(&turn);
            let progress = driver.executor().progress(claim).expect("something new is finished");
            let bytes = progress.to_bytes().len();
            assert!(
                bytes <= bytes_max,
                "{bytes} of {bytes_max} bytes after {ran} records: {progress:?}"
            );
        }
        driver.idle("every record is finished");
    }
}

/// The progress at the claim already fills the limit. While the first record backs off, later ones
/// wait and `is_full` is true. Once all have finished, it is false.
///
/// # Panics
/// If the executor breaks the contract.
pub fn a_claim_says_that_its_progress_is_full(factory: Factory<'_>) {
    let setup = ExecutorSetup { progress_bytes_max: Some(80), ..Default::default() };
    let mut driver = Driver::new("a_claim_says_that_its_progress_is_full", factory, setup);
    if !driver.has(Knob::ProgressBytes) {
        return;
    }
    let mut done = Ranges::default();
    (50..90).for_each(|n| done.push(Offset::new(2 * n), Offset::new(2 * n + 1)));
    let claim = driver.assign_from(partition(0, 0), 1, &Progress::with_done(Offset::ZERO, done));
    assert!(!driver.executor().is_full(claim), "nothing waits");
    let keys: Vec<_> = (0..10).map(|n| format!("group-{n}")).collect();
    driver.admit(claim, (0..).zip(keys.iter().map(String::as_str)));
    let first = driver.run("finishing the first record does not enlarge the progress");
    let pause = Duration::from_secs(1);
    let later = driver.now + pause;
    driver.complete(&first, Verdict::again(later, true));
    driver.idle("no other record fits in the progress limit");
    assert!(driver.executor().is_full(claim), "nine records wait for the progress limit");
    driver.pass(pause);
    assert_eq!(driver.finish_all().len(), 10);
    assert!(!driver.executor().is_full(claim), "every record is finished");
}
