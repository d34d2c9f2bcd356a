//! How results, timeouts, handoffs and shutdowns pass between the consumer and a handler.

use std::time::Duration;

use futures::executor::block_on;
use procession_core::{ErrorKind, Failure, GroupCondition, HealthProblem, Log, Policy, Warning};

use crate::children::wait_until;
use crate::fixtures::*;

#[test]
fn a_late_acknowledgement_is_refused() {
    let site = Site::new([("a", "0"), ("a", "1")]);
    let server = site.serve(site.subscribe().turn_timeout(SHORT), SHORT);
    let zombie = site.blocking_worker();
    let late = zombie.expect("0", 1);
    let again = zombie.expect("0", 2);
    late.send(Ok(())).unwrap();
    let counts = || (zombie.handle.counts().results_refused, server.handle.counts().records_done);
    wait_until(|| counts() != (0, 0));
    assert_eq!(counts(), (1, 0));
    again.send(Ok(())).unwrap();
    zombie.expect("1", 1).send(Ok(())).unwrap();
    zombie.stop();
    assert_eq!(server.stop().records_done, 2);
}

#[test]
fn failures_keep_their_class_and_a_panic_is_an_attempt() {
    let site = Site::new([("a", "0"), ("a", "1"), ("a", "2")]);
    let server = site.serve(site.subscribe().batch(10, Duration::ZERO), LONG);
    let worker = site.worker(|it| it);
    let (turn, reply) = worker.next();
    assert_eq!((turn.records().len(), turn.record_id().log), (3, site.log.info().uuid));
    reply.send(Err(Failure::transient("busy").after_first(1))).unwrap();
    // The first panic is that of two records, so it only shortens the turn.
    drop(worker.expect("1", 2));
    drop(worker.expect("1", 2));
    worker.expect("1", 3).send(Err(Failure::permanent("no such account"))).unwrap();
    let handle = server.handle.clone();
    let error = server.join().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Exhausted);
    assert_eq!(std::error::Error::source(&error).unwrap().to_string(), "no such account");
    assert_eq!((handle.counts().records_done, handle.counts().turns_panicked), (1, 2));
    worker.stop();
}

#[test]
fn a_worker_that_reads_only_the_head_of_a_batch_gets_every_record() {
    let site = Site::new([("a", "0"), ("a", "1"), ("a", "2")]);
    let server = site.serve(site.subscribe().batch(10, Duration::ZERO), LONG);
    let worker = site.worker(|it| it);
    worker.expect("0", 1).send(Ok(())).unwrap();
    worker.expect("1", 1).send(Err(Failure::transient("busy"))).unwrap();
    worker.expect("1", 2).send(Ok(())).unwrap();
    worker.expect("2", 1).send(Ok(())).unwrap();
    worker.stop();
    assert_eq!(server.stop().records_done, 3);
}

#[test]
fn a_postponed_turn_spends_no_attempt_and_keeps_its_place() {
    let site = Site::new([("a", "0"), ("a", "1")]);
    let server = site.serve(site.subscribe().retry(procession_core::Retry::never()), LONG);
    let worker = site.worker(|it| it);
    let (reply, delay) = (worker.expect("0", 1), Duration::from_millis(50));
    let postponed = std::time::Instant::now();
    reply.send(Err(Failure::postpone(delay))).unwrap();
    worker.expect("0", 1).send(Ok(())).unwrap();
    assert!(postponed.elapsed() >= delay);
    worker.expect("1", 1).send(Ok(())).unwrap();
    worker.stop();
    let summary = server.stop();
    assert_eq!((summary.records_done, summary.turns_postponed, summary.turns_failed), (2, 1, 0));
}

#[test]
fn a_turn_that_times_out_is_cancelled_and_counts_as_an_attempt() {
    let site = Site::new([("a", "0")]);
    let server = site.serve(site.subscribe().turn_timeout(SHORT).until_end(), LONG);
    let worker = site.worker(|it| it.concurrency(2).until_shutdown());
    let hanging = worker.expect("0", 1);
    let again = worker.expect("0", 2);
    assert!(hanging.is_canceled(), "the turns of a group must not overlap");
    again.send(Ok(())).unwrap();
    assert_eq!(server.join().unwrap().turns_timed_out, 1);
    assert_eq!(worker.join().unwrap().leases_lost, 1);
}

#[test]
fn without_a_worker_no_turn_starts_and_that_is_reported() {
    let site = Site::new([("a", "0"), ("b", "0")]);
    let server = site.serve(site.subscribe().on_exhausted(Policy::Block), SHORT);
    assert_eq!(server.warning("no worker"), Warning::NoWorkers);
    wait_until(|| server.handle.load().held.records == 2);
    assert_eq!(server.handle.health().problems, [HealthProblem::NoWorkers]);
    assert_eq!(server.handle.counts().turns_open, 0);

    let worker = site.worker(|it| it.name("mailer\n"));
    let reply = worker.expect("0", 1);
    let name = format!("mailer\\n (process {})", std::process::id());
    let status = block_on(server.handle.status());
    assert!(status.health.ready);
    assert_eq!(
        (&status.workers[0].name, status.workers[0].leases_held, status.usage.turns),
        (&name, 1, 1)
    );
    let [a, b] =
        ["a", "b"].map(|key| block_on(server.handle.explain_group(key)).unwrap().remove(0));
    assert!(a.to_string().contains(&format!("leased to {name}")), "{a}");
    assert_eq!((b.state, b.worker), (GroupCondition::Ready, None));

    // A worker that leaves finishes its turn, and takes no other.
    worker.handle.request_shutdown();
    reply.send(Ok(())).unwrap();
    assert_eq!(worker.join().unwrap().turns, 1);
    server.warning("no worker");
    let summary = server.stop();
    assert_eq!((summary.records_done, summary.turns_failed), (1, 0));
}

#[test]
fn a_worker_keeps_a_turn_that_is_handed_over_until_it_ends_or_is_cancelled() {
    for is_cancelled in [false, true] {
        let mut site = Site::new([("a", "0"), ("a", "1"), ("b", "2")]);
        let builder = site.subscribe().hand_over_after(Duration::from_millis(50));
        let old = site.serve(builder.drain_within(LONG).concurrency(1), LONG);
        let old_worker = site.worker(|it| it);
        let (slow, reply) = old_worker.next();
        old.handle.request_shutdown();
        site.folder = site.parent.path().join("new");
        let new = site.serve(site.subscribe(), LONG);
        let new_worker = site.worker(|it| it);
        new_worker.expect("2", 1).send(Ok(())).unwrap();
        assert!(!reply.is_canceled());

        if is_cancelled {
            assert_eq!(old.handle.extension().cancel_turns(&"a".into()).len(), 1);
            let again = new_worker.expect("0", 1);
            assert!(reply.is_canceled(), "the turns of a group must not overlap");
            again.send(Ok(())).unwrap();
        } else {
            reply.send(Ok(())).unwrap();
        }
        let (next, reply) = new_worker.next();
        assert_eq!(next.payload(), b"1");
        assert!(next.fencing_token() > slow.fencing_token());
        reply.send(Ok(())).unwrap();
        old.join().unwrap();
        assert_eq!(old_worker.stop().results_refused, 0);
        new_worker.stop();
        new.stop();
    }
}

#[test]
fn a_shutdown_drains_or_cancels_and_the_worker_serves_the_next_consumer() {
    let site = Site::new([("a", "0"), ("b", "1")]);
    let server = site.serve(site.subscribe().drain_within(SHORT), LONG);
    let worker = site.worker(|it| it.concurrency(2));
    let [(_, quick), (slow, hanging)] = [worker.next(), worker.next()];
    server.handle.request_shutdown();
    quick.send(Ok(())).unwrap();
    let summary = server.join().unwrap();
    assert_eq!((summary.records_done, summary.turns_failed), (1, 0));
    wait_until(|| hanging.is_canceled());

    let server = site.serve(site.subscribe().until_end(), LONG);
    let (turn, reply) = worker.next();
    assert_eq!((turn.offset(), turn.attempt()), (slow.offset(), 1));
    assert!(turn.fencing_token() > slow.fencing_token());
    reply.send(Ok(())).unwrap();
    assert_eq!(server.join().unwrap().records_done, 1);
    assert_eq!(worker.stop().connections, 2);
}

#[test]
fn a_handoff_cancels_the_handler_before_the_next_member_starts() {
    let site = Site::new([("", ""); 0]);
    let log = procession_file::FileLog::open(site.parent.path().join("two")).partitions(2);
    let log = log.open_blocking().unwrap();
    for key in 0..16 {
        block_on(log.producer().send(procession_core::Record::new(key.to_string(), ""))).unwrap();
    }
    let server = site.serve(log.subscribe("s").drain_within(Duration::from_millis(50)), LONG);
    let worker = site.worker(|it| it.concurrency(16));
    let turns: Vec<_> = (0..16).map(|_| worker.next()).collect();
    let mut other = log.subscribe("s").stream().unwrap();
    let moved = block_on(futures::StreamExt::next(&mut other)).unwrap().unwrap();
    assert_eq!(moved.attempt(), 1);
    for (turn, reply) in turns {
        assert_eq!(reply.is_canceled(), turn.partition() == moved.partition(), "{turn:?}");
        let _ = reply.send(Ok(()));
    }
    worker.stop();
    assert_eq!(server.stop().turns_failed, 0);
}
