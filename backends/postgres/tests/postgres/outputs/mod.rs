//! Outputs that are committed with the progress.

mod kills;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use procession_core::{
    ConsumerBuilder, Epoch, ErrorKind, Failure, Key, Letters, Log, OffsetStore, Output, Partition,
    Policy, Record, Turn, Warning,
};
use procession_postgres::PostgresLog;
use sqlx::PgPool;

use crate::support::{
    Proxy, commit, database, eventually, execute, number, numbered, payloads, read_all,
};

async fn open(pool: &PgPool, name: &str) -> PostgresLog {
    PostgresLog::open(pool, name).partitions(2).await.unwrap()
}

fn copy(turn: &Turn, output: &Output) -> Result<(), Failure> {
    turn.emit(output, turn.record().original())
}

fn counting_discards(builder: ConsumerBuilder) -> (ConsumerBuilder, Arc<AtomicUsize>) {
    let count = Arc::<AtomicUsize>::default();
    let counted = Arc::clone(&count);
    let note = move |warning: &Warning| {
        let is_discard = matches!(warning, Warning::OutputsDiscarded { .. });
        counted.fetch_add(is_discard.into(), Ordering::SeqCst);
    };
    (builder.on_warning(note), count)
}

/// Asserts that the log has the [`numbered`] records below `count`, each once and in order per key.
async fn assert_copied(log: &PostgresLog, count: u32) {
    let mut found: Vec<u32> = payloads(log).await.iter().map(|it| it.parse().unwrap()).collect();
    let mut expected: Vec<_> = (0..count).collect();
    found.sort_by_key(|n| n % 20);
    expected.sort_by_key(|n| n % 20);
    assert_eq!(found, expected);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn outputs_reach_several_logs_once_through_a_resize_a_park_and_a_redrive() {
    let db = database().await;
    let [source, first, second, parked] =
        futures::future::join_all(["orders", "a", "b", "parked"].map(|it| open(&db.pool, it)))
            .await
            .try_into()
            .unwrap();
    commit(&db.pool, &source, numbered(0..200)).await;
    // The consumer's handle does not know of the resize.
    open(&db.pool, "a").await.resize(5).await.unwrap();
    let outputs = [Output::new(first.clone()), Output::new(second.clone())];
    let run = async || {
        let builder = source.subscribe("copy").output(&outputs[0]).output(&outputs[1]);
        let builder = builder.exactly_once().on_exhausted(Policy::park(parked.clone())).until_end();
        let handler = async |turn: Turn| {
            outputs.iter().try_for_each(|output| copy(&turn, output))?;
            let fails = turn.payload() == b"47" && !turn.is_redriven();
            if fails { Err(Failure::permanent("no such account")) } else { Ok(()) }
        };
        builder.run_local(handler).await.unwrap()
    };
    let summary = run().await;
    assert_eq!((summary.outputs_sent, summary.records_parked), (2 * 192, 8));
    Letters::new(parked.clone()).redrive_all().await.unwrap();
    assert_eq!(run().await.outputs_sent, 2 * 8);
    assert_eq!(run().await.outputs_sent, 0);
    assert_copied(&first, 200).await;
    assert_copied(&second, 200).await;
    let info = first.info();
    for (partition, stored) in read_all(&first).await {
        let routed = info.router.route(stored.key().unwrap().as_ref(), 5.try_into().unwrap());
        assert_eq!(partition.get(), routed);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_commit_whose_reply_is_lost_stores_its_outputs_once() {
    let db = database().await;
    let proxy = Proxy::start(&db.url).await;
    let pool = PgPool::connect(&proxy.url).await.unwrap();
    let (source, target) = (open(&pool, "orders").await, open(&db.pool, "copies").await);
    commit(&db.pool, &source, numbered(0..100)).await;
    let output = Output::new(target.clone());
    let (builder, discards) = counting_discards(source.subscribe("copy").output(&output));
    let handler = async |turn: Turn| {
        let record = turn.record().original();
        turn.emit(&output, record.with_header("note", "its reply is lost"))
    };
    proxy.lose_reply_to(b"its reply is lost");
    builder.exactly_once().until_end().run_local(handler).await.unwrap();
    assert!(proxy.has_lost_reply() && discards.load(Ordering::SeqCst) > 0);
    assert_copied(&target, 100).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_fenced_commit_stores_none_of_its_outputs() {
    let db = database().await;
    let (source, target) = (open(&db.pool, "orders").await, open(&db.pool, "copies").await);
    commit(&db.pool, &source, numbered(0..100)).await;
    let (output, runs) = (Output::new(target.clone()), AtomicUsize::new(0));
    // Its handle holds no lease, so it may claim a partition that a member owns.
    let (store, log) = (open(&db.pool, "orders").await.store(), source.info().uuid);
    let handler = async |turn: Turn| {
        if runs.fetch_add(1, Ordering::SeqCst) == 0 {
            let partition = Partition::new(turn.partition().number());
            let key = Key { subscription: "copy".into(), log, partition };
            store.claim(&key, Epoch::FIRST, None).await.unwrap();
        }
        copy(&turn, &output)
    };
    let builder = source.subscribe("copy").output(&output).exactly_once();
    builder.until_end().run_local(handler).await.unwrap();
    assert!(runs.into_inner() > 100, "the fenced turns run again");
    assert_copied(&target, 100).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn progress_is_not_stored_if_its_outputs_cannot_be() {
    let db = database().await;
    let (source, target) = (open(&db.pool, "orders").await, open(&db.pool, "copies").await);
    commit(&db.pool, &source, numbered(0..20)).await;
    let output = Output::new(target.clone());
    let run = async || {
        let builder = source.subscribe("copy").output(&output).exactly_once().until_end();
        builder.run_local(async |turn| copy(&turn, &output)).await
    };
    let id = number(&db.pool, "SELECT id::BIGINT FROM procession_logs WHERE name = 'copies'").await;
    let alter = "ALTER TABLE procession_log_records";
    execute(&db.pool, &format!("{alter} ADD CONSTRAINT closed CHECK (log <> {id})")).await;
    run().await.unwrap_err();
    assert_eq!(source.lag("copy").await.unwrap().iter().sum::<u64>(), 20);
    execute(&db.pool, &format!("{alter} DROP CONSTRAINT closed")).await;
    run().await.unwrap();
    assert_copied(&target, 20).await;

    commit(&db.pool, &source, numbered(20..30)).await;
    execute(&db.pool, "SELECT procession_log_drop('copies')").await;
    assert_eq!(run().await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(source.lag("copy").await.unwrap().iter().sum::<u64>(), 10);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn outputs_follow_a_bulk_import_and_do_not_wait_for_an_open_transaction() {
    let db = database().await;
    let (source, target) = (open(&db.pool, "orders").await, open(&db.pool, "copies").await);
    commit(&db.pool, &source, vec![Record::new("key-1", "output")]).await;
    commit(&db.pool, &target, numbered(0..25_000)).await;
    let mut open_transaction = db.pool.begin().await.unwrap();
    target.send_in(&mut open_transaction, Record::new("key-1", "open")).await.unwrap();
    let output = Output::new(target.clone());
    let (builder, discards) = counting_discards(source.subscribe("copy").output(&output));
    let run = builder.exactly_once().until_end().run_local(async |turn| copy(&turn, &output));
    tokio::time::timeout(Duration::from_secs(60), run).await.unwrap().unwrap();
    let all = read_all(&target).await;
    let last = all.iter().rfind(|(_, it)| it.key().unwrap().as_ref() == b"key-1").unwrap();
    assert_eq!((all.len(), last.1.payload()), (25_001, &b"output"[..]));
    assert_eq!(discards.load(Ordering::SeqCst), 0);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn logs_of_another_database_or_schema_are_refused_at_build_but_get_outputs_at_least_once() {
    let (db, other) = tokio::join!(database(), database());
    execute(&db.pool, "CREATE SCHEMA tenant").await;
    let url = format!("{}?options=-csearch_path%3Dtenant", db.url);
    let source = open(&db.pool, "orders").await;
    let beside = PostgresLog::connect(&format!("{}?log=beside", db.url)).await.unwrap();
    let once = |log: &PostgresLog| {
        source.subscribe("copy").output(&Output::new(log.clone())).exactly_once()
    };
    assert!(once(&beside).build().is_ok());
    let custom = once(&beside).store(source.store()).build().unwrap_err();
    assert_eq!(custom.kind(), ErrorKind::Config);
    let far = open(&other.pool, "copies").await;
    for log in [&far, &open(&PgPool::connect(&url).await.unwrap(), "copies").await] {
        for builder in [once(log), once(&beside).on_exhausted(Policy::park(log.clone()))] {
            let error = builder.build().unwrap_err();
            assert!(error.kind() == ErrorKind::Config && error.to_string().contains("\"copies\""));
        }
    }

    commit(&db.pool, &source, numbered(0..50)).await;
    let output = Output::new(far.clone());
    let builder = source.subscribe("copy").output(&output);
    tokio::spawn(builder.run(move |turn| std::future::ready(copy(&turn, &output))));
    eventually("all is committed", async || source.lag("copy").await.unwrap() == [0, 0]).await;
    assert_copied(&far, 50).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn handles_that_have_not_seen_a_resize_keep_order_and_find_letters() {
    let db = database().await;
    let source = PostgresLog::open(&db.pool, "orders").partitions(4).await.unwrap();
    let (stale_copies, stale_parked) =
        (open(&db.pool, "copies").await, open(&db.pool, "parked").await);
    let operator = Letters::new(open(&db.pool, "parked").await);
    let (copies, parked) = (open(&db.pool, "copies").await, open(&db.pool, "parked").await);
    futures::future::try_join(copies.resize(4), parked.resize(4)).await.unwrap();
    let run = async |copies: &PostgresLog, parked: &PostgresLog| {
        let output = Output::new(copies.clone());
        let builder = source.subscribe("copy").on_exhausted(Policy::park(parked.clone()));
        let handler = async |turn: Turn| {
            let number: u32 = str::from_utf8(turn.payload()).unwrap().parse().unwrap();
            match number / 20 == 1 && !turn.is_redriven() {
                true => Err(Failure::permanent("no such account")),
                false => copy(&turn, &output),
            }
        };
        builder.output(&output).until_end().run_local(handler).await.unwrap();
    };
    commit(&db.pool, &source, numbered(0..40)).await;
    run(&copies, &parked).await;
    commit(&db.pool, &source, numbered(40..60)).await;
    run(&stale_copies, &stale_parked).await;
    assert_eq!(operator.redrive_all().await.unwrap(), 40);
    run(&stale_copies, &stale_parked).await;
    assert_copied(&copies, 60).await;
}
