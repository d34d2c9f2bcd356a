//! Turns that share a transaction. On one thread, the turns that are polled together join the same one.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join_all;
use futures::{FutureExt, Stream, StreamExt};
use procession_core::{EVENT_ID_HEADER, Error, ErrorKind, Failure, Policy, Record, Retry};
use procession_memory::MemoryLog;
use procession_sql::{Inbox, InboxDelivery, InboxHandler, Outbox, Reconcile, Versions};
use sqlx::pool::PoolOptions;
use sqlx::{Pool, Postgres};

use super::fixtures::*;
use crate::proxy::{self, Lose};
use crate::support::{self, TestDb};

const LIMIT: Duration = Duration::from_millis(100);

macro_rules! on_one_thread {
    ($($test:ident,)*) => {
        mod sqlite {
            $(#[tokio::test] async fn $test() {
                super::in_time(Box::pin(super::$test(crate::support::sqlite().await))).await;
            })*
        }
        mod postgres {
            $(#[tokio::test] #[ignore = "needs scripts/postgres"] async fn $test() {
                super::in_time(Box::pin(super::$test(crate::support::postgres().await))).await;
            })*
        }
    };
}

on_one_thread! {
    a_failure_is_blamed_only_on_its_record,
    duplicates_are_skipped_within_and_across_transactions,
    a_turn_that_is_dropped_after_its_handler_is_not_committed,
    a_hung_handler_times_out_alone,
    turns_that_find_no_time_left_are_applied_singly,
    a_zombie_is_refused,
    a_cancelled_timer_is_skipped,
    a_worker_refuses_it,
    the_status_counts_shared_transactions,
}

async fn a_failure_is_blamed_only_on_its_record<DB: App>(db: TestDb<DB>) {
    let inbox = setup(&db.pool).await.group_commit(HOUR);
    for fault in ["bad", "panics", "swallows"] {
        let (log, calls) = (keys(&["a", fault, "c"]).await, &AtomicUsize::new(0));
        let consumer = inbox.build(once(&log).on_exhausted(Policy::Skip)).await.unwrap();
        together(&mut consumer.stream(), 3, |tx, turn| {
            calls.fetch_add(1, SeqCst);
            Box::pin(async move {
                assert_ne!(turn.payload(), b"panics");
                if turn.payload() != b"swallows" {
                    return insert(tx, turn).await;
                }
                _ = DB::sql(tx, "INSERT OR ROLLBACK INTO effects (payload) VALUES ('bad')").await;
                Ok(())
            })
        })
        .await;
        assert_eq!(sorted(&db.pool).await, ["a", "c"], "{fault}");
        assert!(calls.load(SeqCst) > 3, "{fault}: no transaction was shared");
        execute(&db.pool, "DELETE FROM effects WHERE id > 0").await;
    }
}

async fn duplicates_are_skipped_within_and_across_transactions<DB: App>(db: TestDb<DB>) {
    let inbox = setup(&db.pool).await.group_commit(HOUR);
    // Two ordering keys let the copies of an event share a transaction.
    let record = |(order, id)| event(id, id).with_header("order", order);
    let log = log_of([("1", "a"), ("2", "a"), ("3", "b")].map(record)).await;
    for duplicates in [1, 4] {
        let consumer = inbox.build(separate(&log).ordering_header("order")).await.unwrap();
        together(&mut consumer.stream(), 3, insert).await;
        assert_eq!(sorted(&db.pool).await, ["a", "b"]);
        assert_eq!(inbox.duplicates(), duplicates);
    }
}

async fn a_turn_that_is_dropped_after_its_handler_is_not_committed<DB: App>(db: TestDb<DB>) {
    let (inbox, log) = (setup(&db.pool).await.group_commit(HOUR), keys(&["a", "b"]).await);
    let mut deliveries = inbox.build(once(&log)).await.unwrap().stream();
    let [a, b] = take(&mut deliveries, 2).await.try_into().unwrap();
    let (pause, calls) = (Pause::default(), AtomicUsize::new(0));
    let mut b = Box::pin(b.apply(|tx, turn| match calls.fetch_add(1, SeqCst) {
        0 => pause.insert(tx, turn),
        _ => insert(tx, turn),
    }));
    tokio::select! {
        biased;
        _ = a.apply(insert) => panic!("it ended before the commit"),
        _ = &mut b => panic!("it is paused"),
        () = pause.reached.notified() => pause.resume.notify_one(),
    }
    b.await.unwrap();
    assert_eq!(effects(&db.pool).await, ["b"]);
}

async fn a_hung_handler_times_out_alone<DB: App>(db: TestDb<DB>) {
    // Longer than the turn timeout, which the others must not spend.
    let inbox = setup(&db.pool).await.group_commit(LIMIT * 25);
    let log = keys(&["a", "hangs", "c"]).await;
    let builder = once(&log).turn_timeout(LIMIT * 20).on_exhausted(Policy::Skip);
    let summary = inbox.run(builder, |tx, turn| {
        if turn.payload() == b"hangs" { Box::pin(pending()) } else { insert(tx, turn) }
    });
    assert_eq!(summary.await.unwrap().turns_failed, 1);
    assert_eq!(sorted(&db.pool).await, ["a", "c"]);
}

async fn turns_that_find_no_time_left_are_applied_singly<DB: App>(db: TestDb<DB>) {
    let (inbox, names) = (setup(&db.pool).await.group_commit(LIMIT * 3), ["a", "b", "c", "d", "e"]);
    let mut deliveries = inbox.build(once(&keys(&names).await)).await.unwrap().stream();
    together(&mut deliveries, 5, |tx, turn| {
        Box::pin(tokio::time::sleep(LIMIT).then(|()| insert(tx, turn)))
    })
    .await;
    assert_eq!(sorted(&db.pool).await, names);
    assert_eq!(inbox.duplicates(), 0);
}

async fn a_zombie_is_refused<DB: App>(db: TestDb<DB>) {
    let (inbox, log) = (setup(&db.pool).await.group_commit(HOUR), keys(&["a", "b"]).await);
    let (builder, mut outages) = with_outages(separate(&log));
    let mut zombie = inbox.build(builder).await.unwrap().stream();
    let held = take(&mut zombie, 2).await;
    let skips = once(&log).on_exhausted(Policy::Skip);
    inbox.run(skips, |_, _| Box::pin(async { Err("refused".into()) })).await.unwrap();
    try_join_all(held.into_iter().map(|it| it.apply(insert))).await.unwrap();
    assert!(effects(&db.pool).await.is_empty());
    assert!(outages.try_recv().unwrap().contains("this turn has epoch 1"));
}

async fn a_cancelled_timer_is_skipped<DB: App>(db: TestDb<DB>) {
    let (inbox, outbox) = (setup(&db.pool).await.group_commit(HOUR), Outbox::new("o"));
    for batch in [1, 100] {
        let (log, timers) =
            (log_of(["a", "b"].map(|key| Record::new(key, "paid"))).await, outbox.timers("s"));
        let mut tx = db.pool.begin().await.unwrap();
        for key in ["a", "b", "c", "d"] {
            timers
                .set(&mut tx, "unpaid", std::time::UNIX_EPOCH, Record::new(key, key))
                .await
                .unwrap();
        }
        tx.commit().await.unwrap();
        outbox.relay(db.pool.clone(), log.clone()).drain().await.unwrap();
        let summary = inbox.run(once(&log).batch(batch, Duration::ZERO), |tx, turn| {
            Box::pin(async move {
                if turn.payload() == b"paid" {
                    let key = turn.record().key().unwrap().clone();
                    Outbox::new("o").timers("s").cancel(tx, "unpaid", key).await?;
                }
                insert(tx, turn).await
            })
        });
        summary.await.unwrap();
        assert_eq!(sorted(&db.pool).await, ["c", "d", "paid", "paid"]);
        assert!(timers.list(&db.pool, "c").await.unwrap().is_empty());
        execute(&db.pool, "DELETE FROM effects WHERE id > 0").await;
    }
}

async fn the_status_counts_shared_transactions<DB: App>(db: TestDb<DB>) {
    let inbox = setup(&db.pool).await.group_commit(HOUR);
    for (second, expected) in [("b", (1, 0)), ("bad", (0, 1))] {
        let log = keys(&["a", second]).await;
        let consumer = inbox.build(once(&log).on_exhausted(Policy::Skip)).await.unwrap();
        let (handle, mut deliveries) = (consumer.handle(), consumer.stream());
        together(&mut deliveries, 2, insert).await;
        let counts = handle.counts();
        assert_eq!((counts.group_commits, counts.group_commits_failed), expected, "{second}");
    }
}

async fn a_worker_refuses_it<DB: App>(db: TestDb<DB>) {
    let refused = setup(&db.pool).await.group_commit(LIMIT).handler("s", insert).await;
    assert_eq!(refused.err().unwrap().kind(), ErrorKind::Config);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_uses_one_transaction_and_one_statement_for_64_marks() {
    let db = support::postgres().await;
    let inbox = setup(&db.pool).await.group_commit(HOUR);
    let log = log_of((0..100).map(|key| Record::new(key.to_string(), "a"))).await;
    together(&mut inbox.build(once(&log)).await.unwrap().stream(), 100, insert).await;
    for sizes in [
        "SELECT count(*)::TEXT FROM effects WHERE id > 0 GROUP BY xmin::TEXT ORDER BY 1",
        "SELECT count(*)::TEXT FROM procession_inbox GROUP BY xmin::TEXT, cmin::TEXT ORDER BY 1",
    ] {
        assert_eq!(Postgres::column(&db.pool, sizes).await, ["36", "64"]);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_applies_once_when_the_commit_or_its_response_is_lost() {
    for (lose, duplicates) in [(Lose::Request, 0), (Lose::Response, 2)] {
        let db = support::postgres().await;
        let (inbox, log) = (losing(&db, [lose]).await.group_commit(HOUR), keys(&["a", "b"]).await);
        together(&mut inbox.build(once(&log)).await.unwrap().stream(), 2, insert).await;
        assert_eq!(sorted(&db.pool).await, ["a", "b"]);
        assert_eq!(inbox.duplicates(), duplicates);
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_applies_the_others_while_one_turn_is_stuck() {
    let trigger = "CREATE TABLE slow (n INT);
        CREATE FUNCTION slow() RETURNS TRIGGER LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(100); RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER slow AFTER INSERT ON slow INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow()";
    for (sql, is_polled) in
        [("SELECT pg_sleep(100)", true), ("INSERT INTO slow VALUES (1)", true), ("", false)]
    {
        let db = support::postgres().await;
        let (inbox, log) =
            (setup(&db.pool).await.group_commit(LIMIT), keys(&["a", "b", "c"]).await);
        execute(&db.pool, trigger).await;
        let mut deliveries = inbox.build(once(&log)).await.unwrap().stream();
        let mut turns = take(&mut deliveries, 3).await;
        let stuck = turns
            .remove(1)
            .apply(|tx, _| Box::pin(async move { Ok(Postgres::sql(tx, sql).await?) }));
        let mut stuck = Box::pin(stuck);
        assert!((&mut stuck).now_or_never().is_none());
        tokio::select! {
            _ = &mut stuck, if is_polled => panic!("it is stuck"),
            others = in_time(try_join_all(turns.into_iter().map(|it| it.apply(insert)))) => drop(others.unwrap()),
        }
        assert_eq!(sorted(&db.pool).await, ["a", "c"], "{sql}");
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_spends_no_attempt_when_shared_transactions_deadlock() {
    let db = support::postgres().await;
    let inbox = setup(&db.pool).await.group_commit(HOUR);
    let log = log_of((0..128).map(|key| Record::new(key.to_string(), "a"))).await;
    let (calls, both) = (&AtomicUsize::new(0), &Arc::new(tokio::sync::Barrier::new(2)));
    together(&mut inbox.build(once(&log)).await.unwrap().stream(), 128, |tx, turn| {
        let (call, both, offset) =
            (calls.fetch_add(1, SeqCst), Arc::clone(both), turn.offset().get());
        Box::pin(async move {
            // One lock per handler, which the two transactions take in opposite orders.
            Postgres::sql(
                tx,
                &format!("SELECT pg_advisory_xact_lock({})", (offset + offset / 64) % 2),
            )
            .await?;
            if call < 2 {
                both.wait().await;
            }
            insert(tx, turn).await
        })
    })
    .await;
    assert_eq!(effects(&db.pool).await.len(), 128);
    assert!(calls.load(SeqCst) > 128);
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn postgres_leaves_another_consumer_its_share_of_the_pool() {
    let db = support::postgres().await;
    setup(&db.pool).await;
    let pool = PoolOptions::<Postgres>::new().max_connections(3).connect(&db.url).await.unwrap();
    let (inbox, pause) = (Inbox::new(pool), Pause::default());
    let other = inbox.build(once(&keys(&["other"]).await)).await.unwrap();
    let log = log_of((0..200).map(|key| Record::new(key.to_string(), "a"))).await;
    let (hung, paused) = (inbox.group_commit(HOUR).build(once(&log)).await.unwrap(), pause.clone());
    tokio::spawn(hung.run(move |tx, turn| paused.insert(tx, turn)));
    pause.reached.notified().await;
    in_time(other.run(insert)).await.unwrap();
    assert_eq!(effects(&db.pool).await, ["other"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sqlite_applies_once_and_in_order_under_random_faults() {
    let db = support::sqlite().await;
    random_faults(setup(&db.pool).await, &db.pool, seeded()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn postgres_applies_once_and_in_order_under_random_faults() {
    let (db, mut random) = (support::postgres().await, seeded());
    let losses = [(); 3].map(|()| if random.bool() { Lose::Request } else { Lose::Response });
    random_faults(losing(&db, losses).await, &db.pool, random).await;
}

/// Handlers check versions and enqueue. They fail, panic, postpone or hang, and their consumer is dropped.
async fn random_faults<DB: App>(inbox: Inbox<DB>, pool: &Pool<DB>, mut random: fastrand::Rng) {
    let (inbox, log) = (inbox.group_commit(LIMIT), MemoryLog::new(2));
    let mut expected = BTreeMap::<_, Vec<_>>::new();
    for _ in 0..400 {
        let key = random.alphanumeric();
        let events = expected.entry(key).or_default();
        let id = format!("{key}{}", events.len() + 1);
        let record = Record::new(key.to_string(), id.clone()).with_header(EVENT_ID_HEADER, &id);
        send(&log, vec![record; 1 + usize::from(random.u8(..10) == 0)]).await;
        events.push(id);
    }
    loop {
        let (faults, stop) = (Mutex::new(random.fork()), Arc::new(tokio::sync::Notify::new()));
        let builder = separate(&log).retry(Retry::default()).turn_timeout(LIMIT * 10);
        let stops = Arc::clone(&stop);
        let running =
            inbox.run(builder.batch(random.u32(1..3), Duration::ZERO), move |tx, turn| {
                let (fault, stop) = (faults.lock().unwrap().u32(..300), Arc::clone(&stops));
                Box::pin(async move {
                    for stored in turn.records() {
                        let (version, record) = (
                            str::from_utf8(&stored.payload()[1..])?.parse()?,
                            stored.record.clone(),
                        );
                        Versions::new("v").accept(tx, version, record.clone()).await?;
                        Outbox::new("o").enqueue(tx, record).await?;
                    }
                    insert(tx, turn).await?;
                    match fault {
                        0 => return Err("failed".into()),
                        1 => panic!("a fault of the test"),
                        2 => return Err(Failure::postpone(Duration::from_millis(1)).into()),
                        3 => {
                            _ = DB::sql(
                                tx,
                                "INSERT OR ROLLBACK INTO effects (payload) VALUES ('bad')",
                            )
                            .await;
                        }
                        4 => pending().await,
                        5..9 => stop.notify_one(),
                        _ => {}
                    }
                    Ok(())
                })
            });
        tokio::select! {
            summary = in_time(running) => {
                summary.unwrap();
                break;
            }
            () = stop.notified() => {}
        }
    }
    let mut applied = BTreeMap::<_, Vec<_>>::new();
    for id in effects(pool).await {
        applied.entry(id.chars().next().unwrap()).or_default().push(id);
    }
    assert_eq!(applied, expected);
    assert_eq!(DB::column(pool, "SELECT outbox FROM procession_outbox").await.len(), 400);
    // This stores the progress up to which the marks are checked.
    drain(&inbox, once(&log)).await;
    Reconcile::new(&inbox, "s").run(&log, &log.store(), |it| panic!("{it}")).await.unwrap();
}

fn seeded() -> fastrand::Rng {
    let seed = std::env::var("PROCESSION_SEED")
        .map_or_else(|_| fastrand::u64(..), |it| it.parse().unwrap());
    println!("PROCESSION_SEED={seed}");
    fastrand::Rng::with_seed(seed)
}

/// An inbox whose first commits are lost.
async fn losing<const N: usize>(db: &TestDb<Postgres>, commits: [Lose; N]) -> Inbox<Postgres> {
    setup(&db.pool).await;
    let (options, proxy) = proxy::start(&db.url).await;
    proxy.lock().unwrap().commits.extend(commits);
    Inbox::new(Pool::connect_with(options).await.unwrap())
}

/// One record per key, with the key as its payload.
async fn keys(names: &[&'static str]) -> MemoryLog {
    log_of(Vec::from_iter(names.iter().map(|it| Record::new(*it, *it)))).await
}

async fn sorted<DB: App>(pool: &Pool<DB>) -> Vec<String> {
    DB::column(pool, "SELECT payload FROM effects WHERE id > 0 ORDER BY payload").await
}

type Deliveries<DB> = dyn Stream<Item = Result<InboxDelivery<DB>, Error>> + Send + Unpin;

async fn take<DB: App>(deliveries: &mut Deliveries<DB>, count: usize) -> Vec<InboxDelivery<DB>> {
    let mut taken = Vec::new();
    for _ in 0..count {
        taken.push(deliveries.next().await.unwrap().unwrap());
    }
    taken.sort_by_key(|it| it.offset());
    taken
}

/// Applies the next turns in one transaction. A panic ends only its own turn.
async fn together<DB: App>(
    deliveries: &mut Deliveries<DB>,
    count: usize,
    handler: impl InboxHandler<DB> + Copy,
) {
    let mut turns = Vec::new();
    for delivery in take(deliveries, count).await {
        turns.push(std::panic::AssertUnwindSafe(delivery.apply(handler)).catch_unwind());
    }
    futures::future::join_all(turns).await.into_iter().flatten().for_each(Result::unwrap);
}
