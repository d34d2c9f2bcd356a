//! Turns of several records that fail as a whole, with and without `Bulk`.

use futures::FutureExt;
use procession::{Order, Stored};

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
            assert_logged(0, &["batch_unread"]);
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
fn a_handler_that_reads_only_the_first_payload_of_a_batch_is_reported() {
    for (records, warnings) in [(1, 0), (5, 1)] {
        let site = Site::new(1, records);
        let run = site
            .builder()
            .batch(5, CALL)
            .until_end()
            .run(async |turn: Turn| str::from_utf8(turn.payload()).map(drop));
        site.world.block_on(run).unwrap();
        assert_logged(warnings, &["batch_unread"]);
    }
}
