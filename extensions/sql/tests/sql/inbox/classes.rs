//! Which errors are outages, and which are a record's failure.

use procession_core::ErrorKind;
use procession_sql::classify;
use sqlx::{Connection, PgConnection, Pool, Postgres, Sqlite};

use super::fixtures::*;
use crate::support;

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_errors_are_outages_only_if_no_record_causes_them() {
    let db = support::postgres().await;
    let mut connection = db.pool.acquire().await.unwrap();
    let outages = "08000 08006 25006 26000 28P01 3D000 40003 42P05 53000 53100 53300 57P01 57P03 58030 F0000 XX001";
    let records = "08P01 0A000 22P02 23505 25P02 25P03 40001 40P01 42501 42P01 53200 53400 54000 55P03 57014 58P01 P0001 XX000";
    let mut wrong = Vec::new();
    for code in outages.split(' ').chain(records.split(' ')) {
        let raise = format!("DO $$ BEGIN RAISE SQLSTATE '{code}'; END $$");
        let failure = classify(Postgres::sql(&mut connection, &raise).await.unwrap_err());
        wrong.extend((failure.is_unavailable() != outages.contains(code)).then_some(code));
    }
    assert_eq!(wrong, [""; 0]);

    let too_many = (0..70_000).fold(sqlx::query("SELECT 1"), |query, n| query.bind(n));
    assert!(!classify(too_many.execute(&mut *connection).await.unwrap_err()).is_unavailable());
    let with_nul = Postgres::sql(&mut connection, "SELECT 'a\0b'").await.unwrap_err();
    assert!(!classify(with_nul).is_unavailable());
    let refused = PgConnection::connect(&format!("{}_missing", db.url)).await.unwrap_err();
    assert!(classify(refused).is_unavailable());
}

#[tokio::test]
async fn sqlite_errors_are_outages_only_if_no_record_causes_them() {
    let db = support::sqlite().await;
    setup(&db.pool).await;
    let is_outage = async |pool: &Pool<Sqlite>, sql| {
        classify(sqlx::query(sql).execute(pool).await.unwrap_err()).is_unavailable()
    };
    assert!(!is_outage(&db.pool, "INSERT INTO effects (payload) VALUES ('bad')").await);
    assert!(!is_outage(&db.pool, "SELECT zeroblob(2000000000)").await);
    assert!(!is_outage(&db.pool, "SELECT json('{')").await);
    let read_only = Pool::connect_lazy(&db.url.replace("=rwc", "=ro")).unwrap();
    assert!(is_outage(&read_only, "DELETE FROM effects").await);
    std::fs::write(db.dir.path().join("text.db"), [b'x'; 4096]).unwrap();
    let damaged = Pool::connect_lazy(&db.url.replace("app.db", "text.db")).unwrap();
    assert!(is_outage(&damaged, "DELETE FROM effects").await);
    db.pool.close().await;
    assert!(is_outage(&db.pool, "SELECT 1").await);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_sees_a_lost_connection_behind_an_error_that_is_only_text() {
    let db = support::postgres().await;
    let (inbox, log) = (setup(&db.pool).await, log_of([plain("a")]).await);
    execute(&db.pool, "CREATE SEQUENCE calls").await;
    let summary = inbox.run(once(&log), |tx, turn| {
        Box::pin(async move {
            let sql = "SELECT pg_terminate_backend(pg_backend_pid()) WHERE nextval('calls') = 1";
            Postgres::sql(tx, sql).await.map_err(|error| error.to_string())?;
            insert(tx, turn).await
        })
    });
    assert_eq!(summary.await.unwrap().turns_failed, 1);
    assert_eq!(effects(&db.pool).await, ["a"]);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_blames_no_record_for_a_statement_that_a_migration_has_outdated() {
    let db = support::postgres().await;
    setup(&db.pool).await;
    let pool = sqlx::pool::PoolOptions::new().max_connections(1).connect_lazy(&db.url).unwrap();
    let (inbox, log) = (procession_sql::Inbox::<Postgres>::new(pool), log_of([]).await);
    for column in ["one", "two"] {
        send(&log, [plain(column)]).await;
        let summary = inbox.run(once(&log), |tx, turn| {
            Box::pin(async move {
                sqlx::query("SELECT * FROM effects").execute(&mut **tx).await?;
                insert(tx, turn).await
            })
        });
        assert_eq!(summary.await.map(drop).map_err(|it| it.kind()), Ok::<_, ErrorKind>(()));
        execute(&db.pool, &format!("ALTER TABLE effects ADD {column} TEXT")).await;
    }
    assert_eq!(effects(&db.pool).await, ["one", "two"]);
}
