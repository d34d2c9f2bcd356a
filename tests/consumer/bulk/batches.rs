//! Turns of several records that fail as a whole, with and without `Bulk`.

use std::future::ready;

use futures::future::try_join_all;
use futures::{FutureExt, TryFutureExt, TryStreamExt};
use procession::Stored;
use procession::consumer::Order;

use super::*;

fn is_bad(stored: &Stored) -> bool {
    stored.payload() == b"60" && stored.key().is_some_and(|it| *it == "g1")
}

#[test]
fn only_the_record_that_fails_alone_reaches_the_policy() {
    let settings: [fn(ConsumerBuilder) -> ConsumerBuilder; 3] = [
        |it| it,
        |it| it.circuit_breaker(CircuitBreaker::default()),
        |it| it.order(Order::PerPartition),
    ];
    for how in ["permanent", "transient", "delay", "panic", "hang"] {
        for (set, is_bulk) in settings.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            let (site, alone) = (Site::new(3, 600), Arc::new(AtomicUsize::new(0)));
            let shared = (site.world.clone(), Arc::clone(&alone));
            let statement = move |turns: Vec<Turn>| {
                let (world, alone) = shared.clone();
                async move {
                    let records = Vec::from_iter(turns.iter().flat_map(Turn::records));
                    if !records.iter().any(|it| is_bad(it)) {
                        return Ok(());
                    }
                    alone.fetch_add(usize::from(records.len() == 1), SeqCst);
                    match how {
                        // `Bulk` must ignore `after_first`, which does not say which turn of the call it means.
                        "permanent" if is_bulk => Err(Failure::permanent("bad").after_first(0)),
                        "permanent" => Err(Failure::permanent("bad")),
                        "transient" => Err(Failure::transient("bad")),
                        "delay" => Err(Failure::transient("bad").retry_after(CALL)),
                        "panic" => std::panic::resume_unwind(Box::new("bad")),
                        _ => world.sleep(HOUR).map(Ok).await,
                    }
                }
            };
            let builder =
                site.builder().batch(100, CALL).turn_timeout(ms(1000)).on_exhausted(Policy::Skip);
            let consumer = set(builder).until_end().build().unwrap();
            let summary = match is_bulk {
                true => site.world.block_on(Bulk::new(10).run(consumer, statement)),
                false => site.world.block_on(consumer.run(move |turn| statement(vec![turn]))),
            };
            let Summary { records_done, records_skipped, turns_done, .. } = summary.unwrap();
            let attempts = if how == "permanent" { 1 } else { 8 };
            assert_eq!(
                (records_done, records_skipped, alone.load(SeqCst)),
                (599, 1, attempts),
                "{how} {is_bulk}"
            );
            assert!(turns_done < 30, "{how} {is_bulk}: {turns_done}");
        }
    }
}

#[test]
fn a_failure_that_names_the_first_record_needs_no_search() {
    let site = Site::new(1, 100);
    let run = site
        .parking()
        .batch(100, CALL)
        .until_end()
        .run(async |_| Err(Failure::permanent("bad").after_first(0)));
    assert_eq!(site.world.block_on(run).unwrap().turns_failed, 1);
}

#[test]
fn a_handler_that_reads_only_the_head_of_a_batch_gets_every_record() {
    for interface in ["run", "stream", "ack", "bulk", "window"] {
        let (site, seen) = (Site::new(3, 300), Arc::new(Mutex::new(Vec::new())));
        let shared = Arc::clone(&seen);
        let read = move |turn: &Turn| {
            // Neither of these reads the batch.
            assert!(turn.record_count() > 0 && !format!("{turn:?}").is_empty());
            shared.lock().unwrap().push((turn.key().cloned(), turn.offset()));
            ready(Ok::<_, Failure>(()))
        };
        let builder = site.builder().until_end();
        let builder = if interface == "window" { builder } else { builder.batch(50, CALL) };
        let consumer = builder.build().unwrap();
        site.world.block_on(async {
            match interface {
                "run" => drop(consumer.run(move |turn| read(&turn)).await.unwrap()),
                "stream" | "ack" => {
                    let mut deliveries = consumer.stream();
                    while let Some(delivery) = deliveries.try_next().await.unwrap() {
                        if interface == "ack" {
                            let result = read(&delivery).await;
                            delivery.complete(result);
                        } else {
                            delivery.run(|turn| read(&turn)).await;
                        }
                    }
                }
                _ => {
                    let bulk = match interface {
                        "bulk" => Bulk::new(10),
                        _ => Bulk::window(40, CALL),
                    };
                    let bulk = bulk.bytes_max(1000, |turn| turn.records().len());
                    let call =
                        move |turns: Vec<Turn>| try_join_all(turns.iter().map(&read)).map_ok(drop);
                    bulk.run(consumer, call).await.unwrap();
                }
            }
        });
        let mut seen = seen.lock().unwrap().clone();
        seen.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(seen.len(), 300, "{interface}");
        assert!(seen.is_sorted_by(|a, b| a < b), "{interface}");
    }
}

#[test]
fn a_failure_of_a_handler_that_reads_only_the_head_belongs_to_the_head() {
    let site = Site::new(1, 100);
    let builder = site.builder().batch(100, CALL).on_exhausted(Policy::Skip).until_end();
    let run = builder.run(async |turn: Turn| match turn.payload() {
        b"60" => Err(Failure::permanent("bad")),
        _ => Ok(()),
    });
    let Summary { records_done, records_skipped, turns_failed, .. } =
        site.world.block_on(run).unwrap();
    assert_eq!((records_done, records_skipped, turns_failed), (99, 1, 1));
}
