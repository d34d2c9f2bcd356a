#[path = "../../runtime_tests.rs"]
mod shared;

use std::future::poll_fn;
use std::sync::OnceLock;
use std::sync::mpsc::channel;

use futures::executor::block_on;
use procession_core::Runtime;

use self::shared::{after, poll};
use super::*;

/// One runtime for all tests; none of them runs inside it.
fn runtime() -> Tokio {
    static RUNTIME: OnceLock<tokio::runtime::Runtime> = OnceLock::new();
    let make = || {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).enable_time().build().expect("a runtime")
    };
    Tokio::from(RUNTIME.get_or_init(make).handle().clone())
}

#[test]
fn the_current_runtime_is_found_inside_and_missed_outside() {
    assert_eq!(Tokio::try_current().unwrap_err().kind(), ErrorKind::Unavailable);
    let handle = runtime().handle;
    let _entered = handle.enter();
    assert_eq!(Tokio::try_current().unwrap().handle.id(), handle.id());
    assert_eq!(Tokio::current().handle.id(), handle.id());
}

/// What waits may outlive the runtime whose timer it has: a member that takes a partition over.
#[test]
fn a_timer_that_outlives_its_runtime_still_rings_in_time() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build();
    let runtime = runtime.expect("a runtime");
    let mut timer = Tokio::from(runtime.handle().clone()).timer();
    let (to, woken) = channel();
    assert!(!poll(&mut *timer, after(60_000), "before", &to));
    runtime.shutdown_background();
    let at = after(30);
    block_on(poll_fn(|cx| timer.poll_at(at, cx)));
    assert!(Instant::now() >= at);
    drop(woken);
}
