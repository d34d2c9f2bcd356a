//! The log in the databases of releases. See `tests/compat/README.md` in the repository root.

use std::sync::mpsc;
use std::time::Duration;

use procession_core::{
    ConsumerBuilder, Control, Letter, Letters, Log, Policy, Position, Stored, TenantLimits, Turn,
};
use procession_postgres::{PostgresLog, migrations};
use sha2::{Digest, Sha256};
use sqlx::{AssertSqlSafe, PgPool};

use crate::support::{Seen, commit, database, execute, number, numbered, read_all};

/// `tests/compat/README.md` describes their contents.
const SEGMENT_TABLES: &str = include_str!("../fixtures/1160061-logs.sql");
const PLAIN_TABLES: [&str; 2] =
    [include_str!("../fixtures/92ecc21-logs.sql"), include_str!("../fixtures/7b546798-logs.sql")];

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn released_logs_continue_after_an_upgrade_in_place() {
    upgrade_in_place(SEGMENT_TABLES).await;
    for dump in PLAIN_TABLES {
        check_invoices(&upgrade_in_place(dump).await).await;
    }
}

async fn upgrade_in_place(dump: &str) -> PgPool {
    let pool = restore_logs(dump).await;
    // The database gets the identity and the transaction ids of the one that the release wrote to.
    let adopt = "UPDATE procession_log_ticks SET origin = procession_log_origin();
        UPDATE procession_log_progress SET origin = procession_log_origin();
        UPDATE procession_log_members SET origin = procession_log_origin();
        UPDATE procession_log_origins SET origin = procession_log_origin()";
    execute(&pool, adopt).await;
    let newest = number(&pool, "SELECT max(xid) FROM procession_log_staged").await;
    while number(&pool, "SELECT pg_current_xact_id()::TEXT::BIGINT").await <= newest {}
    let orders = check_logs(&pool).await;
    let ends = orders.ends(Position::End).await.unwrap();
    assert_eq!(ends.iter().map(|it| it.get()).sum::<u64>(), 240, "no offset is left out");
    pool
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn released_logs_continue_after_a_restore_of_their_dump() {
    check_logs(&restore_logs(SEGMENT_TABLES).await).await;
    for dump in PLAIN_TABLES {
        let pool = restore_logs(dump).await;
        check_logs(&pool).await;
        check_invoices(&pool).await;
    }
}

#[test]
fn released_migrations_are_unchanged() {
    let lines: Vec<_> = migrations()
        .iter()
        .map(|it| {
            let digest: String =
                Sha256::digest(it.sql).iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{digest}  migrations/{}.sql", it.name)
        })
        .collect();
    let releases = [
        include_str!("../fixtures/1160061-migrations.sha256"),
        include_str!("../fixtures/92ecc21-migrations.sha256"),
        include_str!("../fixtures/7b546798-migrations.sha256"),
    ];
    for released in releases.into_iter().flat_map(str::lines) {
        assert!(lines.iter().any(|it| it == released), "add a migration instead: {released}");
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_migrations_neither_change_nor_lock_the_tables_of_a_release() {
    let db = database().await;
    let dump = include_str!("../../../../extensions/sql/tests/fixtures/6162ec9-postgres.sql");
    restore(&db.pool, dump).await;
    let before = definitions(&db.pool).await;

    // A replica is inside its migrator, and has locked every table.
    let mut replica = db.pool.begin().await.unwrap();
    let lock = "DO $$ BEGIN
        PERFORM pg_advisory_xact_lock(31651020127039852);
        EXECUTE (SELECT 'LOCK ' || string_agg(tablename, ', ') FROM pg_tables WHERE schemaname = 'public'); END $$";
    sqlx::raw_sql(lock).execute(&mut *replica).await.unwrap();
    let url = format!("{}?options=-cstatement_timeout%3D20s", db.url);
    let pool = PgPool::connect(&url).await.unwrap();
    let (log, seen) = (PostgresLog::open(&pool, "orders").await.unwrap(), Seen::default());
    commit(&pool, &log, numbered(0..10)).await;
    seen.consume(&log);
    seen.expect(0..10).await;
    replica.commit().await.unwrap();

    let mut after = definitions(&db.pool).await;
    after.retain(|it| !it.starts_with("procession_log") && !it.starts_with("procession_send"));
    assert_eq!(after, before);
    let version = number(&db.pool, "SELECT max(version) FROM procession_migrations").await;
    assert_eq!(version, 6, "the release refuses any other");
}

/// The name of each table, index and function, with the transaction that last changed it.
async fn definitions(pool: &PgPool) -> Vec<String> {
    let sql = "SELECT relname || ' ' || xmin FROM pg_class WHERE relnamespace = 'public'::regnamespace
        UNION ALL SELECT proname || ' ' || xmin FROM pg_proc WHERE pronamespace = 'public'::regnamespace ORDER BY 1";
    sqlx::query_scalar(sql).fetch_all(pool).await.unwrap()
}

async fn restore(pool: &PgPool, dump: &str) {
    execute(pool, &format!("BEGIN; SET LOCAL check_function_bodies = false; {dump} COMMIT")).await;
}

async fn restore_logs(dump: &str) -> PgPool {
    let pool = database().await.pool;
    restore(&pool, dump).await;
    pool
}

/// Opens the restored logs, sends records 220 to 239, and finishes both subscriptions. Returns the log `orders`.
async fn check_logs(pool: &PgPool) -> PostgresLog {
    let copied = copied_records(pool).await;
    assert_eq!(copied.len(), 138);
    let orders = PostgresLog::open(pool, "orders").await.unwrap();
    let parked = PostgresLog::open(pool, "parked").await.unwrap();
    assert_eq!(orders.info().partitions.get(), 4);
    assert_eq!(orders.cleanup_policy().retain_bytes, Some(1 << 30));
    let [resize] = &orders.resizes().await.unwrap()[..] else { panic!("it was resized once") };
    assert_eq!((resize.from.get(), resize.ends.iter().map(|it| it.get()).sum::<u64>()), (2, 100));

    let traced = numbered(220..240).into_iter().zip(220u32..);
    commit(pool, &orders, traced.map(|(it, n)| it.with_header("trace", n.to_string())).collect())
        .await;
    let mut records = read_all(&orders).await;
    let found: Vec<_> = records
        .iter()
        .map(|(partition, it)| {
            let (offset, time_ms) = (it.offset.get() as i64, it.log_time.as_millis());
            (partition.get() as i32, offset, time_ms, it.payload().to_vec())
        })
        .collect();
    assert!(copied.iter().all(|it| found.contains(it)), "a record has moved");
    records.sort_by_key(|(_, it)| (it.routing, it.offset));
    assert_eq!(by_key(records.iter().map(|(_, it)| number_of(it))), by_key(40..240));

    assert_eq!(finish(orders.subscribe("audit")).await, by_key(60..240));
    let billing = || orders.subscribe("billing").on_exhausted(Policy::park(parked.clone()));
    let unfinished = [126u32, 146].into_iter().chain(160..240).filter(|n| n % 20 != 5);
    assert_eq!(finish(billing()).await, by_key(unfinished));
    Letters::new(parked.clone()).redrive_all().await.unwrap();
    assert_eq!(finish(billing()).await, by_key((85..240).step_by(20)));

    let unused = read_all(&PostgresLog::open(pool, "unused").await.unwrap()).await;
    let payloads: Vec<_> = unused.iter().map(|(_, it)| it.record.payload().cloned()).collect();
    assert_eq!(payloads, [Some("first".into()), None]);
    orders
}

/// Checks the expiring park log and the stored controls.
async fn check_invoices(pool: &PgPool) {
    let keys = async |log: &PostgresLog| -> Vec<String> {
        let records = read_all(log).await;
        let letters = records.iter().filter_map(|(_, it)| Letter::read(it));
        letters.map(|it| it.stored.key().unwrap().to_string()).collect()
    };
    let parked = PostgresLog::open(pool, "expiring").await.unwrap();
    assert_eq!(keys(&parked).await, ["acme/released", "acme/parked"]);
    let parked = PostgresLog::open(pool, "expiring").retain_for(Duration::ZERO).await.unwrap();
    let trim =
        "SELECT count(*) FROM procession_logs WHERE name = 'expiring' AND procession_log_trim(id)";
    while number(pool, trim).await > 0 {}
    assert_eq!(keys(&parked).await, ["acme/parked"]);
    assert_eq!(Letters::new(parked.clone()).of_tenant("acme").redrive_all().await.unwrap(), 1);

    let builder = PostgresLog::open(pool, "invoices").await.unwrap().subscribe("mail");
    let builder = builder.tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()));
    let consumer = builder.on_exhausted(Policy::park(parked)).until_end().build().unwrap();
    let (handle, (sender, handled)) = (consumer.handle(), mpsc::channel());
    let run = consumer.run(move |turn: Turn| {
        std::future::ready(sender.send((turn.group().cloned(), handle.stored_controls())))
    });
    run.await.unwrap();
    let controls = vec![
        Control::PauseGroup("acme/paused 100%".into()),
        Control::LimitTenant("acme".into(), TenantLimits::new().weight(3).concurrency(5)),
        Control::PauseTenant("globex".into()),
    ];
    assert_eq!(Vec::from_iter(handled.try_iter()), [(Some("acme/parked".into()), Some(controls))]);
}

/// The partition, offset, log time and payload of each record in the release's segments of `orders`.
async fn copied_records(pool: &PgPool) -> Vec<(i32, i64, i64, Vec<u8>)> {
    if number(pool, "SELECT count(to_regclass('procession_log_records'))").await == 1 {
        let sql = r#"SELECT partition, "offset", time_ms, payload FROM procession_log_records
            WHERE log = (SELECT id FROM procession_logs WHERE name = 'orders')"#;
        return sqlx::query_as(sql).fetch_all(pool).await.unwrap();
    }
    let sql = r#"SELECT string_agg(
            format('SELECT partition, "offset", time_ms, payload FROM procession_log_%s_%s', log, segment), ' UNION ALL ')
        FROM procession_log_segments JOIN procession_logs ON id = log WHERE name = 'orders'"#;
    let sql: String = sqlx::query_scalar(sql).fetch_one(pool).await.unwrap();
    sqlx::query_as(AssertSqlSafe(sql)).fetch_all(pool).await.unwrap()
}

/// Runs a subscription to the end, and returns the numbers that it delivered, by key.
async fn finish(builder: ConsumerBuilder) -> Vec<u32> {
    let (sender, handled) = mpsc::channel();
    let handler = move |turn: Turn| std::future::ready(sender.send(number_of(turn.record())));
    builder.until_end().run(handler).await.unwrap();
    by_key(handled.try_iter())
}

/// Returns the payload, after checking that the key and the header match it.
fn number_of(stored: &Stored) -> u32 {
    let number: u32 = std::str::from_utf8(stored.payload()).unwrap().parse().unwrap();
    assert_eq!(stored.key().unwrap().to_string(), format!("key-{}", number % 20));
    assert_eq!(stored.headers().get("trace"), Some(stored.payload()));
    number
}

/// The sort is stable, so the result shows the order within each key.
fn by_key(numbers: impl Iterator<Item = u32>) -> Vec<u32> {
    let mut numbers: Vec<_> = numbers.collect();
    numbers.sort_by_key(|n| n % 20);
    numbers
}
