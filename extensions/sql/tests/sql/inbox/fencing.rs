//! Members that have lost their partition.

use futures::StreamExt;
use procession_core::Record;
use sqlx::{Pool, Postgres};

use super::fixtures::*;
use crate::support;

crate::on_each_database! {
    tests {
        async fn a_zombie_is_refused_by_its_epoch() {
            let db = test_db().await;
            let (inbox, log) = (setup(&db.pool).await, log_of([plain("a"), plain("b")]).await);
            let (builder, mut outages) = with_outages(separate(&log));
            let mut zombie = inbox.build(builder).await.unwrap().stream();
            let held = zombie.next().await.unwrap().unwrap();
            // The new owner skips `a`, so only the epoch keeps the zombie from applying it after `b`.
            let builder = once(&log).on_exhausted(procession_core::Policy::Skip);
            inbox.run(builder, |tx, turn| Box::pin(async move {
                if turn.payload() == b"a" { Err("refused".into()) } else { insert(tx, turn).await }
            })).await.unwrap();
            held.apply(insert).await.unwrap();
            assert_eq!(effects(&db.pool).await, ["b"]);
            let error = outages.try_recv().unwrap();
            assert!(error.contains("with epoch 3, and this turn has epoch 1"), "{error}");
        }
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_ends_the_open_transaction_of_a_stopped_zombie() {
    let db = support::postgres().await;
    let (inbox, log) = (setup(&db.pool).await, log_of([plain("a"), plain("b")]).await);
    let (builder, mut outages) = with_outages(separate(&log));
    let (mut zombie, pause) = (inbox.build(builder).await.unwrap().stream(), Pause::default());
    let (held, paused) = (zombie.next().await.unwrap().unwrap(), pause.clone());
    let stopped = tokio::spawn(held.apply(move |tx, turn| paused.insert(tx, turn)));
    pause.reached.notified().await;
    // Another subscription's open transaction must survive.
    let (other, bystander) = (log_of([plain("other")]).await, Pause::default());
    let (consumer, paused) = (inbox.build(once(&other)).await.unwrap(), bystander.clone());
    let running = tokio::spawn(consumer.run(move |tx, turn| paused.insert(tx, turn)));
    bystander.reached.notified().await;

    assert_eq!(drain(&inbox, once(&log)).await.turns_failed, 0);
    pause.resume.notify_one();
    bystander.resume.notify_one();
    stopped.await.unwrap().unwrap();
    assert_eq!(running.await.unwrap().unwrap().turns_failed, 0);
    assert!(outages.try_recv().is_ok());
    assert_eq!(effects(&db.pool).await, ["other", "a", "b"]);
}

/// A zombie's turn begins while a claim waits for an earlier one, so its snapshot has the old epoch.
#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_refuses_a_turn_that_waited_behind_a_claim_at_each_isolation_level() {
    for level in ["read committed", "repeatable read", "serializable"] {
        let db = support::postgres().await;
        setup(&db.pool).await;
        let name = db.url.rsplit_once('/').unwrap().1;
        let alter = format!("ALTER DATABASE {name} SET default_transaction_isolation = '{level}'");
        execute(&db.pool, &alter).await;
        let inbox = procession_sql::Inbox::new(Pool::<Postgres>::connect(&db.url).await.unwrap());
        let log = log_of([Record::new("k1", "a"), Record::new("k2", "b")]).await;
        let (mut zombie, pause) =
            (inbox.build(separate(&log)).await.unwrap().stream(), Pause::default());
        let (first, second) =
            (zombie.next().await.unwrap().unwrap(), zombie.next().await.unwrap().unwrap());
        let paused = pause.clone();
        let first = tokio::spawn(first.apply(move |tx, turn| paused.insert(tx, turn)));
        pause.reached.notified().await;

        let mut owner = inbox.build(once(&log)).await.unwrap().stream();
        let claimed = tokio::spawn(async move { drop(owner.next().await) });
        lock_waiters(&db.pool, 1, &claimed).await;
        let second = tokio::spawn(second.apply(insert));
        lock_waiters(&db.pool, 2, &claimed).await;
        pause.resume.notify_one();
        claimed.await.unwrap();
        first.await.unwrap().unwrap();
        second.await.unwrap().unwrap();
        // On a slow machine, the claim has terminated the first turn too.
        assert!(effects(&db.pool).await.len() < 2, "{level}");
    }
}

/// Waits until `count` connections wait for an advisory lock, or the claim has ended.
async fn lock_waiters(pool: &Pool<Postgres>, count: usize, claim: &tokio::task::JoinHandle<()>) {
    let sql = "SELECT '' FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
    while Postgres::column(pool, sql).await.len() < count && !claim.is_finished() {}
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_runs_the_turns_of_one_partition_concurrently() {
    let db = support::postgres().await;
    let inbox = setup(&db.pool).await;
    let log = log_of((0..9).map(|n| Record::new(format!("k{n}"), "a"))).await;
    let all = std::sync::Arc::new(tokio::sync::Barrier::new(9));
    let summary = inbox.run(once(&log), move |tx, turn| {
        let all = std::sync::Arc::clone(&all);
        Box::pin(async move {
            all.wait().await;
            insert(tx, turn).await
        })
    });
    assert_eq!(summary.await.unwrap().turns_failed, 0);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_reports_a_claim_that_may_not_terminate_the_zombie() {
    let db = support::postgres().await;
    let (inbox, log) = (setup(&db.pool).await, log_of([plain("a"), plain("b")]).await);
    let (mut zombie, pause) =
        (inbox.build(separate(&log)).await.unwrap().stream(), Pause::default());
    let (held, paused) = (zombie.next().await.unwrap().unwrap(), pause.clone());
    let stopped = tokio::spawn(held.apply(move |tx, turn| paused.insert(tx, turn)));
    pause.reached.notified().await;

    let role = db.url.rsplit_once('/').unwrap().1;
    execute(
        &db.pool,
        &format!("CREATE ROLE {role} LOGIN IN ROLE pg_read_all_data, pg_write_all_data"),
    )
    .await;
    let options = db.url.parse::<sqlx::postgres::PgConnectOptions>().unwrap().username(role);
    let limited =
        procession_sql::Inbox::new(Pool::<Postgres>::connect_with(options).await.unwrap());
    let builder = once(&log).on_warning(move |warning| {
        if warning.to_string().contains("cannot be terminated") {
            pause.resume.notify_one();
        }
    });
    drain(&limited, builder).await;
    stopped.await.unwrap().unwrap();
    assert_eq!(effects(&db.pool).await, ["a", "b"]);
    assert_eq!(limited.duplicates(), 1);
}

#[tokio::test]
#[ignore = "needs scripts/postgres --pgbouncer"]
async fn pgbouncer_in_transaction_mode_fences_and_deduplicates() {
    let db = support::postgres().await;
    let bouncer = std::env::var("PROCESSION_PGBOUNCER")
        .expect("run this under `scripts/postgres run --pgbouncer --`");
    let url =
        format!("{}/{}", bouncer.rsplit_once('/').unwrap().0, db.url.rsplit_once('/').unwrap().1);
    let inbox = setup(&Pool::<Postgres>::connect(&url).await.unwrap()).await;
    let record = |n| {
        Record::new(format!("k{}", n % 50), "a")
            .with_header(procession_core::EVENT_ID_HEADER, format!("{}", n % 100))
    };
    let log = log_of((0..200).map(record)).await;
    let (mut zombie, pause) =
        (inbox.build(separate(&log)).await.unwrap().stream(), Pause::default());
    let (held, paused) = (zombie.next().await.unwrap().unwrap(), pause.clone());
    let stopped = tokio::spawn(held.apply(move |tx, turn| paused.insert(tx, turn)));
    pause.reached.notified().await;
    assert_eq!(drain(&inbox, once(&log)).await.turns_failed, 0);
    pause.resume.notify_one();
    stopped.await.unwrap().unwrap();
    assert_eq!((effects(&db.pool).await.len(), inbox.duplicates()), (100, 100));
}
