//! `procession_send_record`. tests/e2e/test_postgres_guide.py calls it from other drivers.

use procession_core::{Headers, Record};
use procession_postgres::{PostgresLog, migrate};
use sqlx::PgPool;

use crate::support::{
    create_released, database, execute, guide, number, payloads, read_all, refusal,
};

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn each_type_of_key_and_payload_arrives_unchanged_with_its_headers() {
    const UUID: &str = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").partitions(1).await.unwrap();
    let uuid = format!("'{UUID}'::UUID");
    let keys: [(_, &[u8]); 5] = [
        (r"'CORP\101'", br"CORP\101"),
        ("'é'::VARCHAR", "é".as_bytes()),
        (&uuid, UUID.as_bytes()),
        ("-7::SMALLINT", b"-7"),
        (r"'\xff00'::BYTEA", b"\xff\0"),
    ];
    let values: [(_, Option<&[u8]>); 5] = [
        (r"'\x41'", Some(br"\x41")),
        ("'[1,2]'::JSON", Some(b"[1,2]")),
        ("'[1,2]'::JSONB", Some(b"[1, 2]")),
        (r"'\xfe00'::BYTEA", Some(b"\xfe\0")),
        ("NULL", None),
    ];
    let headers = Headers::EMPTY
        .with("a", None)
        .with("é", Some(b"7"))
        .with(&"n".repeat(300), Some(&vec![b'v'; 70_000]));
    let headers_sql = "jsonb_build_object('a', NULL, 'é', 7, repeat('n', 300), repeat('v', 70000))";
    let mut expected = Vec::new();
    for (key_sql, key) in keys {
        for (value_sql, value) in values {
            let at_commit = expected.len() % 2 == 0;
            let arguments = format!("{key_sql}, {value_sql}, {headers_sql}, {at_commit}");
            execute(&db.pool, &format!("SELECT procession_send_record('orders', {arguments})"))
                .await;
            expected.push((key, value));
        }
    }
    let all = read_all(&log).await;
    assert_eq!(all.len(), expected.len());
    for ((_, stored), (key, value)) in all.into_iter().zip(expected) {
        let (key, value) = (Some(key.to_vec().into()), value.map(|it| it.to_vec().into()));
        assert_eq!(
            stored.record,
            Record::from_parts(key, value, headers.clone(), stored.record.timestamp())
        );
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn bad_arguments_are_refused_and_an_upgrade_lets_only_senders_send() {
    let db = database().await;
    let name = db.url.rsplit_once('/').unwrap().1;
    create_released(&db.pool, "orders", 1).await;
    let roles = format!(
        "CREATE ROLE {name}_app LOGIN; CREATE ROLE {name}_other LOGIN;
        GRANT EXECUTE ON FUNCTION procession_send(TEXT, BYTEA, BYTEA) TO {name}_app"
    );
    execute(&db.pool, &roles).await;
    migrate(&db.pool).await.unwrap();
    let [app, other] = ["app", "other"].map(|role| {
        PgPool::connect_lazy(&db.url.replacen("postgres@", &format!("{name}_{role}@"), 1)).unwrap()
    });
    for (pool, arguments, message) in [
        (&other, "'orders', 'a', ''", "permission denied"),
        (&app, "'odrers', 'a', ''", "procession_log_create('odrers', 8)"),
        (&app, "'orders', NULL, ''", "no key"),
        (&app, "'orders', 'a', '', '[]'", "pass an object"),
        (&app, "'orders', 'a', '', jsonb_build_object('procession-letter', '')", "reserved"),
        (&app, "'orders', 'a', '', jsonb_build_object(repeat('n', 65536), '')", "header name"),
        (
            &app,
            "'orders', 'a', '', jsonb_build_object('n', repeat('v', 1048576))",
            "exceeds the limit",
        ),
    ] {
        let error = refusal(pool, &format!("SELECT procession_send_record({arguments})")).await;
        assert!(error.contains(message), "{error}");
    }
    execute(&app, "SELECT procession_send_record('orders', 'a', 'sent', at_commit => true)").await;
    assert_eq!(payloads(&PostgresLog::open(&db.pool, "orders").await.unwrap()).await, ["sent"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn sends_at_commit_follow_savepoints_and_commit_order_and_need_no_enabled_trigger() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    let send =
        |n| format!("SELECT procession_send_record('orders', 'a', '{n}', at_commit => true)");
    let mut slow = db.pool.begin().await.unwrap();
    let sql = format!("SAVEPOINT s; {}; ROLLBACK TO s; {}; {}", send(0), send(2), send(3));
    sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut *slow).await.unwrap();
    execute(&db.pool, &send(1)).await;
    slow.commit().await.unwrap();
    let settings = [
        "SET CONSTRAINTS ALL IMMEDIATE",
        "SET LOCAL session_replication_role = replica",
        "ALTER TABLE procession_log_deferred DISABLE TRIGGER ALL",
    ];
    for (n, setting) in (4..).zip(settings) {
        execute(&db.pool, &format!("{setting}; {}", send(n))).await;
    }
    assert_eq!(payloads(&log).await, ["1", "2", "3", "4", "5", "6"]);
    assert_eq!(number(&db.pool, "SELECT count(*) FROM procession_log_deferred").await, 0);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_guides_trigger_keeps_the_records_of_a_row_under_one_key() {
    let (db, [trigger]) = (database().await, guide("Send from a trigger"));
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    let table = format!("CREATE TABLE orders (id INT, customer INT, state TEXT); {trigger}");
    execute(&db.pool, &table).await;
    execute(&db.pool, "INSERT INTO orders VALUES (7, 1, 'placed')").await;
    refusal(&db.pool, "UPDATE orders SET customer = 2, state = 'paid'").await;
    execute(&db.pool, "UPDATE orders SET state = 'paid'; DELETE FROM orders").await;
    let records = read_all(&log).await;
    let keys = Vec::from_iter(records.iter().map(|(_, stored)| stored.key().unwrap().to_string()));
    assert_eq!(keys, ["1"; 3]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_guides_trigger_adds_no_deadlock_to_upserts() {
    let (db, [trigger]) = (database().await, guide("Send from a trigger"));
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    execute(
        &db.pool,
        &format!("CREATE TABLE orders (id INT PRIMARY KEY, customer INT); {trigger}"),
    )
    .await;
    // The sessions share customers, but no rows. Each statement updates ten rows and inserts ten.
    let upsert = async |session| {
        for round in 0..40 {
            let sql = format!("INSERT INTO orders SELECT {session} * 1000 + {round} * 10 + n, random() * 30
                FROM generate_series(1, 20) n ON CONFLICT (id) DO UPDATE SET customer = orders.customer");
            execute(&db.pool, &sql).await;
        }
    };
    tokio::join!(upsert(0), upsert(1), upsert(2), upsert(3));
    assert_eq!(payloads(&log).await.len(), 160 * 20);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_commit_that_waits_for_a_deferred_foreign_key_has_locked_no_key() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    let tables = "CREATE TABLE customers (id INT PRIMARY KEY); INSERT INTO customers VALUES (1);
        CREATE TABLE lines (customer INT REFERENCES customers INITIALLY DEFERRED)";
    execute(&db.pool, tables).await;
    let mut first = db.pool.begin().await.unwrap();
    let lock = "SELECT FROM customers FOR UPDATE; SELECT procession_send_record('orders', 'a', '1', at_commit => true)";
    sqlx::raw_sql(lock).execute(&mut *first).await.unwrap();
    let second = "SELECT procession_send_record('orders', 'a', '2', at_commit => true); INSERT INTO lines VALUES (1)";
    let commit_first = async {
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'";
        while number(&db.pool, waiting).await == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        first.commit().await.unwrap();
    };
    tokio::join!(execute(&db.pool, second), commit_first);
    assert_eq!(payloads(&log).await, ["1", "2"]);
}
