//! Order after a sequence has gone back, as in a move by logical replication.

use procession_core::{ErrorKind, Timestamp};
use procession_memory::MemoryLog;
use procession_sql::Reconcile;
use sqlx::{PgPool, Pool};

use crate::inbox::fixtures::{App, drain, execute, in_time, log_of, once, plain, send, setup};
use crate::outbox::logs::*;
use crate::support::postgres;
use crate::timers::shop::{PAST, Shop};

/// Makes `next` the next number of each sequence, as far as the database allows that.
async fn set_back<DB: App>(pool: &Pool<DB>, next: u32) {
    let sql = match DB::NAME {
        "SQLite" => format!("UPDATE sqlite_sequence SET seq = {next} - 1"),
        _ => format!(
            "SELECT setval(oid, {next}, false) FROM pg_class WHERE relkind = 'S' AND relname ~ '^procession_'"
        ),
    };
    execute(pool, &sql).await;
}

crate::on_each_database! {
    tests {
        async fn new_records_follow_the_unpublished_ones_of_their_key() {
            for (next, new) in [(1, "a4"), (1, "b1 a4 a5"), (3, "a4"), (4, "a4")] {
                let (db, log) = (test_db().await, MemoryLog::new(1));
                let outbox = orders(&db.pool).await;
                commit(&outbox, &db.pool, records("a1 a2 c1")).await;
                outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
                commit(&outbox, &db.pool, records("a3")).await;
                set_back(&db.pool, next).await;
                commit(&outbox, &db.pool, records(new)).await;
                outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
                assert_eq!(check_order(&log).await, (4 + records(new).len(), 0));
            }
        }

        async fn new_records_follow_those_of_a_held_key() {
            let (db, log) = (test_db().await, MemoryLog::new(1));
            let outbox = orders(&db.pool).await;
            commit(&outbox, &db.pool, records("b1 b2 a1 a2 a3 a4")).await;
            let strict = FaultyLog::new(&log, |record, _| match text(record) {
                "a1" => Fault::Refuse(ErrorKind::TooLarge),
                _ => Fault::None,
            });
            outbox.relay(db.pool.clone(), strict).drain().await.unwrap();
            set_back(&db.pool, 4).await;
            commit(&outbox, &db.pool, records("b3 a5")).await;
            let held = outbox.held(&db.pool, 1).await.unwrap();
            assert!(outbox.retry(&db.pool, held[0].id).await.unwrap());
            let relay = outbox.relay(db.pool.clone(), log.clone());
            in_time(relay.drain()).await.unwrap();
            assert_eq!(payloads(&log).await, "a1 a2 a3 a4 a5 b1 b2 b3");
        }

        async fn records_with_one_due_time_keep_their_order_behind_the_outbox() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            commit(&shop.outbox, &db.pool, records("x1 x2 x3 x4 x5")).await;
            shop.set("0", PAST, records("x6").remove(0)).await;
            shop.fire().await;
            commit(&shop.outbox, &db.pool, [plain("a")]).await;
            shop.set("1", PAST, plain("b")).await;
            set_back(&db.pool, 1).await;
            let mut tx = db.pool.begin().await.unwrap();
            shop.outbox.enqueue_at(&mut tx, Timestamp::from(PAST), plain("c")).await.unwrap();
            tx.commit().await.unwrap();
            shop.set("2", PAST, plain("d")).await;
            shop.fire().await;
            assert_eq!(payloads(&shop.log).await, "a b c d x1 x2 x3 x4 x5 x6");
        }

        async fn a_fired_timer_does_not_delete_the_record_that_reuses_its_serial() {
            for name in ["fired", "other"] {
                let db = test_db().await;
                let shop = Shop::new(&db.pool).await;
                shop.set("fired", PAST, plain("a")).await;
                shop.fire().await;
                set_back(&db.pool, 1).await;
                shop.set(name, PAST, plain("b")).await;
                shop.consume().await;
                assert_eq!(shop.fire().await, 1, "{name}");
                assert!(shop.consume().await.ends_with('b'));
            }
        }

        async fn reconcile_finds_no_difference() {
            for next in [1, 3] {
                let (db, log) = (test_db().await, log_of(["a", "b", "c", "d"].map(plain)).await);
                let inbox = setup(&db.pool).await;
                drain(&inbox, once(&log)).await;
                set_back(&db.pool, next).await;
                send(&log, [plain("e")]).await;
                drain(&inbox, once(&log)).await;
                let summary = Reconcile::new(&inbox, "s").run(&log, &log.store(), drop).await.unwrap();
                assert_eq!((summary.applied, summary.differences), (5, 0));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_concurrent_writers_keep_the_order_with_only_table_privileges() {
    let (db, log) = (postgres().await, MemoryLog::new(1));
    let outbox = orders(&db.pool).await;
    commit(&outbox, &db.pool, numbered(8, 100)).await;
    execute(&db.pool, "DELETE FROM procession_outbox WHERE sequence <= 90").await;
    set_back(&db.pool, 1).await;
    let role = format!("writer_{:016x}", fastrand::u64(..));
    let grant = format!("CREATE ROLE {role}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}");
    execute(&db.pool, &grant).await;
    let pool = PgPool::connect(&format!("{}?options=-c role={role}", db.url)).await.unwrap();
    let write = async |record: procession_core::Record| {
        for _ in 0..5 {
            commit(&outbox, &pool, [record.clone()]).await;
        }
    };
    futures::future::join_all(numbered(8, 1).into_iter().map(write)).await;
    outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
    let mut published = read_all(&log).await;
    published.sort_by(|a, b| a.key().cmp(&b.key()));
    let expected = Vec::from_iter((0..8).flat_map(|_| 91..=105));
    assert_eq!(Vec::from_iter(published.iter().map(sequence)), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_serializable_writers_keep_the_order_and_do_not_conflict() {
    let (db, log) = (postgres().await, MemoryLog::new(1));
    let outbox = orders(&db.pool).await;
    commit(&outbox, &db.pool, records("a0 b0 a1 b1")).await;
    execute(&db.pool, "DELETE FROM procession_outbox WHERE sequence = 1").await;
    set_back(&db.pool, 1).await;
    let url = format!("{}?options=-c default_transaction_isolation=serializable", db.url);
    let connect = || sqlx::postgres::PgPoolOptions::new().max_connections(1).connect(&url);
    let pools = [connect().await.unwrap(), connect().await.unwrap()];
    for (pool, record) in pools.iter().zip(records("a2 b2")) {
        commit(&outbox, pool, [record]).await;
    }
    let mut open = [pools[0].begin().await.unwrap(), pools[1].begin().await.unwrap()];
    for (at, record) in records("a3 b3 a4 b4").into_iter().enumerate() {
        outbox.enqueue(&mut open[at % 2], record).await.unwrap();
    }
    for tx in open {
        tx.commit().await.unwrap();
    }
    outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
    assert_eq!(payloads(&log).await, "a1 a2 a3 a4 b1 b2 b3 b4");
}

/// A restore of only the data does this, with an empty search path and in the order of the table's blocks.
#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_rows_that_are_copied_with_their_ids_keep_them() {
    let db = postgres().await;
    orders(&db.pool).await;
    let copy = "SET LOCAL search_path = '';
        INSERT INTO public.procession_outbox (id, sequence, timestamp_ms, outbox, key_hash, key, headers)
        SELECT id, id, 0, 'orders', '', '', '' FROM unnest(ARRAY[9, 7, 8]) id";
    execute(&db.pool, copy).await;
    let ids = sqlx::query_scalar::<_, i64>("SELECT id FROM procession_outbox ORDER BY sequence");
    assert_eq!(ids.fetch_all(&db.pool).await.unwrap(), [7, 8, 9]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_the_order_is_kept_in_a_renamed_schema() {
    let (db, log) = (postgres().await, MemoryLog::new(1));
    let outbox = orders(&db.pool).await;
    commit(&outbox, &db.pool, records("a1 a2")).await;
    execute(&db.pool, "ALTER SCHEMA public RENAME TO shop").await;
    let pool = PgPool::connect(&format!("{}?options=-c search_path=shop", db.url)).await.unwrap();
    set_back(&pool, 1).await;
    commit(&outbox, &pool, records("a3")).await;
    outbox.relay(pool, log.clone()).drain().await.unwrap();
    assert_eq!(payloads(&log).await, "a1 a2 a3");
}
