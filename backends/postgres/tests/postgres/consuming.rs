//! Consumers, resizes, and the log as a park log and beside the inbox and outbox.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use procession_core::{BoxError, ErrorKind, Failure, Letters, Log, Policy, Position, SeekTo};
use procession_postgres::PostgresLog;
use procession_sql::{Inbox, Outbox};
use sqlx::postgres::PgPoolOptions;

use crate::support::{Seen, commit, database, eventually, execute, number, numbered, read_all};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn resizes_by_another_process_keep_the_order_of_a_backlog_and_of_live_records() {
    let db = database().await;
    let open = async || PostgresLog::open(&db.pool, "orders").partitions(2).await.unwrap();
    let (log, sender, operator) = (open().await, open().await, open().await);
    let seen = Seen::default();
    for (round, partitions) in (0..).zip([5, 3, 7, 1, 9]) {
        commit(&db.pool, &sender, numbered(round * 200..round * 200 + 100)).await;
        operator.resize(partitions).await.unwrap();
        let sends = numbered(round * 200 + 100..round * 200 + 200).into_iter();
        let producer = sender.producer();
        futures::future::try_join_all(sends.map(|it| producer.send(it))).await.unwrap();
        if round == 2 {
            seen.consume(&log);
        }
    }
    seen.expect(0..1000).await;
    assert_eq!(operator.resize(1025).await.unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_inbox_applies_each_record_of_an_outbox_or_a_transaction_once() {
    let db = database().await;
    procession_sql::migrate(&db.pool).await.unwrap();
    execute(&db.pool, "CREATE TABLE effects (payload BYTEA)").await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    commit(&db.pool, &log, numbered(0..50)).await;
    let mut transaction = db.pool.begin().await.unwrap();
    for record in numbered(50..100) {
        Outbox::new("orders").enqueue(&mut transaction, record).await.unwrap();
    }
    transaction.commit().await.unwrap();
    tokio::spawn(Outbox::new("orders").relay(db.pool.clone(), log.clone()).run());
    eventually("the relay has sent all", async || read_all(&log).await.len() == 100).await;
    for _ in 0..2 {
        let inbox = Inbox::new(db.pool.clone());
        let run = inbox.run(log.subscribe("billing").until_end(), |tx, turn| {
            Box::pin(async move {
                sqlx::query("INSERT INTO effects VALUES ($1)")
                    .bind(turn.payload())
                    .execute(&mut **tx)
                    .await?;
                Ok(())
            })
        });
        run.await.unwrap();
        assert_eq!(number(&db.pool, "SELECT count(*) FROM effects").await, 100);
        log.offsets("billing").seek(SeekTo::Earliest).execute().await.unwrap();
        assert_eq!(log.lag("billing").await.unwrap().iter().sum::<u64>(), 100);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_key_is_parked_in_another_log_and_redriven_in_order() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    let park = PostgresLog::open(&db.pool, "parked").partitions(1).await.unwrap();
    commit(&db.pool, &log, numbered(0..100)).await;
    let (seen, is_fixed) = (Seen::default(), Arc::new(AtomicBool::new(false)));
    let builder = log.subscribe("billing").on_exhausted(Policy::park(park.clone()));
    let (noted, fixed) = (seen.clone(), Arc::clone(&is_fixed));
    tokio::spawn(builder.run(move |turn| {
        let fails = turn.payload() == b"23" && !fixed.load(Ordering::SeqCst);
        if !fails {
            noted.note(&turn);
        }
        async move { if fails { Err(Failure::permanent("bad")) } else { Ok(()) } }
    }));
    eventually("the others finish", async || log.lag("billing").await.unwrap() == [0; 8]).await;
    let refusal = log.offsets("billing").seek(SeekTo::Earliest).execute().await.unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::Locked);
    assert_eq!(log.remove_subscription("billing").await.unwrap_err().kind(), ErrorKind::Locked);
    is_fixed.store(true, Ordering::SeqCst);
    let letters = Letters::new(park);
    let parked = letters.list().await.unwrap();
    assert_eq!(parked.len(), 1);
    letters.redrive(&parked[0]).await.unwrap();
    seen.expect(0..100).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_subscription_over_two_logs_has_its_progress_in_both() {
    let db = database().await;
    let open = async |name| PostgresLog::open(&db.pool, name).partitions(2).await.unwrap();
    let (orders, refunds) = (open("orders").await, open("refunds").await);
    commit(&db.pool, &orders, numbered(0..30)).await;
    commit(&db.pool, &refunds, numbered(0..20)).await;
    for expected in [50, 20] {
        let builder = orders.subscribe("billing").log(refunds.clone()).until_end();
        let summary = builder.run(|_| async { Ok::<_, Failure>(()) }).await.unwrap();
        assert_eq!(summary.records_done, expected);
        assert_eq!(refunds.lag("billing").await.unwrap(), [0, 0]);
        refunds.offsets("billing").seek(SeekTo::Earliest).execute().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_parked_key_delays_no_other_across_several_resizes() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").partitions(1).await.unwrap();
    let park = PostgresLog::open(&db.pool, "parked").partitions(1).await.unwrap();
    for (round, partitions) in (0..).zip([4, 1, 4, 1, 4]) {
        commit(&db.pool, &log, numbered(round * 40..round * 40 + 40)).await;
        log.ends(Position::End).await.unwrap();
        log.resize(partitions).await.unwrap();
    }
    let (seen, others) = (Seen::default(), Arc::new(AtomicUsize::new(0)));
    let (noted, counted) = (seen.clone(), Arc::clone(&others));
    let builder = log.subscribe("billing").on_exhausted(Policy::park(park.clone()));
    tokio::spawn(builder.run(move |turn| {
        // Several keys, so that some move.
        let fails = matches!(turn.payload(), [b'0'..=b'3']) && !turn.is_redriven();
        if !fails {
            noted.note(&turn);
            counted.fetch_add(1, Ordering::SeqCst);
        }
        async move { if fails { Err(Failure::permanent("bad")) } else { Ok(()) } }
    }));
    eventually("the others finish", async || others.load(Ordering::SeqCst) == 160).await;
    Letters::new(park).redrive_all().await.unwrap();
    seen.expect(0..200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_hung_key_delays_no_other_across_a_resize_and_a_jump_of_the_offsets() {
    let db = database().await;
    let options = PostgresLog::open(&db.pool, "orders").partitions(2);
    let log = options.lease(Duration::from_secs(1)).await.unwrap();
    let (seen, others) = (Seen::default(), Arc::new(Mutex::new(HashSet::new())));
    let (release, released) = tokio::sync::watch::channel(false);
    let (noted, counted) = (seen.clone(), Arc::clone(&others));
    tokio::spawn(log.subscribe("billing").run(move |turn| {
        let (noted, counted, mut released) =
            (noted.clone(), Arc::clone(&counted), released.clone());
        async move {
            if turn.payload() == b"3" {
                released.wait_for(|it| *it).await?;
            }
            noted.note(&turn);
            counted.lock().unwrap().insert(turn.payload().to_vec());
            Ok::<_, BoxError>(())
        }
    }));
    let finish = async |count| {
        eventually("the others finish", async || others.lock().unwrap().len() == count).await;
    };
    commit(&db.pool, &log, numbered(0..100)).await;
    finish(95).await;
    log.resize(5).await.unwrap();
    commit(&db.pool, &log, numbered(100..200)).await;
    finish(190).await;
    execute(&db.pool, "INSERT INTO procession_log_restores DEFAULT VALUES").await;
    commit(&db.pool, &log, numbered(200..300)).await;
    finish(285).await;
    release.send_replace(true);
    seen.expect(0..300).await;
    eventually("all is committed", async || log.lag("billing").await.unwrap() == [0; 5]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn the_logs_of_a_pool_share_two_connections_beyond_its_limit() {
    let db = database().await;
    let pool = PgPoolOptions::new().max_connections(2);
    let pool = pool.connect(&format!("{}?application_name=many", db.url)).await.unwrap();
    let mut logs = Vec::new();
    for name in 0..8 {
        let log = PostgresLog::open(&pool, name.to_string()).partitions(1).await.unwrap();
        let seen = Seen::default();
        seen.consume(&log);
        logs.push((log, seen));
    }
    for round in 0..2 {
        for (log, seen) in &logs {
            commit(&pool, log, numbered(round * 10..round * 10 + 10)).await;
            seen.expect(0..round * 10 + 10).await;
        }
    }
    let count = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'many'";
    eventually("four connections are open", async || number(&db.pool, count).await <= 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_locked_log_delays_no_other_of_its_pool() {
    let db = database().await;
    let open = async |name| (PostgresLog::open(&db.pool, name).await.unwrap(), Seen::default());
    let logs = [open("locked").await, open("free").await];
    for (log, seen) in &logs {
        seen.consume(log);
        commit(&db.pool, log, numbered(0..1)).await;
        seen.expect(0..1).await;
    }
    let mut holder = db.pool.begin().await.unwrap();
    let lock = "SELECT procession_log_lock(id) FROM procession_logs WHERE name = 'locked'";
    sqlx::raw_sql(lock).execute(&mut *holder).await.unwrap();
    commit(&db.pool, &logs[0].0, numbered(1..2)).await;
    // Housekeeping finds records only every 5 s, so `expect` alone would pass slowly.
    let rounds = async {
        for n in 1..30 {
            commit(&db.pool, &logs[1].0, numbered(n..n + 1)).await;
            logs[1].1.expect(0..n + 1).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), rounds).await.unwrap();
    holder.rollback().await.unwrap();
    logs[0].1.expect(0..2).await;
}
