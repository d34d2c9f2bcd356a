//! Loops that do their own work: they exit early, drop deliveries, or do not poll the stream.

use std::cell::Cell;
use std::future::ready;
use std::pin::pin;

use futures::future::{join, select};
use futures::{FutureExt, StreamExt, TryStreamExt};
use procession::membership::Event;
use procession::status::HealthProblem;
use procession::{ConsumerBuilder, Deliveries, Delivery, Error, ErrorKind, Policy, Turn};
use procession_memory::MemoryLog;
use procession_testkit::InletSpy;

use super::{filled, handle_now, ms};
use crate::logs::{assert_logged, capture};
use crate::support::hooked::{Call, Hooked};
use crate::support::{Ledger, SimulatedProcess, Virtual, fill, poll_once, round_robin};

const DONE: Result<(), Error> = Ok(());

fn setup(groups: usize, count: usize) -> (Virtual, MemoryLog) {
    capture();
    let world = Virtual::new();
    let (log, _) = filled(&world, groups, count);
    (world, log)
}

fn without_runtime(world: &Virtual, log: &MemoryLog) -> ConsumerBuilder {
    log.subscribe("test").clock(world.clone())
}

async fn take(deliveries: &mut Deliveries, count: usize, ledger: &Ledger) {
    for _ in 0..count {
        let delivery = deliveries.next().await.unwrap().unwrap();
        handle_now(ledger, &delivery);
        delivery.complete(DONE);
    }
}

#[test]
fn runs_that_take_some_records_and_close_continue_each_other() {
    let ((world, log), ledger) = (setup(50, 600), Ledger::default());
    for run in 0..5 {
        let with_runtime = log.subscribe("test").runtime(world.clone());
        let builder = if run < 2 { with_runtime } else { without_runtime(&world, &log) };
        let mut deliveries = builder.stream().unwrap();
        world.block_on(async {
            take(&mut deliveries, 100, &ledger).await;
            assert_eq!(deliveries.close().await.unwrap().records_done, 100);
        });
    }
    assert_eq!((ledger.done(), ledger.repeats()), (500, 0));
    assert_logged(0, &["WARN"]);
}

#[test]
fn a_dropped_stream_warns_only_of_the_acknowledgements_that_it_forgets() {
    for forgotten in [0, 30] {
        let ((world, log), ledger) = (setup(50, 600), Ledger::default());
        world.block_on(async {
            let mut deliveries = log.subscribe("test").runtime(world.clone()).stream().unwrap();
            take(&mut deliveries, 100, &ledger).await;
            world.sleep(ms(1_000)).await;
            take(&mut deliveries, forgotten, &ledger).await;
        });
        assert_logged(forgotten.min(1), &["consumer_dropped"]);
        assert_logged(forgotten.min(1), &["up to 30 delivered records", "close"]);
    }
}

#[test]
fn a_shutdown_in_the_loops_own_task_commits_and_returns() {
    for taken in [0, 10] {
        let ((world, log), ledger) = (setup(5, 20), Ledger::default());
        let store = Hooked::new(log.store()).delay(Call::Commit, &world, ms(5));
        let stream = || without_runtime(&world, &log).store(store.clone()).stream().unwrap();
        world.block_on(async {
            let mut deliveries = stream();
            take(&mut deliveries, taken, &ledger).await;
            assert_eq!(deliveries.handle().shutdown().await, 0);
            assert!(world.elapsed() <= ms(10) && deliveries.next().await.is_none());
            take(&mut stream(), 20 - taken, &ledger).await;
        });
        assert_eq!((ledger.done(), ledger.repeats()), (20, 0));
    }
}

#[test]
fn a_shutdown_on_another_thread_takes_over_only_from_a_loop_that_is_not_at_work() {
    let (world, log) = setup(5, 20);
    let mut deliveries = without_runtime(&world, &log).stream().unwrap();
    let (held, handle) = (world.block_on(deliveries.next()).unwrap().unwrap(), deliveries.handle());
    let other = std::thread::spawn(move || {
        let work = async {
            world.sleep(ms(9_000)).await;
            held.ack().unwrap();
        };
        assert_eq!(world.block_on(join(handle.shutdown(), work)).0, 0);
        assert_eq!((world.elapsed(), handle.counts().commits), (ms(10_000), 1));
    });
    other.join().unwrap();
}

#[test]
fn replicas_whose_loops_exit_during_an_outage_skip_no_record() {
    for replicas in [1, 2, 3] {
        let (world, log) = setup(60, 60);
        let processes: Vec<_> =
            (0..replicas).map(|_| SimulatedProcess::on(world.clone())).collect();
        let builder = |run: usize| {
            log.subscribe("test")
                .clock(processes[run % replicas].clone())
                .on_exhausted(Policy::Skip)
        };
        world.block_on(async {
            for run in 0..60 {
                drop(builder(run).stream().unwrap().next().await);
                fill(log.clone(), round_robin(1, 1)).await;
            }
            let summary = builder(0).until_end().run(|_| ready(DONE)).await.unwrap();
            assert_eq!(summary.records_done, 120, "{replicas} replicas");
        });
    }
}

#[test]
fn a_loop_continues_after_it_completes_the_delivery_of_a_lost_partition() {
    let (world, log, spy) = (Virtual::new(), MemoryLog::new(2), InletSpy::default());
    world.block_on(async {
        fill(log.clone(), round_robin(50, 50)).await;
        let mut deliveries =
            without_runtime(&world, &log).membership(spy.clone()).stream().unwrap();
        let late = deliveries.next().await.unwrap().unwrap();
        let lost = late.partition();
        spy.inlet().event(Event::Lost(vec![lost]));
        late.complete(Err(procession::Failure::permanent("too late to count")));
        assert_ne!(deliveries.next().await.unwrap().unwrap().partition(), lost);
        deliveries.close().await.unwrap();
    });
}

#[test]
fn a_record_whose_deliveries_are_dropped_reaches_only_a_policy_that_keeps_its_order() {
    let letters = || MemoryLog::new(1);
    for (policy, expected) in [
        (Policy::park(letters()), Ok((3, 0, 0))),
        (Policy::cascade(letters()), Ok((0, 3, 0))),
        (Policy::Block, Ok((0, 0, 1))),
        (Policy::dead_letter(letters()), Err(ErrorKind::Abandoned)),
        (Policy::Skip, Err(ErrorKind::Abandoned)),
    ] {
        let (world, log) = setup(4, 12);
        let mut deliveries =
            without_runtime(&world, &log).on_exhausted(policy).until_end().stream().unwrap();
        let handle = deliveries.handle();
        let outcome = world.block_on(async {
            while let Some(Ok(delivery)) = deliveries.next().await {
                if delivery.offset().get() > 0 {
                    delivery.complete(DONE);
                }
            }
            deliveries.close().await
        });
        let outcome = outcome.map(|it| (it.records_parked, it.records_dead, it.groups_blocked));
        assert_eq!(outcome.map_err(|error| error.kind()), expected);
        assert_eq!((handle.counts().records_done, handle.counts().deliveries_abandoned), (9, 16));
        assert_logged(1, &["delivery_dropped", "g0"]);
    }
}

#[test]
fn a_loop_that_is_too_busy_to_poll_is_live_and_is_reported() {
    let (world, log) = setup(64, 256);
    let store = Hooked::new(log.store()).delay(Call::Commit, &world, ms(5));
    let builder = without_runtime(&world, &log).store(store).concurrency(64);
    let deliveries = builder.until_end().stream().unwrap();
    let (handle, mut was_stalled) = (deliveries.handle(), false);
    let work = deliveries.try_for_each_concurrent(64, async |delivery| {
        world.sleep(ms(60_000)).await;
        delivery.ack()
    });
    let probes = async {
        for _ in 0..34 {
            world.sleep(ms(7_000)).await;
            let health = handle.health();
            assert!(health.live && health.ready, "{health:?}");
            was_stalled |= health.problems.iter().any(|it| it.to_string().contains("not polled"));
        }
    };
    world.block_on(join(work, probes)).0.unwrap();
    assert!(was_stalled);
    assert_logged(1, &["stream_not_polled", "runtime"]);
}

#[test]
fn a_stream_that_has_no_delivery_out_and_is_not_polled_is_not_live() {
    let (world, log) = setup(5, 20);
    let mut deliveries = without_runtime(&world, &log).stream().unwrap();
    world.block_on(take(&mut deliveries, 3, &Ledger::default()));
    assert!(deliveries.handle().health().live);
    world.block(ms(31_000));
    assert_eq!(deliveries.handle().health().problems, [HealthProblem::NotPolled]);
}

#[test]
fn a_loop_that_never_waits_lets_other_tasks_run() {
    for (combinator, blocks, most) in
        [(0, 0, 512), (1, 0, 512), (2, 0, 512), (3, 0, 512), (0, 5, 2)]
    {
        let (world, log) = setup(1_000, 5_000);
        let deliveries = without_runtime(&world, &log).until_end().stream().unwrap();
        let (deliveries, done) = (deliveries.map(Result::unwrap), Cell::new(0));
        let ack = |delivery: Delivery| {
            world.block(ms(blocks));
            delivery.complete(DONE);
            done.set(done.get() + 1);
        };
        let mut work = match combinator {
            0 => deliveries.for_each(async |it| ack(it)).boxed_local(),
            1 => deliveries.for_each_concurrent(64, async |it| ack(it)).boxed_local(),
            2 => deliveries.map(async |it| ack(it)).buffer_unordered(64).collect().boxed_local(),
            _ => deliveries
                .ready_chunks(1_000)
                .for_each(async |it| it.into_iter().for_each(ack))
                .boxed_local(),
        };
        while done.get() < 5_000 {
            let before = done.get();
            let _ = poll_once(pin!(&mut work));
            assert!(done.get() - before <= most, "{combinator}: {}", done.get() - before);
        }
    }
}

#[test]
fn a_concurrent_loop_that_owns_a_shortened_stream_finishes_and_commits_its_handlers() {
    let ((world, log), ledger) = (setup(200, 600), Ledger::default());
    for (run, millis) in [40, 60_000, 40, 60_000].into_iter().enumerate() {
        let with_runtime = log.subscribe("test").runtime(world.clone());
        let builder = if run < 2 { with_runtime } else { without_runtime(&world, &log) };
        let handler = async |turn: Turn| {
            world.sleep(ms(millis)).await;
            ledger.begin(&turn).done(&turn);
            DONE
        };
        let first = builder.stream().unwrap().take(100);
        world.block_on(first.try_for_each_concurrent(None, |it| it.run(&handler).map(Ok))).unwrap();
        assert_eq!(log.membership().members("test"), 0);
    }
    assert_eq!((ledger.done(), ledger.repeats()), (400, 0));
    assert_logged(0, &["consumer_dropped"]);
}

#[test]
fn dropping_a_concurrent_loop_closes_the_consumer_at_once_and_is_reported() {
    let (world, log) = setup(5, 5);
    let deliveries = without_runtime(&world, &log).stream().unwrap();
    let (handle, handler) = (deliveries.handle(), |_| world.sleep(ms(60_000)).map(|()| DONE));
    let work = deliveries.try_for_each_concurrent(None, |it| it.run(handler).map(Ok));
    world.block_on(async { _ = select(pin!(work), pin!(world.sleep(ms(10)))).await });
    assert_eq!((handle.counts().deliveries_abandoned, log.membership().members("test")), (0, 0));
    assert_logged(1, &["consumer_dropped", "up to 5 "]);
}

#[test]
fn the_handler_of_a_delivery_is_reported_if_it_blocks_its_thread() {
    let (world, log) = setup(40, 40);
    let deliveries = without_runtime(&world, &log).until_end().stream().unwrap();
    let handler = |_| {
        world.block(ms(60));
        ready(DONE)
    };
    world.block_on(deliveries.try_for_each_concurrent(None, |it| it.run(handler).map(Ok))).unwrap();
    assert_logged(1, &["handler_blocks"]);
}
