//! Backlogs of several pages. These logs take one record of a key at a time.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use procession_core::{ErrorKind, Record};
use procession_memory::MemoryLog;

use super::logs::*;

/// The number of appends so far, and the one that stored each payload.
#[derive(Clone, Default)]
struct Appends(Arc<Mutex<(usize, HashMap<String, usize>)>>);

impl Appends {
    /// A log that refuses the keys with this prefix.
    fn log(&self, log: &MemoryLog, refused: &'static str) -> FaultyLog {
        let appends = self.clone();
        FaultyLog::new(log, move |record, batch| {
            let (count, stored) = &mut *appends.0.lock().unwrap();
            *count += usize::from(std::ptr::eq(record, &raw const batch[0]));
            if record.key().unwrap().as_ref().starts_with(refused.as_bytes()) {
                return Fault::Refuse(ErrorKind::Corrupt);
            }
            stored.insert(text(record).to_owned(), *count);
            Fault::None
        })
    }

    #[track_caller]
    fn assert_stored_within(&self, payload: &str, appends_max: usize) {
        let append = self.0.lock().unwrap().1[payload];
        println!("{payload} is stored by append {append}");
        assert!(append <= appends_max, "{payload} is stored by append {append}");
    }
}

crate::on_each_database! {
    tests {
        async fn the_long_backlogs_of_hot_keys_do_not_delay_another_key() {
            for keys in [1, 3] {
                let (db, log) = (test_db().await, MemoryLog::new(1));
                let outbox = orders(&db.pool).await;
                commit(&outbox, &db.pool, [numbered(keys, 9000 / keys), records("z1")].concat()).await;
                let summary = outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
                assert_eq!((summary.published, summary.refused), (9001, 0));
                assert_eq!(check_order(&log).await, (9001, 0));
                let position = read_all(&log).await.iter().position(|it| text(it) == "z1").unwrap();
                assert!(position < 20, "{position}");
                let holds = sqlx::query("SELECT 1 FROM procession_outbox_holds").fetch_all(&db.pool);
                assert!(holds.await.unwrap().is_empty());
            }
        }

        async fn hundreds_of_refused_or_held_keys_do_not_delay_another_key() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, [numbered(300, 30), records("z1 z2")].concat()).await;
            let appends = Appends::default();
            let summary = outbox.relay(db.pool.clone(), appends.log(&log, "k")).drain().await.unwrap();
            assert_eq!((summary.published, summary.refused), (2, 300));
            appends.assert_stored_within("z2", 50);

            commit(&outbox, &db.pool, [numbered(300, 30), records("z3")].concat()).await;
            let appends = Appends::default();
            outbox.relay(db.pool.clone(), appends.log(&log, "k")).drain().await.unwrap();
            appends.assert_stored_within("z3", 1);
            assert_eq!(check_order(&log).await, (3, 0));
        }

        async fn hundreds_of_retried_keys_take_turns_and_do_not_keep_a_hot_key_in_the_main_queue() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, [numbered(130, 100), records("kz")].concat()).await;
            outbox.relay(db.pool.clone(), Appends::default().log(&log, "k")).drain().await.unwrap();
            for held in outbox.held(&db.pool, 1000).await.unwrap() {
                outbox.retry(&db.pool, held.id).await.unwrap();
            }
            let hot = (0..5000).map(|n| Record::new("hot", format!("hot{n}")));
            commit(&outbox, &db.pool, hot.chain(records("z1")).collect::<Vec<_>>()).await;
            let appends = Appends::default();
            outbox.relay(db.pool.clone(), appends.log(&log, "none")).drain().await.unwrap();
            assert_eq!(check_order(&log).await, (18_002, 0));
            appends.assert_stored_within("z1", 5);
            appends.assert_stored_within("kz", 150);
        }

        async fn valid_records_that_are_refused_with_many_invalid_ones_are_published_in_order() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, numbered(200, 30)).await;
            let is_invalid = |record: &Record| text(record).parse().is_ok_and(|n: u32| n < 200 && n.is_multiple_of(2));
            let whole_batches = FaultyLog::new(&log, move |_, batch| match batch.iter().any(is_invalid) {
                true => Fault::Refuse(ErrorKind::Corrupt),
                false => Fault::None,
            });
            let summary = outbox.relay(db.pool.clone(), whole_batches).drain().await.unwrap();
            assert_eq!((summary.refused, check_order(&log).await), (100, (3000, 0)));
        }

        async fn a_hot_key_is_not_reported_as_held_and_the_next_relay_continues_it() {
            let (db, log, warnings) = (test_db().await, MemoryLog::new(1), Warnings::default());
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, numbered(1, 5000)).await;
            let failing = FaultyLog::new(&log, |record, _| match sequence(record) {
                100 => Fault::Unknown { stored: false },
                _ => Fault::None,
            });
            let failed = until(|| async { warnings.contain("append") });
            outbox.relay(db.pool.clone(), failing).on_warning(warnings.hook()).run_until(failed).await.unwrap();
            let status = outbox.status(&db.pool).await.unwrap();
            assert_eq!((status.backlog, status.held_keys), (4901, 0));
            commit(&outbox, &db.pool, numbered(1, 10)).await;
            outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
            assert_eq!(check_order(&log).await, (5010, 0));
        }

        async fn a_page_that_was_read_ahead_does_not_overtake_a_failed_record() {
            let (db, log) = (test_db().await, MemoryLog::new(4));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, numbered(3000, 5)).await;
            let failed = AtomicBool::new(false);
            let flaky = FaultyLog::new(&log, move |record, _| match text(record) {
                "5000" if !failed.swap(true, Relaxed) => Fault::Refuse(ErrorKind::Unavailable),
                _ => Fault::None,
            });
            outbox.relay(db.pool.clone(), flaky).drain().await.unwrap();
            assert_eq!(check_order(&log).await, (15_000, 0));
            assert_eq!(outbox.status(&db.pool).await.unwrap().backlog, 0);
        }

        async fn a_stop_between_pages_repeats_nothing() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, numbered(9000, 1)).await;
            let (stop, mut stopped) = tokio::sync::mpsc::unbounded_channel();
            let stopping = FaultyLog::new(&log, move |_, _| {
                let _ = stop.send(());
                Fault::None
            });
            let first = outbox.relay(db.pool.clone(), stopping).run_until(async { stopped.recv().await.unwrap() });
            let published = first.await.unwrap().published;
            assert_eq!((published, outbox.status(&db.pool).await.unwrap().backlog), (4096, 9000 - 4096));
        }
    }
}

/// The page that is read ahead must not start at the end of the page in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_a_row_that_commits_among_the_ids_in_flight_precedes_its_successor() {
    let (db, log) = (crate::support::postgres().await, MemoryLog::new(1));
    let outbox = orders(&db.pool).await;
    commit(&outbox, &db.pool, records("b1")).await;
    let mut late = db.pool.begin().await.unwrap();
    outbox.enqueue(&mut late, Record::new("a", "a1")).await.unwrap();
    commit(&outbox, &db.pool, numbered(4100, 1)).await;
    outbox.enqueue(&mut late, Record::new("a", "a2")).await.unwrap();
    let late = Mutex::new(Some(late));
    let committing = FaultyLog::new(&log, move |_, _| {
        if let Some(late) = late.lock().unwrap().take() {
            let runtime = tokio::runtime::Handle::current();
            tokio::task::block_in_place(|| runtime.block_on(late.commit())).unwrap();
        }
        Fault::None
    });
    outbox.relay(db.pool.clone(), committing).drain().await.unwrap();
    assert_eq!(check_order(&log).await, (4103, 0));
}
