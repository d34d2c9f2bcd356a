//! A log that leaves no gaps takes all records of a key at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use procession_core::{ErrorKind, Log, Record};
use procession_memory::MemoryLog;

use super::logs::*;

/// A log without gaps, and the number of its appends.
fn counting(
    log: &MemoryLog,
    script: impl Fn(&Record) -> Fault + Send + Sync + 'static,
) -> (FaultyLog, Arc<AtomicUsize>) {
    let appends = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&appends);
    let log = FaultyLog::new(log, move |record, batch| {
        counted.fetch_add(usize::from(std::ptr::eq(record, &raw const batch[0])), Relaxed);
        script(record)
    });
    (log.without_gaps(), appends)
}

crate::on_each_database! {
    tests {
        async fn one_key_takes_one_append_for_each_page() {
            let (db, log) = (test_db().await, MemoryLog::new(2));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, numbered(1, 9000)).await;
            let (counted, appends) = counting(&log, |_| Fault::None);
            outbox.relay(db.pool.clone(), counted).drain().await.unwrap();
            assert_eq!((check_order(&log).await, appends.load(Relaxed)), ((9000, 0), 3));
        }

        async fn a_refusal_holds_only_its_key_and_an_unknown_outcome_repeats_only_its_record() {
            let (db, log, warnings) = (test_db().await, MemoryLog::new(1), Warnings::default());
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("a1 b1 c1 a2 b2 c2 a3 b3 c3")).await;
            let has_failed = AtomicBool::new(false);
            let (faulty, _) = counting(&log, move |record| match text(record) {
                "a2" => Fault::Refuse(ErrorKind::Corrupt),
                "b2" if !has_failed.swap(true, Relaxed) => Fault::Unknown { stored: true },
                _ => Fault::None,
            });
            let relay = outbox.relay(db.pool.clone(), faulty).on_warning(warnings.hook());
            let summary = relay.drain().await.unwrap();
            assert_eq!((summary.published, summary.refused), (7, 1));
            assert_eq!(payloads(&log).await, "a1 b1 b2 b2 b3 c1 c2 c3");
            assert!(!warnings.contain("Unavailable"), "the refusal of a3 is no outage");
        }

        async fn records_that_the_log_names_as_invalid_are_not_sent_again() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, numbered(1000, 2)).await;
            let (faulty, appends) = counting(&log, |record| match text(record).ends_with('5') {
                true => Fault::Invalid,
                false => Fault::None,
            });
            let summary = outbox.relay(db.pool.clone(), faulty).drain().await.unwrap();
            assert_eq!((summary.refused, check_order(&log).await), (100, (1800, 0)));
            assert_eq!(appends.load(Relaxed), 1);
        }

        async fn nothing_of_its_key_is_sent_behind_a_record_that_is_too_large() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            let large = Record::new("a", vec![b'x'; log.info().record_bytes_max + 1]);
            commit(&outbox, &db.pool, [records("a1"), vec![large], records("a3 b1")].concat()).await;
            let (counted, _) = counting(&log, |_| Fault::None);
            let summary = outbox.relay(db.pool.clone(), counted).drain().await.unwrap();
            assert_eq!((payloads(&log).await.as_str(), summary.refused), ("a1 b1", 1));
        }
    }
}
