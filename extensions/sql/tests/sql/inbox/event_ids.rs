//! Records that share an event id, or have copied one.

use std::time::UNIX_EPOCH;

use procession_core::{EVENT_ID_HEADER, Letters, Policy, Record, Turn};
use procession_memory::MemoryLog;
use procession_sql::{DifferenceKind, Outbox, Reconcile};

use super::fixtures::*;

/// A debit, a credit and a second debit, with the headers of their transfer.
fn split(turn: &Turn) -> [Record; 3] {
    [("a", "debit"), ("b", "credit"), ("a", "fee")].map(|(key, payload)| {
        Record::from_parts(Some(key.into()), Some(payload.into()), turn.headers().clone(), None)
    })
}

crate::on_each_database! {
    tests {
        async fn records_that_copy_a_generated_id_are_each_applied_once() {
            for is_timer in [false, true] {
                let db = test_db().await;
                let inbox = setup(&db.pool).await;
                let (transfers, entries) = (MemoryLog::new(1), MemoryLog::new(1));
                let (outbox, mut tx) = (Outbox::new("transfers"), db.pool.begin().await.unwrap());
                if is_timer {
                    outbox.timers("split").set(&mut tx, "due", UNIX_EPOCH, plain("100")).await.unwrap();
                } else {
                    outbox.enqueue(&mut tx, plain("100")).await.unwrap();
                }
                tx.commit().await.unwrap();
                outbox.relay(db.pool.clone(), transfers.clone()).drain().await.unwrap();

                inbox.run(transfers.subscribe("split").until_end(), |tx, turn| Box::pin(async move {
                    // The second time stands for a handler without an inbox that runs again.
                    for _ in 0..2 {
                        Outbox::new("entries").enqueue_all(tx, split(&turn)).await?;
                    }
                    Ok(())
                })).await.unwrap();
                Outbox::new("entries").relay(db.pool.clone(), entries.clone()).drain().await.unwrap();
                drain(&inbox, once(&entries)).await;
                let mut applied = effects(&db.pool).await;
                applied.sort();
                assert_eq!(applied, ["credit", "debit", "fee"]);
            }
        }

        async fn a_producer_tells_records_that_copy_a_generated_id_from_a_copy_of_the_event() {
            let db = test_db().await;
            let inbox = setup(&db.pool).await;
            let (transfers, entries) = (MemoryLog::new(1), MemoryLog::new(1));
            let (outbox, mut tx) = (Outbox::new("transfers"), db.pool.begin().await.unwrap());
            outbox.enqueue(&mut tx, plain("100")).await.unwrap();
            tx.commit().await.unwrap();
            outbox.relay(db.pool.clone(), transfers.clone()).drain().await.unwrap();

            let transfer = crate::outbox::logs::read_all(&transfers).await.remove(0);
            let entry = |payload: &'static str| {
                Record::from_parts(Some("a".into()), Some(payload.into()), transfer.headers().clone(), None)
            };
            // The second time stands for a handler that runs again.
            for _ in 0..2 {
                for record in [entry("debit"), entry("fee"), transfer.clone()] {
                    entries.producer().send(record).await.unwrap();
                }
            }
            drain(&inbox, once(&transfers)).await;
            drain(&inbox, once(&entries)).await;
            assert_eq!(effects(&db.pool).await, ["100", "debit", "fee"]);
        }

        async fn a_chosen_id_on_a_second_key_is_parked_until_it_is_released_as_the_error_says() {
            let db = test_db().await;
            let record = |(key, payload)| Record::new(key, payload).with_header(EVENT_ID_HEADER, "1");
            let (inbox, log) = (setup(&db.pool).await, log_of([record(("a", "debit"))]).await);
            let parked = MemoryLog::new(1);
            let consumer = || once(&log).on_exhausted(Policy::park(parked.clone()));
            drain(&inbox, consumer()).await;
            send(&log, [record(("b", "credit")), Record::new("b", "later")]).await;
            assert_eq!(drain(&inbox, consumer()).await.records_parked, 2);
            assert_eq!(effects(&db.pool).await, ["debit"]);
            let mut found = Vec::new();
            Reconcile::new(&inbox, "s").run(&log, &log.store(), |it| found.push(it.kind)).await.unwrap();
            assert_eq!(found[0], DifferenceKind::EventIdReused);

            let letters = Letters::new(parked.clone());
            let first = crate::outbox::logs::read_all(&parked).await.into_iter().find_map(|letter| {
                Some(str::from_utf8(letter.headers().get("procession-error")?).ok()?.split('`').nth(1)?.to_owned())
            });
            execute(&db.pool, &first.unwrap()).await;
            letters.redrive("b").await.unwrap();
            drain(&inbox, consumer()).await;
            assert_eq!(effects(&db.pool).await, ["debit", "credit", "later"]);
        }
    }
}
