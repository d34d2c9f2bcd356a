//! Sending in the application's transaction.

use procession_core::{ErrorKind, GroupKey, Headers, Log, Record, Timestamp};
use procession_postgres::PostgresLog;
use sqlx::Connection;

use crate::support::{
    Seen, commit, database, eventually, execute, guide, number, numbered, payloads, read_all,
};

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_commit_out_of_id_order_is_not_lost_and_delays_no_other_key() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").partitions(1).await.unwrap();
    let mut slow = db.pool.begin().await.unwrap();
    log.send_in(&mut slow, Record::new("a", "slow")).await.unwrap();
    commit(&db.pool, &log, vec![Record::new("b", "fast")]).await;
    assert_eq!(payloads(&log).await, ["fast"]);
    slow.commit().await.unwrap();
    assert_eq!(payloads(&log).await, ["fast", "slow"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn rollbacks_and_savepoints_leave_no_record() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    let mut transaction = db.pool.begin().await.unwrap();
    log.send_in(&mut transaction, Record::new("a", "rolled back")).await.unwrap();
    transaction.rollback().await.unwrap();
    let mut transaction = db.pool.begin().await.unwrap();
    for (payload, is_kept) in [("1", true), ("undone", false), ("2", true)] {
        let mut savepoint = transaction.begin().await.unwrap();
        log.send_in(&mut savepoint, Record::new("a", payload)).await.unwrap();
        if is_kept { savepoint.commit().await } else { savepoint.rollback().await }.unwrap();
        assert_eq!(payloads(&log).await, [""; 0]);
    }
    transaction.commit().await.unwrap();
    assert_eq!(payloads(&log).await, ["1", "2"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_key_is_in_commit_order_although_the_later_transaction_is_older() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").partitions(1).await.unwrap();
    let (mut older, mut newer) = (db.pool.begin().await.unwrap(), db.pool.begin().await.unwrap());
    sqlx::query("SELECT pg_current_xact_id()").execute(&mut *older).await.unwrap();
    log.send_in(&mut newer, Record::new("a", "1")).await.unwrap();
    let waits = async {
        // One record and several are sent by different statements, which must take the same lock.
        log.send_all_in(&mut older, ["3", "4"].map(|it| Record::new("a", it))).await.unwrap();
        older.commit().await.unwrap();
    };
    let goes_on = async {
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'";
        eventually("the second send waits", async || number(&db.pool, waiting).await == 1).await;
        log.send_in(&mut newer, Record::new("a", "2")).await.unwrap();
        newer.commit().await.unwrap();
    };
    tokio::join!(waits, goes_on);
    log.producer().send(Record::new("a", "5")).await.unwrap();
    assert_eq!(payloads(&log).await, ["1", "2", "3", "4", "5"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_transaction_of_several_pages_arrives_in_order() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    commit(&db.pool, &log, numbered(0..21_000)).await;
    log.producer().send(numbered(21_000..21_001).remove(0)).await.unwrap();
    let seen = Seen::default();
    seen.consume(&log);
    seen.expect(0..21_001).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_trigger_sends_through_the_sql_function() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    let seen = Seen::default();
    seen.consume(&log);
    let sql = "CREATE TABLE orders (n INT);
        CREATE FUNCTION announce() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN PERFORM procession_send('orders', 'key-' || NEW.n % 20, NEW.n::TEXT); RETURN NULL; END $$;
        CREATE TRIGGER announce AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION announce();
        INSERT INTO orders SELECT generate_series(0, 99)";
    execute(&db.pool, sql).await;
    seen.expect(0..100).await;
    let unknown = sqlx::query("SELECT procession_send('odrers', 'a', 'b')").execute(&db.pool).await;
    assert!(unknown.unwrap_err().to_string().contains("log 'odrers' does not exist"));
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn any_key_and_name_stay_data_and_both_ways_to_send_route_alike() {
    let db = database().await;
    let name = "o'); DROP TABLE procession_logs; --\"%s\\é";
    let log = PostgresLog::open(&db.pool, name).partitions(7).await.unwrap();
    let long: Vec<_> = std::iter::repeat_with(|| fastrand::u8(..)).take(500_000).collect();
    let keys = [vec![], vec![0], vec![0xff, 0, b'\''], long].map(GroupKey::from);
    let (headers, time) = (Headers::EMPTY.with("h", None), Some(Timestamp::from_millis(5)));
    let records = keys.map(|key| Record::from_parts(Some(key), None, headers.clone(), time));
    commit(&db.pool, &log, records.to_vec()).await;
    for record in &records {
        commit(&db.pool, &log, vec![record.clone()]).await;
    }
    let all = read_all(&log).await;
    assert_eq!((all.len(), &*log.info().name), (8, name));
    for record in records {
        let found: Vec<_> = all.iter().filter(|it| it.1.record == record).map(|it| it.0).collect();
        assert_eq!(found, [log.producer().send(record).await.unwrap().partition; 2]);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_refused_record_leaves_the_transaction_usable() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").record_bytes_max(10).await.unwrap();
    let mut transaction = db.pool.begin().await.unwrap();
    let keyless = Record::from_parts(None, None, Headers::EMPTY, None);
    for (record, kind) in
        [(keyless, ErrorKind::Config), (Record::new("a", "0123456789"), ErrorKind::TooLarge)]
    {
        let records = [Record::new("a", "no"), record];
        assert_eq!(log.send_all_in(&mut transaction, records).await.unwrap_err().kind(), kind);
    }
    log.send_in(&mut transaction, Record::new("a", "yes")).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(payloads(&log).await, ["yes"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_backlog_of_large_records_is_copied_in_pages_of_limited_size() {
    let db = database().await;
    procession_postgres::migrate(&db.pool).await.unwrap();
    let sql = "SELECT procession_log_create('orders', 1);
        SELECT procession_send('orders', 'a', rpad(n::TEXT, 1000000)) FROM generate_series(1, 20) n";
    execute(&db.pool, sql).await;
    let tick = "SELECT (procession_log_tick(id)).ends[1] FROM procession_logs";
    for end in [9, 18, 20, 20] {
        assert_eq!(number(&db.pool, tick).await, end);
    }
    let sent = payloads(&PostgresLog::open(&db.pool, "orders").await.unwrap()).await;
    assert!(sent.iter().map(|it| it.trim().parse::<u32>().unwrap()).eq(1..=20));
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn readers_do_not_scan_the_records_of_an_open_transaction() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    let mut import = db.pool.begin().await.unwrap();
    log.send_all_in(&mut import, numbered(0..2000)).await.unwrap();
    // Before and after a tick has noted the transaction.
    for round in 1..=2 {
        let mut reader = sqlx::PgConnection::connect(&db.url).await.unwrap();
        let poll = "BEGIN; SELECT FROM procession_logs, procession_log_poll(id, 0)";
        sqlx::raw_sql(poll).execute(&mut reader).await.unwrap();
        let scanned = "SELECT sum(pg_stat_get_xact_tuples_returned(oid))::BIGINT FROM pg_class
            WHERE relname LIKE 'procession_log_staged%'";
        let scanned: i64 = sqlx::query_scalar(scanned).fetch_one(&mut reader).await.unwrap();
        assert!(scanned < 100, "{scanned} rows in round {round}");
        reader.close().await.unwrap();
        commit(&db.pool, &log, vec![Record::new("other", "")]).await;
        assert_eq!(payloads(&log).await.len(), round);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_guides_trigger_adds_no_deadlock_to_updates_of_several_customers() {
    let (db, [trigger]) = (database().await, guide("Send from a trigger"));
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    execute(&db.pool, &format!("CREATE TABLE orders (id INT, customer INT); {trigger}")).await;
    // The two halves have the same customers, in opposite orders.
    execute(
        &db.pool,
        "INSERT INTO orders SELECT n, least(n, 199 - n) FROM generate_series(0, 199) n",
    )
    .await;
    let update = async |half| {
        for _ in 0..10 {
            execute(&db.pool, &format!("UPDATE orders SET id = id WHERE id / 100 = {half}")).await;
        }
    };
    tokio::join!(update(0), update(1));
    assert_eq!(payloads(&log).await.len(), 2200);
}
