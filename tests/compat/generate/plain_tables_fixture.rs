//! Writes five logs into the plain tables of the empty PostgreSQL database whose URL is the argument.
//! See `../README.md`.
//!
//! Record N of `orders` has the key `key-(N % 20)`, and N as its payload and as its header `trace`.
#![allow(clippy::unwrap_used, reason = "a fixture must not be written after an error")]

use std::ops::Range;
use std::time::Duration;

use procession_core::{
    Class, Control, Failure, Letters, Log, Policy, Position, Record, Retry, SeekTo, TenantLimits,
    Turn,
};
use procession_postgres::PostgresLog;
use sqlx::{AssertSqlSafe, PgPool, Postgres, Transaction};

#[tokio::main]
async fn main() {
    let url = std::env::args().nth(1).unwrap();
    // Closing a pool ends the background tasks, which would copy the staged rows.
    let pool = PgPool::connect(&url).await.unwrap();
    fill_segments(&pool).await;
    fill_invoices(&pool).await;
    pool.close().await;
    let pool = PgPool::connect(&url).await.unwrap();
    stage(&pool).await;
    pool.close().await;
}

/// Retention has dropped records 0 to 39, and the log has grown before record 100. `audit` has finished the records
/// below 60. `billing` has finished those below 160, except from 85 on in `key-5`, which is parked, and from 126 on in
/// `key-6`, which is blocked.
async fn fill_segments(pool: &PgPool) {
    let orders = PostgresLog::open(pool, "orders").partitions(2).await.unwrap();
    let parked = PostgresLog::open(pool, "parked").partitions(1).await.unwrap();
    let consume = async |name: &str| {
        let builder = orders.subscribe(name).until_end().retry(Retry::never());
        let builder = builder.on_exhausted_of(Class::Transient, Policy::Block);
        let builder = match name {
            "billing" => builder.on_exhausted(Policy::park(parked.clone())),
            _ => builder,
        };
        builder.run(handle).await.unwrap();
    };
    let send = async |numbers| {
        begin(pool, &orders, numbers).await.commit().await.unwrap();
        orders.ends(Position::End).await.unwrap();
    };
    // Through SQL, a segment can be smaller than the options allow.
    let send_to_new_segment = async |numbers| {
        execute(pool, "UPDATE procession_logs SET segment_bytes = 1 WHERE name = 'orders'").await;
        send(numbers).await;
        execute(pool, "UPDATE procession_logs SET segment_bytes = 65536 WHERE name = 'orders'")
            .await;
    };

    orders.offsets("billing").seek(SeekTo::Earliest).execute().await.unwrap();
    send(0..40).await;
    send_to_new_segment(40..60).await;
    consume("audit").await;
    consume("billing").await;
    let trim = "UPDATE procession_logs SET retain_bytes = 0 WHERE name = 'orders';
        SELECT procession_log_trim(id) FROM procession_logs WHERE name = 'orders';
        SELECT procession_log_purge(id) FROM procession_logs, generate_series(1, 10) WHERE name = 'orders';
        UPDATE procession_logs SET retain_bytes = 1073741824 WHERE name = 'orders'";
    execute(pool, trim).await;

    for record in records(60..80) {
        orders.producer().send(record).await.unwrap();
    }
    send_to_new_segment(80..100).await;
    orders.resize(4).await.unwrap();
    send(100..120).await;
    send_to_new_segment(120..160).await;
    consume("billing").await;
}

/// The park log `expiring` has a segment with a finished letter of `acme/released`, which retention may remove, and one
/// with an unfinished letter of `acme/parked`. The subscription `mail` has stored controls.
async fn fill_invoices(pool: &PgPool) {
    let invoices = PostgresLog::open(pool, "invoices").partitions(1).await.unwrap();
    let century = Duration::from_secs(100 * 365 * 24 * 3600);
    let parked =
        PostgresLog::open(pool, "expiring").partitions(1).retain_for(century).await.unwrap();
    let subscribe = || {
        let builder = invoices.subscribe("mail").on_exhausted(Policy::park(parked.clone()));
        builder.tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into())).until_end()
    };
    execute(pool, "UPDATE procession_logs SET segment_bytes = 1 WHERE name = 'expiring'").await;
    for key in ["acme/released", "acme/parked"] {
        invoices.producer().send(Record::new(key, "85")).await.unwrap();
        subscribe().run(handle).await.unwrap();
    }
    Letters::new(parked.clone()).discard("acme/released").await.unwrap();
    subscribe().run(handle).await.unwrap();
    execute(pool, "UPDATE procession_logs SET segment_bytes = 65536 WHERE name = 'expiring'").await;

    let consumer = subscribe().build().unwrap();
    for control in [
        Control::PauseGroup("acme/paused 100%".into()),
        Control::PauseTenant("globex".into()),
        Control::LimitTenant("acme".into(), TenantLimits::new().weight(3).concurrency(5)),
    ] {
        assert!(consumer.handle().store_control(control).await.unwrap());
    }
}

/// Leaves staged rows of every kind. Records 160 to 182 are copied, except 165 to 169.
async fn stage(pool: &PgPool) {
    let orders = PostgresLog::open(pool, "orders").await.unwrap();
    let commit = async |numbers| begin(pool, &orders, numbers).await.commit().await.unwrap();
    let tick = async |page| {
        let sql = "SELECT procession_log_tick(id, PAGE) FROM procession_logs WHERE name = 'orders'";
        execute(pool, &sql.replace("PAGE", page)).await;
    };

    // Two transactions are open during a tick, which copies rows with higher ids.
    let first = begin(pool, &orders, 160..165).await;
    let second = begin(pool, &orders, 165..170).await;
    commit(170..180).await;
    tick("10000").await;
    first.commit().await.unwrap();
    commit(180..185).await;
    begin(pool, &orders, 990..995).await.rollback().await.unwrap();
    commit(190..200).await;

    // The next tick copies only its first page. The second transaction is still open then.
    tick("8").await;
    second.commit().await.unwrap();
    commit(185..190).await;
    commit(200..220).await;

    // No process has opened this log.
    let unused =
        "SELECT procession_log_create('unused', 1), procession_send('unused', 'a', 'first'),
        procession_send('unused', 'a', NULL::TEXT)";
    execute(pool, unused).await;

    let sql = "SELECT count(*) FROM procession_logs, procession_log_state(id)
        WHERE name = 'orders' AND page_id IS NOT NULL";
    let count: i64 = sqlx::query_scalar(sql).fetch_one(pool).await.unwrap();
    assert_eq!(count, 1, "housekeeping has run in between; try again");
}

fn records(numbers: Range<u32>) -> impl Iterator<Item = Record> {
    numbers.map(|n| {
        Record::new(format!("key-{}", n % 20), n.to_string()).with_header("trace", n.to_string())
    })
}

async fn begin(
    pool: &PgPool,
    log: &PostgresLog,
    numbers: Range<u32>,
) -> Transaction<'static, Postgres> {
    let mut transaction = pool.begin().await.unwrap();
    log.send_all_in(&mut transaction, records(numbers)).await.unwrap();
    transaction
}

async fn execute(pool: &PgPool, sql: &str) {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.unwrap();
}

async fn handle(turn: Turn) -> Result<(), Failure> {
    match turn.payload() {
        b"85" => Err(Failure::permanent("no account")),
        b"126" => Err(Failure::transient("busy")),
        _ => Ok(()),
    }
}
