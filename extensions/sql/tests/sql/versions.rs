//! Version checks and the gap buffer, on both databases.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use metrics_exporter_prometheus::PrometheusBuilder;
use procession_core::{
    BoxError, BoxFuture, Error, ErrorKind, Failure, GroupKey, Headers, Record, Timestamp,
};
use procession_sql::VersionCheck::{self, Applied, Duplicate, Gap, Stale};
use procession_sql::{GapBuffer, Versions, classify, migrate};
use sqlx::{AssertSqlSafe, Pool, Transaction};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tracing::field::Field;
use tracing::instrument::WithSubscriber;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// Collects the messages that the crate logs.
struct Messages(Arc<Mutex<Vec<String>>>);

impl<S: Subscriber> Layer<S> for Messages {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target().starts_with("procession") {
            event.record(&mut |_: &Field, it: &dyn Debug| {
                self.0.lock().unwrap().push(format!("{it:?}"));
            });
        }
    }
}

fn buffered(buffer: GapBuffer) -> (Versions, UnboundedReceiver<Error>) {
    let (sender, warnings) = unbounded_channel();
    let versions = Versions::new("orders").buffer(buffer);
    (versions.on_warning(move |warning| drop(sender.send(warning.clone()))), warnings)
}

fn numbers(records: &[(u64, Record)]) -> Vec<u64> {
    records.iter().map(|(version, _)| *version).collect()
}

fn seeded() -> fastrand::Rng {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    fastrand::Rng::with_seed(seed)
}

crate::on_each_database! {
    tests {
        async fn compare_and_set_tells_applied_duplicate_stale_and_gap_apart() {
            let (db, versions) = (migrated().await, Versions::new("orders"));
            let steps = [
                (2, Gap { current: 0 }), (1, Applied), (1, Duplicate), (3, Gap { current: 1 }),
                (2, Applied), (1, Stale { current: 2 }), (3, Applied),
            ];
            for (version, expected) in steps {
                assert_eq!(check(&db.pool, &versions, "a", version).await, expected, "{version}");
            }
            // Neither another key nor another name shares the version, even if their bytes join up equally.
            assert_eq!(check(&db.pool, &versions, "b", 1).await, Applied);
            assert_eq!(check(&db.pool, &Versions::new("order"), "sa", 1).await, Applied);
        }

        async fn a_gap_is_logged_at_once_unless_a_watch_runs() {
            // Watches are known to the whole process by name.
            let (db, name) = (migrated().await, format!("unwatched {}", std::any::type_name::<Db>()));
            let (versions, messages) = (Versions::new(&name).buffer(GapBuffer::default()), Arc::default());
            let scenario = async {
                assert_eq!(check(&db.pool, &versions, "a", 5).await, Gap { current: 0 });
                apply(&db.pool, &versions, "a", 2).await.unwrap();
                let other = Versions::new(&name);
                tokio::select! { biased; _ = other.watch(&db.pool) => {}, it = apply(&db.pool, &versions, "a", 3) => drop(it.unwrap()) }
                apply(&db.pool, &versions, "a", 4).await.unwrap();
            };
            // With a single subscriber, a thread of another test that has none can disable a log statement for all.
            let _second = tracing::Dispatch::new(tracing_subscriber::registry());
            scenario.with_subscriber(tracing_subscriber::registry().with(Messages(Arc::clone(&messages)))).await;
            let messages = messages.lock().unwrap().clone();
            let expected = ["pruned outbox", "version 2 is buffered until version 1", "version 4 is buffered"];
            assert!(messages.len() == 3 && messages.iter().zip(expected).all(|(it, part)| it.contains(part)), "{messages:?}");
        }

        async fn a_rollback_undoes_the_version_and_the_release() {
            let (db, (versions, _)) = (migrated().await, buffered(GapBuffer::default()));
            apply(&db.pool, &versions, "a", 2).await.unwrap();
            let mut tx = db.pool.begin().await.unwrap();
            assert_eq!(numbers(&versions.accept(&mut tx, 1, Record::new("a", "")).await.unwrap()), [1, 2]);
            tx.rollback().await.unwrap();
            assert_eq!(apply(&db.pool, &versions, "a", 1).await.unwrap(), [1, 2]);
        }

        async fn a_duplicate_leaves_the_transaction_usable() {
            let (db, versions) = (migrated().await, Versions::new("orders"));
            let mut tx = db.pool.begin().await.unwrap();
            for (version, expected) in [(1, Applied), (1, Duplicate), (2, Applied)] {
                assert_eq!(versions.compare_and_set(&mut tx, "a", version).await.unwrap(), expected);
            }
            tx.commit().await.unwrap();
            assert_eq!(check(&db.pool, &versions, "a", 2).await, Duplicate);
        }

        async fn a_return_to_an_earlier_state_is_applied() {
            let (db, versions) = (migrated().await, Versions::new("orders"));
            let mut tx = db.pool.begin().await.unwrap();
            for (version, state) in [(1, "paid"), (2, "refunded"), (3, "paid")] {
                let record = Record::new("a", state);
                assert_eq!(versions.accept(&mut tx, version, record.clone()).await.unwrap(), [(version, record)]);
            }
        }

        async fn one_of_several_concurrent_transactions_applies_a_version() {
            let (db, versions) = (migrated().await, Versions::new("orders"));
            for version in 1..=5 {
                let checks = join_all((0..6).map(|_| check(&db.pool, &versions, "a", version))).await;
                let count = |wanted| checks.iter().filter(|check| **check == wanted).count();
                assert_eq!((count(Applied), count(Duplicate)), (1, 5), "{checks:?}");
            }
        }

        async fn a_gap_is_rejected_by_default() {
            let (db, versions) = (migrated().await, Versions::new("orders"));
            let error = apply(&db.pool, &versions, "a", 2).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::NotYetWritten);
            assert!(error.to_string().contains("version 2 arrived before version 1"), "{error}");
            assert_eq!(apply(&db.pool, &versions, "a", 1).await.unwrap(), [1]);
            assert_eq!(apply(&db.pool, &versions, "a", 2).await.unwrap(), [2]);
        }

        async fn early_records_are_returned_in_order_when_the_gap_fills() {
            let (db, (versions, _)) = (migrated().await, buffered(GapBuffer::default()));
            for version in [6, 3, 2, 3] {
                assert!(apply(&db.pool, &versions, "a", version).await.unwrap().is_empty());
            }
            assert_eq!(apply(&db.pool, &versions, "a", 1).await.unwrap(), [1, 2, 3]);
            let gaps = versions.gaps(&db.pool).await.unwrap();
            assert_eq!((gaps.len(), &gaps[0].missing, gaps[0].buffered), (1, &(4..6), 1));
            // A handle without a buffer still releases what an earlier one stored.
            let plain = Versions::new("orders");
            assert_eq!(apply(&db.pool, &plain, "a", 4).await.unwrap(), [4]);
            assert_eq!(apply(&db.pool, &plain, "a", 5).await.unwrap(), [5, 6]);
            assert!(apply(&db.pool, &versions, "a", 3).await.unwrap().is_empty());
            assert_eq!(versions.gaps(&db.pool).await.unwrap(), []);
        }

        async fn shuffled_and_repeated_versions_from_concurrent_transactions_apply_once_in_order() {
            let (db, (versions, _)) = (migrated().await, buffered(GapBuffer::default()));
            let mut rng = seeded();
            for key in ["a", "b", "c"] {
                let mut arrivals: Vec<u64> = (1..=20).chain((0..8).map(|_| rng.u64(1..=20))).collect();
                rng.shuffle(&mut arrivals);
                for together in arrivals.chunks(4) {
                    try_join_all(together.iter().map(|it| apply(&db.pool, &versions, key, *it))).await.unwrap();
                }
            }
            assert_eq!(history(&db.pool).await, (1..=20).cycle().take(60).collect::<Vec<_>>());
        }

        async fn a_gap_that_fills_while_its_successor_is_being_buffered_releases_it() {
            let (db, (versions, _)) = (migrated().await, buffered(GapBuffer::default()));
            apply(&db.pool, &versions, "a", 1).await.unwrap();
            let mut early = db.pool.begin().await.unwrap();
            versions.accept(&mut early, 3, Record::new("a", "")).await.unwrap();
            let mut filling = Box::pin(apply(&db.pool, &versions, "a", 2));
            let waited = tokio::time::timeout(Duration::from_millis(200), &mut filling).await;
            assert!(waited.is_err(), "the key was not locked");
            early.commit().await.unwrap();
            assert_eq!(filling.await.unwrap(), [2, 3]);
        }

        async fn a_full_gap_buffer_warns_and_rejects_only_new_early_records() {
            let (db, (versions, mut warnings)) = (migrated().await, buffered(GapBuffer::default().records_max(2)));
            for key in ["a", "b", "a"] {
                apply(&db.pool, &versions, key, 2).await.unwrap();
            }
            assert!(warnings.is_empty());
            assert_eq!(apply(&db.pool, &versions, "b", 3).await.unwrap_err().kind(), ErrorKind::Full);
            assert_eq!(warnings.try_recv().unwrap().kind(), ErrorKind::Full);
            assert_eq!(apply(&db.pool, &versions, "a", 1).await.unwrap(), [1, 2]);
            apply(&db.pool, &versions, "b", 3).await.unwrap();
            assert_eq!(apply(&db.pool, &versions, "b", 1).await.unwrap(), [1, 2, 3]);
        }

        async fn an_overdue_gap_warns_once_and_keeps_its_records() {
            let (db, (versions, mut warnings)) = (migrated().await, buffered(GapBuffer::default().timeout(Duration::from_millis(100))));
            let scenario = async {
                for key in ["a", "b"] {
                    apply(&db.pool, &versions, key, 2).await.unwrap();
                    let warning = warnings.recv().await.unwrap();
                    assert_eq!((warning.kind(), warning.group()), (ErrorKind::NotYetWritten, Some(&key.into())));
                    assert!(warning.to_string().contains("version 1 has been missing"), "{warning}");
                    let gaps = versions.gaps(&db.pool).await.unwrap();
                    assert!(gaps.iter().all(|gap| gap.age >= Duration::from_millis(100)), "{gaps:?}");
                }
            };
            tokio::select! { _ = versions.watch(&db.pool) => {}, () = scenario => {} }
            assert_eq!(apply(&db.pool, &versions, "a", 1).await.unwrap(), [1, 2]);
        }

        async fn skipping_a_gap_returns_the_buffered_records() {
            let (db, (versions, _)) = (migrated().await, buffered(GapBuffer::default()));
            for version in [2, 5, 6, 9] {
                apply(&db.pool, &versions, "a", version).await.unwrap();
            }
            let mut tx = db.pool.begin().await.unwrap();
            assert_eq!(numbers(&versions.skip_to(&mut tx, "a", 4).await.unwrap()), [2, 5, 6]);
            assert_eq!(versions.skip_to(&mut tx, "a", 1).await.unwrap(), []);
            assert_eq!(versions.skip_to(&mut tx, "new", 40).await.unwrap(), []);
            tx.commit().await.unwrap();
            assert_eq!(check(&db.pool, &versions, "a", 3).await, Stale { current: 6 });
            assert_eq!(check(&db.pool, &versions, "new", 41).await, Applied);
        }

        async fn a_buffered_version_that_compare_and_set_applied_is_not_returned() {
            let (db, (versions, _)) = (migrated().await, buffered(GapBuffer::default()));
            for version in [2, 3, 4] {
                apply(&db.pool, &versions, "a", version).await.unwrap();
            }
            for version in [1, 2] {
                assert_eq!(check(&db.pool, &versions, "a", version).await, Applied);
            }
            assert_eq!(apply(&db.pool, &versions, "a", 3).await.unwrap(), [3, 4]);
            assert_eq!(versions.gaps(&db.pool).await.unwrap(), []);
        }

        async fn buffered_records_with_binary_and_very_long_keys_come_back_unchanged() {
            let (db, (versions, _)) = (migrated().await, buffered(GapBuffer::default()));
            let mut long = vec![0; 1 << 20];
            seeded().fill(&mut long);
            for key in [&[][..], &[0], &[0, 0xff, b'\''], &long, &long[..long.len() - 1]] {
                let key = GroupKey::from(key);
                let records = [
                    (1, Record::new(key.clone(), "first")),
                    (2, Record::new(key.clone(), vec![0, 0xff]).with_header("h", [0]).with_timestamp(Timestamp::from_millis(-7))),
                    (3, Record::new(key.clone(), "")),
                    (4, Record::from_parts(Some(key.clone()), None, Headers::default(), None)),
                ];
                let mut tx = db.pool.begin().await.unwrap();
                for (version, record) in &records[1..] {
                    versions.accept(&mut tx, *version, record.clone()).await.unwrap();
                }
                tx.commit().await.unwrap();
                assert!(versions.gaps(&db.pool).await.unwrap()[0].key == key);
                let mut tx = db.pool.begin().await.unwrap();
                assert!(versions.accept(&mut tx, 1, records[0].1.clone()).await.unwrap() == records);
                tx.commit().await.unwrap();
            }
        }

        async fn a_buffered_record_that_fails_stays_buffered_and_spares_the_record_that_fills_its_gap() {
            let (db, (versions, mut warnings)) = (migrated().await, buffered(GapBuffer::default().timeout(Duration::ZERO)));
            for (version, payload) in [(2, ""), (3, "invalid"), (4, ""), (1, "")] {
                handle(&db.pool, &versions, version, payload).await.unwrap();
            }
            assert_eq!(history(&db.pool).await, [1, 2]);
            let warning = warnings.try_recv().unwrap();
            assert_eq!((warning.kind(), warning.group()), (ErrorKind::Exhausted, Some(&"a".into())));
            assert!(warning.to_string().contains("buffered version 3"), "{warning}");
            let gaps = versions.gaps(&db.pool).await.unwrap();
            assert_eq!((&gaps[0].missing, gaps[0].buffered), (&(3..3), 2));
            let overdue = tokio::select! { _ = versions.watch(&db.pool) => None, it = warnings.recv() => it };
            assert!(overdue.unwrap().to_string().contains("buffered version 3"));

            // Its successors wait, and a corrected record replaces it.
            handle(&db.pool, &versions, 5, "").await.unwrap();
            assert_eq!(history(&db.pool).await, [1, 2]);
            handle(&db.pool, &versions, 3, "").await.unwrap();
            assert_eq!(history(&db.pool).await, [1, 2, 3, 4, 5]);
            assert_eq!(versions.gaps(&db.pool).await.unwrap(), []);
        }

        async fn the_error_of_a_buffered_record_is_in_the_warnings_and_the_metrics() {
            let (db, (versions, mut warnings)) = (migrated().await, buffered(GapBuffer::default().timeout(Duration::ZERO)));
            let recorder = PrometheusBuilder::new().build_recorder();
            let mut scenario = Box::pin(async {
                for (version, payload) in [(2, "DELETE FROM absent_table"), (3, ""), (1, "")] {
                    handle(&db.pool, &versions, version, payload).await.unwrap();
                }
                let failed = warnings.try_recv().unwrap();
                // As in another process, or after a restart.
                let (other, mut warnings) = buffered(GapBuffer::default().timeout(Duration::ZERO));
                let overdue = tokio::select! { _ = other.watch(&db.pool) => None, it = warnings.recv() => it };
                for warning in [failed, overdue.unwrap()] {
                    assert!(warning.to_string().contains("absent_table"), "{warning}");
                }
            });
            std::future::poll_fn(|cx| metrics::with_local_recorder(&recorder, || scenario.as_mut().poll(cx))).await;
            let text = recorder.handle().render();
            for (name, value) in [("failures", 1), ("failed_keys", 1), ("buffered", 2)] {
                let line = format!("procession_versions_{name}{{procession_versions_name=\"orders\"}} {value}");
                assert!(text.contains(&line), "{text}");
            }
        }

        async fn a_buffered_record_that_panics_spares_the_record_that_fills_its_gap() {
            let (db, (versions, mut warnings)) = (migrated().await, buffered(GapBuffer::default()));
            for (version, payload) in [(2, "panic"), (1, "")] {
                handle(&db.pool, &versions, version, payload).await.unwrap();
            }
            assert_eq!(history(&db.pool).await, [1]);
            assert!(warnings.try_recv().unwrap().to_string().contains("a deliberate panic"));
        }

        async fn a_buffered_record_that_failed_is_tried_again_by_resume_and_by_the_next_record() {
            let (db, (versions, _)) = (migrated().await, buffered(GapBuffer::default()));
            let execute = async |sql: &'static str| sqlx::query(sql).execute(&db.pool).await.unwrap();
            for (version, payload) in [(2, "INSERT INTO first VALUES (1)"), (3, "INSERT INTO second VALUES (1)"), (1, "")] {
                handle(&db.pool, &versions, version, payload).await.unwrap();
            }
            execute("CREATE TABLE first (n BIGINT)").await;
            let mut tx = db.pool.begin().await.unwrap();
            assert_eq!(versions.resume(&mut tx, "a", store).await.unwrap(), 2);
            tx.commit().await.unwrap();
            assert_eq!(history(&db.pool).await, [1, 2]);
            execute("CREATE TABLE second (n BIGINT)").await;
            handle(&db.pool, &versions, 4, "").await.unwrap();
            assert_eq!(history(&db.pool).await, [1, 2, 3, 4]);
        }

        async fn apply_returns_the_failure_of_its_own_record_and_an_outage() {
            let (db, (versions, warnings)) = (migrated().await, buffered(GapBuffer::default()));
            handle(&db.pool, &versions, 2, "outage").await.unwrap();
            assert!(!classify(handle(&db.pool, &versions, 1, "invalid").await.unwrap_err()).is_unavailable());
            assert!(classify(handle(&db.pool, &versions, 1, "").await.unwrap_err()).is_unavailable());
            assert!(history(&db.pool).await.is_empty() && warnings.is_empty());
        }

        async fn newer_tables_are_refused_and_left_unchanged() {
            let (db, (versions, _)) = (migrated().await, buffered(GapBuffer::default()));
            apply(&db.pool, &versions, "a", 1).await.unwrap();
            sqlx::raw_sql("INSERT INTO procession_migrations VALUES (99)").execute(&db.pool).await.unwrap();
            let mut tx = db.pool.begin().await.unwrap();
            let errors = [
                versions.compare_and_set(&mut tx, "a", 2).await.unwrap_err(),
                versions.accept(&mut tx, 3, Record::new("b", "")).await.unwrap_err(),
                versions.skip_to(&mut tx, "a", 5).await.unwrap_err(),
                versions.gaps(&db.pool).await.unwrap_err(),
            ];
            for error in errors {
                assert_eq!(error.kind(), ErrorKind::Version);
                assert!(error.to_string().contains("upgrade"), "{error}");
            }
            tx.commit().await.unwrap();
            let stored = sqlx::query_scalar::<_, i64>("SELECT version FROM procession_versions");
            assert_eq!(stored.fetch_all(&db.pool).await.unwrap(), [1]);
        }

        async fn invalid_versions_missing_keys_and_missing_tables_are_errors() {
            let (db, versions) = (test_db().await, Versions::new("orders"));
            let mut tx = db.pool.begin().await.unwrap();
            let keyless = Record::from_parts(None, None, Headers::default(), None);
            assert_eq!(versions.accept(&mut tx, 1, keyless).await.unwrap_err().kind(), ErrorKind::Config);
            for (version, kind) in [(0, ErrorKind::Config), (1 << 63, ErrorKind::Config), (1, ErrorKind::NotFound)] {
                assert_eq!(versions.compare_and_set(&mut tx, "a", version).await.unwrap_err().kind(), kind);
            }
        }
    }

    helpers {
        async fn migrated() -> crate::support::TestDb<Db> {
            let db = test_db().await;
            migrate(&db.pool).await.unwrap();
            sqlx::raw_sql("CREATE TABLE history (position BIGINT, version BIGINT)").execute(&db.pool).await.unwrap();
            db
        }

        async fn check(pool: &Pool<Db>, versions: &Versions, key: &str, version: u64) -> VersionCheck {
            let mut tx = pool.begin().await.unwrap();
            let check = versions.compare_and_set(&mut tx, key, version).await.unwrap();
            tx.commit().await.unwrap();
            check
        }

        /// Accepts one record, and appends the returned versions to `history` in the same transaction.
        async fn apply(pool: &Pool<Db>, versions: &Versions, key: &str, version: u64) -> Result<Vec<u64>, Error> {
            let mut tx = pool.begin().await.unwrap();
            let ready = numbers(&versions.accept(&mut tx, version, Record::new(key, "")).await?);
            for version in &ready {
                let insert = sqlx::query("INSERT INTO history SELECT count(*), $1 FROM history");
                insert.bind(*version as i64).execute(&mut *tx).await.unwrap();
            }
            tx.commit().await.unwrap();
            Ok(ready)
        }

        /// Appends the version to `history`, and then runs the payload as SQL.
        fn store<'t>(tx: &'t mut Transaction<'static, Db>, version: u64, record: Record) -> BoxFuture<'t, Result<(), BoxError>> {
            Box::pin(async move {
                let insert = sqlx::query("INSERT INTO history SELECT count(*), $1 FROM history");
                insert.bind(version as i64).execute(&mut **tx).await?;
                match str::from_utf8(record.payload().unwrap())? {
                    "" => {}
                    "panic" => panic!("a deliberate panic"),
                    "outage" => return Err(Failure::unavailable("a service is down").into()),
                    sql => _ = sqlx::query(AssertSqlSafe(sql.to_owned())).execute(&mut **tx).await?,
                }
                Ok(())
            })
        }

        async fn handle(pool: &Pool<Db>, versions: &Versions, version: u64, payload: &'static str) -> Result<(), BoxError> {
            let mut tx = pool.begin().await?;
            versions.apply(&mut tx, version, Record::new("a", payload), store).await?;
            Ok(tx.commit().await?)
        }

        async fn history(pool: &Pool<Db>) -> Vec<i64> {
            sqlx::query_scalar("SELECT version FROM history ORDER BY position").fetch_all(pool).await.unwrap()
        }
    }
}
