//! Isolation, tenants, live seeks and `explain`, and the log as the target of an outbox.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use procession_core::{
    Budget, ConsumerBuilder, Control, Failure, GroupCondition, GroupKey, Handle, Log, Policy,
    Record, SeekTo, TenantState,
};
use procession_postgres::PostgresLog;
use procession_sql::{Inbox, Outbox};

use crate::support::{Seen, commit, database, eventually, execute, number, numbered};

/// A tenth of the backlogs below.
const BUDGET: Budget = Budget::new(200, 1 << 20);

/// Records like the [`numbered`] ones, with other keys.
fn keyed(numbers: std::ops::Range<u32>, key: impl Fn(u32) -> String) -> Vec<Record> {
    numbers.map(|n| Record::new(key(n), n.to_string())).collect()
}

/// Notes the records of the keys that start with "hot" in `hot`, and the others in `cold`. While `is_broken` is set,
/// the first fail permanently.
#[derive(Clone, Default)]
struct App {
    hot: Seen,
    cold: Seen,
    is_broken: Arc<AtomicBool>,
}

impl App {
    fn start(&self, builder: ConsumerBuilder, prepare: impl FnOnce(&Handle)) -> Handle {
        let consumer = builder.budget(BUDGET).on_exhausted(Policy::Block).build().unwrap();
        let (handle, app) = (consumer.handle(), self.clone());
        prepare(&handle);
        tokio::spawn(consumer.run(move |turn| {
            let is_hot = turn.group().unwrap().as_ref().starts_with(b"hot");
            let fails = is_hot && app.is_broken.load(Ordering::SeqCst);
            if !fails {
                if is_hot { &app.hot } else { &app.cold }.note(&turn);
            }
            async move { if fails { Err(Failure::permanent("no such account")) } else { Ok(()) } }
        }));
        handle
    }
}

async fn committed(log: &PostgresLog) {
    let is_done = async || log.lag("billing").await.unwrap().iter().all(|it| *it == 0);
    eventually("every record is committed", is_done).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_blocked_key_is_isolated_and_explained_and_keeps_its_cursor_in_another_member() {
    let db = database().await;
    let open = async || PostgresLog::open(&db.pool, "orders").partitions(1).await.unwrap();
    let (log, app) = (open().await, App::default());
    app.is_broken.store(true, Ordering::SeqCst);
    commit(&db.pool, &log, keyed(0..2000, |_| "hot".into())).await;
    commit(&db.pool, &log, numbered(0..100)).await;
    let first = app.start(log.subscribe("billing").member_name("first"), |_| ());
    app.cold.expect(0..100).await;
    let hot = first.explain_group("hot").await.unwrap().remove(0);
    assert_eq!((hot.state, hot.isolated), (GroupCondition::Blocked, true));
    assert!(hot.last_error.unwrap().contains("no such account"));

    let heir = App { cold: Seen::default(), ..app };
    let second = heir.start(open().await.subscribe("billing"), |_| ());
    eventually("it has joined", async || second.status().await.members.len() == 2).await;
    let elsewhere = second.explain_group("hot").await.unwrap().remove(0);
    assert_eq!(
        (elsewhere.state, elsewhere.owner.as_deref()),
        (GroupCondition::NotOwned, Some("first"))
    );
    first.shutdown().await;
    commit(&db.pool, &log, numbered(100..200)).await;
    heir.cold.expect(100..200).await;

    eventually("it is blocked again", async || second.counts().groups_blocked == 1).await;
    heir.is_broken.store(false, Ordering::SeqCst);
    assert!(second.retry_blocked("hot"));
    heir.hot.expect(0..2000).await;
    committed(&log).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_backlog_of_a_paused_tenant_delays_no_other_and_outlasts_a_resize() {
    let db = database().await;
    let log = PostgresLog::open(&db.pool, "orders").partitions(1).await.unwrap();
    let app = App::default();
    let backlog = |numbers| keyed(numbers, |n| format!("hot/{}", n % 20));
    commit(&db.pool, &log, backlog(0..2000)).await;
    commit(&db.pool, &log, numbered(0..100)).await;
    let prefix = |key: &GroupKey| Some(key.as_str()?.split_once('/')?.0.into());
    let builder = log.subscribe("billing").tenant("prefix", prefix);
    let handle = app.start(builder, |handle| assert!(handle.pause_tenant("hot").unwrap()));
    app.cold.expect(0..100).await;
    let tenant = handle.status().await.tenants.remove(0);
    assert_eq!(
        (tenant.name, tenant.state, tenant.isolated),
        ("hot".into(), TenantState::Paused, 1)
    );

    log.resize(3).await.unwrap();
    commit(&db.pool, &log, backlog(2000..4000)).await;
    commit(&db.pool, &log, numbered(100..200)).await;
    app.cold.expect(0..200).await;
    assert_eq!(handle.counts().records_done, 200);
    handle.resume_tenant("hot").unwrap();
    app.hot.expect(0..4000).await;
    committed(&log).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_live_seek_passes_committed_records_or_applies_them_again_through_the_inbox() {
    let db = database().await;
    procession_sql::migrate(&db.pool).await.unwrap();
    execute(&db.pool, "CREATE TABLE effects (n INT)").await;
    let log = PostgresLog::open(&db.pool, "orders").await.unwrap();
    let consumer = Inbox::new(db.pool.clone()).build(log.subscribe("billing")).await.unwrap();
    let handle = consumer.handle();
    handle.pause();
    tokio::spawn(consumer.run(|tx, turn| {
        Box::pin(async move {
            let insert = sqlx::query("INSERT INTO effects VALUES (convert_from($1, 'UTF8')::INT)");
            insert.bind(turn.payload()).execute(&mut **tx).await?;
            Ok(())
        })
    }));
    eventually("it has its partitions", async || handle.partitions().len() == 8).await;
    let effects = async |condition| {
        committed(&log).await;
        number(&db.pool, &format!("SELECT count(*) FROM effects WHERE {condition}")).await
    };

    // These may have no offsets yet. The open transaction's record does not exist at the time of the seek.
    let mut open = db.pool.begin().await.unwrap();
    log.send_in(&mut open, Record::new("late", "100")).await.unwrap();
    commit(&db.pool, &log, numbered(0..50)).await;
    assert!(handle.seek(SeekTo::Latest).execute().await.unwrap().is_complete());
    open.commit().await.unwrap();
    commit(&db.pool, &log, numbered(50..100)).await;
    handle.resume();
    assert_eq!((effects("n < 50").await, effects("n >= 50").await), (0, 51));

    assert!(handle.seek(SeekTo::Earliest).forget().execute().await.unwrap().is_complete());
    assert_eq!((effects("n < 50").await, effects("n >= 50").await), (50, 102));
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_relay_keeps_the_order_while_another_process_resizes_its_target() {
    let db = database().await;
    procession_sql::migrate(&db.pool).await.unwrap();
    let open = async || PostgresLog::open(&db.pool, "orders").partitions(2).await.unwrap();
    let (target, operator, outbox) = (open().await, open().await, Outbox::new("orders"));
    tokio::spawn(outbox.relay(db.pool.clone(), target).run());
    for (round, partitions) in (1..).zip([5, 1, 3]) {
        let mut transaction = db.pool.begin().await.unwrap();
        outbox
            .enqueue_all(&mut transaction, numbered(round * 100 - 100..round * 100))
            .await
            .unwrap();
        operator.resize(partitions).await.unwrap();
        transaction.commit().await.unwrap();
        let stored = async || operator.lag("billing").await.unwrap().iter().sum::<u64>();
        eventually("the relay has sent all", async || stored().await == u64::from(round) * 100)
            .await;
    }
    let seen = Seen::default();
    seen.consume(&operator);
    seen.expect(0..300).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn stored_controls_reach_an_idle_member_and_end_with_their_subscription() {
    let db = database().await;
    let open = async |name| PostgresLog::open(&db.pool, name).await.unwrap();
    let (log, app) = (open("orders").await, App::default());
    let first = app.start(log.subscribe("billing"), |_| ());
    let second = app.start(open("orders").await.subscribe("billing"), |_| ());
    let unrelated = app.start(open("refunds").await.subscribe("billing"), |_| ());
    let applies = async |count| second.stored_controls().unwrap().len() == count;
    let keys = [GroupKey::from("it's \"hot\"\\"), GroupKey::from(vec![0, 0xff])];
    for (count, key) in (1..).zip(&keys) {
        assert!(first.store_control(Control::PauseGroup(key.clone())).await.unwrap());
        eventually("the other member has the pause", async || applies(count).await).await;
    }
    first.store_control(Control::ResumeGroup(keys[1].clone())).await.unwrap();
    eventually("the other member has the resume", async || applies(1).await).await;
    assert_eq!(second.status().await.paused_groups, keys[..1]);
    unrelated.refresh_controls().await.unwrap();
    assert_eq!(unrelated.stored_controls(), Some(vec![]));

    for handle in [first, second, unrelated] {
        handle.shutdown().await;
    }
    assert_eq!(number(&db.pool, "SELECT count(*) FROM procession_log_controls").await, 1);
    log.remove_subscription("billing").await.unwrap();
    assert_eq!(number(&db.pool, "SELECT count(*) FROM procession_log_controls").await, 0);
}
