//! Outboxes and version buffers, in a process without a consumer.

use std::time::{Duration, Instant};

use procession_admin::Admin;
use procession_core::{BoxFuture, Record};
use procession_memory::MemoryLog;
use procession_sql::{Database, GapBuffer, Outbox, Versions, migrate};
use serde_json::{Value, json};
use sqlx::pool::PoolOptions;
use sqlx::{AssertSqlSafe, PgPool, Pool, Postgres, Sqlite};

use crate::support::{Client, TOKEN};

trait TestDatabase: Database {
    /// Headers that cannot be decoded, so that the relay holds the record's key.
    const DAMAGED: &str;
    const EMPTY: &str;
    fn run<'a>(connection: &'a mut Self::Connection, sql: String) -> BoxFuture<'a, ()>;
}

macro_rules! test_database {
    ($database:ty, $damaged:literal, $empty:literal) => {
        impl TestDatabase for $database {
            const DAMAGED: &str = $damaged;
            const EMPTY: &str = $empty;

            fn run<'a>(connection: &'a mut Self::Connection, sql: String) -> BoxFuture<'a, ()> {
                let done = sqlx::Executor::execute(connection, sqlx::raw_sql(AssertSqlSafe(sql)));
                Box::pin(async { _ = done.await.unwrap() })
            }
        }
    };
}
test_database!(Sqlite, "x'ff'", "x''");
test_database!(Postgres, "'\\xff'", "''");

/// Declares each function as a test on both databases. Its runtime has one thread, which every request blocks.
macro_rules! on_each_database {
    ($($name:ident),*) => {
        mod sqlite {
            $(#[tokio::test]
            async fn $name() {
                let dir = tempfile::tempdir().unwrap();
                let url = format!("sqlite://{}?mode=rwc", dir.path().join("app.db").display());
                super::$name(sqlx::SqlitePool::connect(&url).await.unwrap()).await;
            })*
        }
        mod postgres {
            $(#[tokio::test]
            #[ignore = "needs scripts/postgres"]
            async fn $name() {
                super::$name(super::postgres().await).await;
            })*
        }
    };
}
on_each_database!(
    held_records_are_listed_retried_and_discarded_once,
    an_action_that_times_out_has_no_later_effect,
    a_long_backlog_is_counted_only_in_part,
    waiting_and_failed_versions_are_listed,
    timers_are_listed_and_only_the_listed_setting_is_cancelled
);

async fn postgres() -> PgPool {
    let server = std::env::var("PROCESSION_POSTGRES").expect("run this under `scripts/postgres`");
    let name = format!("test_{:016x}", fastrand::u64(..));
    execute(&PgPool::connect(&server).await.unwrap(), format!("CREATE DATABASE {name}")).await;
    PgPool::connect(&format!("{}/{name}", server.rsplit_once('/').unwrap().0)).await.unwrap()
}

async fn execute<DB: TestDatabase>(pool: &Pool<DB>, sql: String) {
    DB::run(&mut pool.acquire().await.unwrap(), sql).await;
}

/// Enqueues a record for each key, with ids from 1, and has a relay hold all of them.
async fn hold<DB: TestDatabase>(pool: &Pool<DB>, keys: &[&[u8]]) -> (Outbox, Client) {
    migrate(pool).await.unwrap();
    let (outbox, mut tx) = (Outbox::new("orders"), pool.begin().await.unwrap());
    for key in keys {
        outbox.enqueue(&mut tx, Record::new(*key, "paid")).await.unwrap();
    }
    tx.commit().await.unwrap();
    execute(pool, format!("UPDATE procession_outbox SET headers = {}", DB::DAMAGED)).await;
    assert_eq!(drain(&outbox, pool).await, 0);
    let client = Client::serve(Admin::default().outbox(&outbox, pool).token(TOKEN));
    (outbox, client)
}

async fn drain<DB: Database>(outbox: &Outbox, pool: &Pool<DB>) -> u64 {
    outbox.relay(pool.clone(), MemoryLog::new(1)).drain().await.unwrap().published
}

fn held_ids(client: &Client, query: &str) -> Vec<i64> {
    let answer = client.get(&format!("/api/outbox{query}")).ok();
    let held = answer["outboxes"][0]["held"].as_array().unwrap_or_else(|| panic!("{answer}"));
    held.iter().map(|it| it["id"].as_i64().unwrap()).collect()
}

fn fields(value: &Value, names: &[&str]) -> Value {
    names.iter().map(|name| value[name].clone()).collect()
}

async fn held_records_are_listed_retried_and_discarded_once<DB: TestDatabase>(pool: Pool<DB>) {
    let (outbox, client) = hold(&pool, &[b"a", b"a", b"\xff", b"c"]).await;
    execute(&pool, "UPDATE procession_outbox SET enqueued_at_ms = 0 WHERE id = 1".into()).await;
    let shown = &client.get("/api/outbox").ok()["outboxes"][0];
    let names = ["name", "error", "backlog", "backlog_capped", "held_keys", "has_relay"];
    assert_eq!(fields(shown, &names), json!(["orders", null, 4, false, 3, false]));
    assert!(shown["oldest_age"].as_f64().unwrap() > 1e9, "{shown}");
    assert_eq!(fields(&shown["held"][1], &["id", "key", "sequence"]), json!([3, {"hex": "ff"}, 1]));
    assert!(shown["held"][1]["error"].as_str().unwrap().contains("headers"), "{shown}");
    assert_eq!((held_ids(&client, "?limit=2"), held_ids(&client, "?key=c")), (vec![1, 3], vec![4]));

    for action in ["retry", "discard"] {
        client.request("POST", &format!("/api/outbox/{action}?id=1"), &[]).refused(401, "token");
        client.post(&format!("/api/outbox/{action}?id=1&all=true")).refused(400, "set one of");
        client.post(&format!("/api/outbox/{action}?id=1&outbox=x")).refused(404, "one of: orders");
        client.post(&format!("/api/outbox/{action}?id=2")).refused(404, "no such record");
    }
    client.post("/api/outbox/retry").refused(400, "set one of");
    client.post("/api/outbox/discard?key=a").refused(400, "set `id`");
    assert_eq!(held_ids(&client, ""), [1, 3, 4]);

    let answer = client.post("/api/outbox/discard?id=1").ok();
    assert_eq!(answer, json!({"outbox": "orders", "records": 1}));
    assert_eq!(drain(&outbox, &pool).await, 0);
    client.post("/api/outbox/discard?id=1").refused(404, "no such record");
    assert_eq!(held_ids(&client, ""), [2, 3, 4]);

    execute(&pool, format!("UPDATE procession_outbox SET headers = {}", DB::EMPTY)).await;
    assert_eq!(client.post("/api/outbox/retry?key_hex=ff").ok()["records"], 1);
    assert_eq!(drain(&outbox, &pool).await, 1);
    assert_eq!(client.post("/api/outbox/retry?all=true").ok()["records"], 2);
    assert_eq!(drain(&outbox, &pool).await, 2);
    let shown = &client.get("/api/outbox").ok()["outboxes"][0];
    assert_eq!(fields(shown, &["backlog", "oldest_age", "held"]), json!([0, 0.0, []]));

    // The application's pool has no connection of the admin thread.
    drop(client);
    assert_eq!(outbox.status(&pool).await.unwrap().backlog, 0);
}

async fn an_action_that_times_out_has_no_later_effect<DB: TestDatabase>(pool: Pool<DB>) {
    let (_outbox, client) = hold(&pool, &[b"a"]).await;
    let mut lock = pool.begin().await.unwrap();
    DB::run(&mut lock, "UPDATE procession_outbox_holds SET error = error".into()).await;
    client.post("/api/outbox/discard?id=1").refused(503, "safe to repeat");
    lock.rollback().await.unwrap();
    // This waits for the lock behind the discard.
    assert_eq!(client.post("/api/outbox/retry?id=1").ok()["records"], 1);
}

async fn a_long_backlog_is_counted_only_in_part<DB: TestDatabase>(pool: Pool<DB>) {
    let rows = std::env::var("PROCESSION_OUTBOX_ROWS").unwrap_or_else(|_| "100001".into());
    let (_outbox, client) = hold(&pool, &[]).await;
    let insert = format!(
        "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {rows})
        INSERT INTO procession_outbox (sequence, timestamp_ms, outbox, key_hash, key, headers)
        SELECT n, 0, 'orders', {0}, {0}, {0} FROM numbers;
        INSERT INTO procession_outbox_leases VALUES ('orders', 1, 1, 0)
        ON CONFLICT (outbox) DO UPDATE SET expires_at_ms = 1e15",
        DB::EMPTY
    );
    execute(&pool, insert).await;
    let started = Instant::now();
    let shown = &client.get("/api/outbox").ok()["outboxes"][0];
    println!("{rows} rows: {:?}", started.elapsed());
    let names = ["backlog", "backlog_capped", "has_relay"];
    assert_eq!(fields(shown, &names), json!([100_000, true, true]), "{shown}");
}

async fn waiting_and_failed_versions_are_listed<DB: TestDatabase>(pool: Pool<DB>) {
    migrate(&pool).await.unwrap();
    let versions = Versions::new("orders").buffer(GapBuffer::default());
    let mut tx = pool.begin().await.unwrap();
    for (key, version) in [("early", 3), ("early", 4), ("bad", 2), ("bad", 1)] {
        let applying = versions.apply(&mut tx, version, Record::new(key, "x"), |_, version, _| {
            Box::pin(async move { if version == 2 { Err("no account".into()) } else { Ok(()) } })
        });
        applying.await.unwrap();
    }
    tx.commit().await.unwrap();
    let client = Client::serve(Admin::default().versions(&versions, &pool));
    let shown = &client.get("/api/outbox").ok()["versions"][0];
    assert_eq!(fields(shown, &["buffered", "waiting_keys", "failed_keys"]), json!([3, 1, 1]));
    let names = ["key", "state", "next_version", "missing", "buffered", "error"];
    assert_eq!(fields(&shown["gaps"][0], &names), json!(["bad", "failed", 2, 0, 1, "no account"]));
    assert_eq!(fields(&shown["gaps"][1], &names), json!(["early", "waiting", 1, 2, 2, null]));
}

#[tokio::test]
async fn a_silent_database_is_shown_as_such_and_hides_no_other() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://app@{}/app", silent.local_addr().unwrap());
    let down = PoolOptions::<Postgres>::new().connect_lazy(&url).unwrap();
    let up = PoolOptions::<Sqlite>::new().connect("sqlite::memory:").await.unwrap();
    migrate(&up).await.unwrap();
    let orders = Outbox::new("orders");
    let admin = Admin::default().outbox(&orders, &down).outbox(&orders, &up);
    let client = Client::serve(admin.versions(&Versions::new("v"), &down).token(TOKEN));

    let started = Instant::now();
    let answer = client.get("/api/outbox").ok();
    assert!(started.elapsed() < Duration::from_secs(9));
    let error = "the database did not answer within 5 s";
    assert_eq!(answer["outboxes"][0], json!({"name": "orders", "error": error}));
    assert_eq!(answer["versions"][0], json!({"name": "v", "error": error}));
    assert_eq!(fields(&answer["outboxes"][1], &["name", "backlog"]), json!(["orders.2", 0]));
    client.post("/api/outbox/retry?all=true").refused(400, "one of: orders, orders.2");
}

#[test]
fn the_routes_answer_without_a_consumer_or_an_outbox() {
    let client = Client::serve(Admin::default().token(TOKEN));
    assert_eq!(client.get("/api/status").ok(), json!({"consumers": [], "actions": "allowed"}));
    assert_eq!(client.get("/api/outbox").ok(), json!({"outboxes": [], "versions": []}));
    assert_eq!(client.get("/health/ready").ok()["ok"], true);
    client.get("/api/explain?key=a").refused(404, "no consumer");
    client.post("/api/pause").refused(404, "no consumer");
    client.post("/api/outbox/retry?id=1").refused(404, "no outbox");
}

async fn timers_are_listed_and_only_the_listed_setting_is_cancelled<DB: TestDatabase>(
    pool: Pool<DB>,
) {
    let (outbox, client) = hold(&pool, &[]).await;
    let set = async |key: &[u8], name, seconds| {
        let (timers, mut tx) = (outbox.timers("shop"), pool.begin().await.unwrap());
        timers
            .set(&mut tx, name, Duration::from_secs(seconds), Record::new(key, ""))
            .await
            .unwrap();
        tx.commit().await.unwrap();
    };
    let list = |query: &str| client.get(&format!("/api/timers{query}")).ok()["outboxes"][0].clone();
    let names = |query| -> Value {
        list(query)["timers"].as_array().unwrap().iter().map(|it| it["name"].clone()).collect()
    };
    let cancel = |query| {
        format!("/api/timers/cancel?id={}", list(query)["timers"][0]["id"].as_str().unwrap())
    };
    set(b"a", "third", 7200).await;
    set(b"\xff", "second", 3600).await;
    set(b"a", "first", 0).await;
    assert_eq!(drain(&outbox, &pool).await, 1);
    let shown = list("");
    assert_eq!(
        fields(&shown, &["name", "count", "count_capped", "has_relay"]),
        json!(["orders", 3, false, false])
    );
    let [first, second] =
        [0, 1].map(|at| fields(&shown["timers"][at], &["key", "subscription", "state"]));
    assert_eq!(
        [first, second],
        [json!(["a", "shop", "fired"]), json!([{"hex": "ff"}, "shop", "pending"])]
    );
    assert!((3500.0..3601.).contains(&shown["timers"][1]["due_in"].as_f64().unwrap()), "{shown}");
    assert_eq!(names("?limit=2"), json!(["first", "second"]));
    assert_eq!(
        [names("?key=a"), names("?key=a&name=third")],
        [json!(["first", "third"]), json!(["third"])]
    );
    client.get("/api/timers?name=first").refused(400, "needs `key`");
    client.get("/api/timers?limit=10001").refused(400, "at most 10000");

    let replaced = cancel("?key_hex=ff");
    set(b"\xff", "second", 3600).await;
    for target in [&*replaced, "/api/timers/cancel?id=", "/api/timers/cancel?id=zz-%00"] {
        client.post(target).refused(404, "no timer has this id");
    }
    for target in [cancel("?key_hex=ff"), cancel("?key=a")] {
        client.request("POST", &target, &[]).refused(401, "token");
        assert_eq!(client.post(&target).ok()["timers"], 1);
    }
    assert_eq!(names(""), json!(["third"]));
}
