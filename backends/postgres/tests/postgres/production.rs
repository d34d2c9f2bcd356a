//! `subscribe_for_production`.

use futures::executor::block_on;
use futures::future::try_join_all;
use procession_core::{Failure, Letters, Log, Record, Turn};
use procession_postgres::{PostgresLog, migrate};
use sqlx::PgPool;

use crate::support::{database, execute};

async fn fail_bad(turn: Turn) -> Result<(), Failure> {
    if turn.payload() == b"bad" { Err(Failure::permanent("bad")) } else { Ok(()) }
}

async fn fill(log: &PostgresLog) {
    for (key, payload) in [("a", "bad"), ("b", "good"), ("a", "later")] {
        log.producer().send(Record::new(key, payload)).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn replicas_whose_role_may_only_execute_create_the_park_log_together() {
    let db = database().await;
    let name = db.url.rsplit_once('/').unwrap().1;
    let roles = format!(
        "CREATE ROLE {name}_owner LOGIN; CREATE ROLE {name}_app LOGIN; GRANT CREATE ON SCHEMA public TO {name}_owner"
    );
    execute(&db.pool, &roles).await;
    let url = |role| db.url.replacen("postgres@", &format!("{name}_{role}@"), 1);
    let owner = PgPool::connect(&url("owner")).await.unwrap();
    migrate(&owner).await.unwrap();
    execute(&owner, &format!("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO {name}_app"))
        .await;
    let pool = PgPool::connect(&url("app")).await.unwrap();
    let log = PostgresLog::open(&pool, "orders").record_bytes_max(2 << 20).await.unwrap();
    fill(&log).await;

    let starts = (0..3).map(|_| log.subscribe_for_production("billing"));
    let builder = try_join_all(starts).await.unwrap().remove(0);
    let summary = builder.until_end().run(fail_bad).await.unwrap();
    assert_eq!((summary.records_done, summary.records_parked), (1, 2));

    let parked = PostgresLog::open(&pool, "billing-parked").must_exist().await.unwrap();
    assert_eq!(parked.info().record_bytes_max, 2 << 20);
    assert_eq!(parked.cleanup_policy().retain_for.unwrap().as_secs(), 7 * 24 * 3600);
    assert_eq!(Letters::new(parked).list().await.unwrap()[0].letters, 2);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_log_that_was_opened_by_url_needs_no_runtime() {
    let db = database().await;
    let url = format!("{}?log=orders", db.url);
    let run = move || {
        block_on(async {
            let log = PostgresLog::connect(&url).await.unwrap();
            fill(&log).await;
            let builder = log.subscribe_for_production("billing").await.unwrap();
            builder.until_end().run(fail_bad).await.unwrap().records_parked
        })
    };
    assert_eq!(std::thread::spawn(run).join().unwrap(), 2);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_park_log_that_deletes_parked_records_is_refused_without_showing_the_password() {
    let db = database().await;
    let pool = PgPool::connect(&db.url.replacen('@', ":secret@", 1)).await.unwrap();
    let log = PostgresLog::open(&pool, "orders").await.unwrap();
    let parked = PostgresLog::open(&pool, "billing-parked").retain_bytes(1 << 20);
    parked.trim_unfinished(true).await.unwrap();
    let error = log.subscribe_for_production("billing").await.unwrap_err().to_string();
    let command = format!("procession retention '{}?log=billing-parked' --retain-for none", db.url);
    assert!(error.contains(&command) && !error.contains("secret"), "{error}");
}
