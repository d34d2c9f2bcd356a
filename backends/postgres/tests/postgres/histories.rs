//! A failover loses the last writes, and the member hears of it late.
//!
//! One key has the records 0 to 5. The successor has all of them, but only what the member did for 0 and 1. The member
//! has also finished 2, and continues with 3 on the successor while its renewals wait.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use procession_core::{
    BoxFuture, Budget, Failure, Log, Offset, Output, Partition, Policy, Position, Record, Turn,
    Want,
};
use procession_postgres::PostgresLog;
use procession_sql::{Inbox, Outbox};
use procession_testkit::hooked::Hooked;
use sqlx::PgPool;
use tokio::sync::watch;

use crate::support::{
    Proxy, Server, Tagging, commit, eventually, execute, number, payloads, read_all,
};

const RESTORES: &str = "SELECT count(*) FROM procession_log_restores";

#[derive(Clone, Copy)]
enum Successor {
    Promoted,
    /// A copy of the data directory has the same timeline, like the standby of some hosted services.
    Copy,
}

struct Failover {
    server: Server,
    proxy: Proxy,
    pool: PgPool,
    log: PostgresLog,
    /// The records below this may run.
    limit: watch::Sender<u32>,
}

impl Failover {
    async fn start() -> Self {
        let server = Server::start();
        let proxy = Proxy::start(&server.url).await;
        let pool = PgPool::connect(&proxy.url).await.unwrap();
        procession_sql::migrate(&pool).await.unwrap();
        execute(&pool, "CREATE TABLE applied (position BIGSERIAL, n BIGINT)").await;
        let log = open(&pool, "orders").await;
        commit(&pool, &log, (0..6).map(|n| Record::new("key", n.to_string())).collect()).await;
        Self { server, proxy, pool, log, limit: watch::Sender::new(2) }
    }

    /// For a handler: waits until the turn may run, and returns its number.
    fn gate(&self) -> impl Fn(&Turn) -> BoxFuture<'static, u32> + use<> {
        let limit = self.limit.subscribe();
        move |turn| {
            let n = std::str::from_utf8(turn.payload()).unwrap().parse().unwrap();
            let mut limit = limit.clone();
            Box::pin(async move { limit.wait_for(|it| n < *it).await.map(|_| n).unwrap() })
        }
    }

    async fn finished(&self, count: i64) {
        let finished = "SELECT coalesce(sum(next), 0)::BIGINT FROM procession_log_progress";
        eventually("they are committed", async || number(&self.pool, finished).await == count)
            .await;
    }

    /// Counts the records from this offset on.
    async fn read_from(&self, offset: u64) -> usize {
        let (partition, from, max) = (Partition::new(0), Offset::new(offset), Budget::MAX);
        self.log.read(&[Want { partition, from, max }], max).await.unwrap()[0].records.len()
    }

    /// Starts a second primary, which lacks all later writes, and logs its statements.
    async fn fork(&self, successor: Successor) -> (String, PgPool) {
        execute(&self.pool, "ALTER SYSTEM SET log_statement = 'all'").await;
        let url = match successor {
            Successor::Promoted => self.server.replicate(),
            Successor::Copy => self.server.copy(),
        };
        let pool = PgPool::connect(&url).await.unwrap();
        execute(&pool, "SELECT pg_promote() WHERE pg_is_in_recovery()").await;
        (url, pool)
    }

    /// With `lost`, a record is sent that only the old primary has. The renewals wait until the successor has logged
    /// `sign`.
    async fn run(&self, successor: Successor, lost: Option<Record>, sign: &str) {
        self.finished(2).await;
        let (url, new) = self.fork(successor).await;
        self.limit.send_replace(3);
        self.finished(3).await;
        if let Some(record) = lost {
            commit(&self.pool, &self.log, vec![record]).await;
            self.log.ends(Position::End).await.unwrap();
        }
        let mut renewals = new.begin().await.unwrap();
        sqlx::raw_sql("LOCK procession_log_members").execute(&mut *renewals).await.unwrap();
        self.proxy.point_at(&url);
        self.server.crash();
        self.limit.send_replace(u32::MAX);
        let search = format!("grep -cE '{sign}' replica.log || true");
        eventually("the member writes", async || self.server.run(&search) != "0").await;
        renewals.rollback().await.unwrap();
        let is_done = async || self.log.lag("billing").await.unwrap() == [0];
        eventually("all is committed", is_done).await;
    }
}

async fn open(pool: &PgPool, name: &str) -> PostgresLog {
    PostgresLog::open(pool, name).partitions(1).lease(Duration::from_secs(8)).await.unwrap()
}

async fn is_tagged(log: &PostgresLog) -> bool {
    read_all(log).await.iter().all(|(_, it)| it.headers().get("tag").is_some())
}

fn lost() -> Option<Record> {
    Some(Record::new("key", "99"))
}

async fn inbox_applies_in_order(successor: Successor, lost: Option<Record>, is_grouped: bool) {
    let it = Failover::start().await;
    let (mut inbox, gate) = (Inbox::new(it.pool.clone()), it.gate());
    if is_grouped {
        inbox = inbox.group_commit(Duration::from_millis(20));
    }
    let consumer = inbox.build(it.log.subscribe("billing")).await.unwrap();
    let consumer = tokio::spawn(consumer.run(move |transaction, turn| {
        let n = gate(&turn);
        Box::pin(async move {
            let insert =
                sqlx::query("INSERT INTO applied (n) VALUES ($1)").bind(i64::from(n.await));
            Ok(insert.execute(&mut **transaction).await.map(drop)?)
        })
    }));
    it.run(successor, lost, "procession_inbox_mark").await;
    let applied = sqlx::query_scalar::<_, i64>("SELECT n FROM applied ORDER BY position");
    assert_eq!(applied.fetch_all(&it.pool).await.unwrap(), [0, 1, 2, 3, 4, 5]);
    assert!(!consumer.is_finished(), "{:?}", consumer.await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn an_inbox_applies_nothing_that_it_read_before_a_promotion() {
    inbox_applies_in_order(Successor::Promoted, lost(), false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn an_inbox_stays_in_order_if_only_the_start_time_shows_the_failover() {
    inbox_applies_in_order(Successor::Copy, None, true).await;
}

async fn outputs_stay_in_order<L: Log + 'static>(
    successor: Successor,
    wrap: fn(PostgresLog) -> L,
    tags: bool,
) {
    let it = Failover::start().await;
    let (copies, gate) = (open(&it.pool, "copies").await, it.gate());
    let output = Output::new(wrap(copies.clone()));
    let builder = it.log.subscribe("billing").output(&output);
    tokio::spawn(builder.run(move |turn| {
        let (n, output) = (gate(&turn), output.clone());
        async move { turn.emit(&output, Record::new("key", n.await.to_string())) }
    }));
    it.run(successor, lost(), "procession_log_append").await;
    assert_eq!(payloads(&copies).await, ["0", "1", "2", "3", "4", "5"]);
    assert_eq!(is_tagged(&copies).await, tags);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn no_output_of_a_lost_history_is_stored_after_a_promotion() {
    outputs_stay_in_order(Successor::Promoted, |log| log, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn no_output_of_a_lost_history_is_stored_in_a_restored_copy() {
    outputs_stay_in_order(Successor::Copy, |log| log, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn fenced_outputs_pass_through_the_wrapper_of_their_log() {
    outputs_stay_in_order(Successor::Promoted, Tagging, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn outputs_are_fenced_through_a_wrapper_that_has_only_the_required_methods() {
    outputs_stay_in_order(Successor::Promoted, Hooked::new, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn no_record_of_a_lost_history_is_parked() {
    let it = Failover::start().await;
    let (parked, gate) = (open(&it.pool, "parked").await, it.gate());
    let builder = it.log.subscribe("billing").on_exhausted(Policy::park(parked.clone()));
    let handled = Arc::<Mutex<Vec<u32>>>::default();
    let noted = Arc::clone(&handled);
    tokio::spawn(builder.run(move |turn| {
        let (n, noted) = (gate(&turn), Arc::clone(&noted));
        async move {
            let n = n.await;
            if n > 2 {
                return Err(Failure::permanent("refused"));
            }
            noted.lock().unwrap().push(n);
            Ok(())
        }
    }));
    it.run(Successor::Promoted, lost(), "procession_log_append").await;
    assert_eq!(*handled.lock().unwrap(), [0, 1, 2, 2]);
    let mut letters = payloads(&parked).await;
    letters.retain(|it| it.parse::<u32>().is_ok());
    assert_eq!(letters, ["3", "4", "5"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_relay_deletes_no_row_whose_record_a_failover_has_lost() {
    relay_loses_nothing(|log| log, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_relay_keeps_its_fence_through_a_wrapper_that_forwards_pinned() {
    relay_loses_nothing(Tagging, true).await;
}

async fn relay_loses_nothing<L: Log + 'static>(wrap: fn(PostgresLog) -> L, tags: bool) {
    let it = Failover::start().await;
    let (target, outbox) = (open(&it.pool, "published").await, Outbox::new("orders"));
    let mut transaction = it.pool.begin().await.unwrap();
    let records = (0..3).map(|n| Record::new("key", n.to_string()));
    outbox.enqueue_all(&mut transaction, records).await.unwrap();
    transaction.commit().await.unwrap();
    let (url, new) = it.fork(Successor::Copy).await;

    // The relay publishes on the old primary, and its delete waits there.
    let mut rows = it.pool.begin().await.unwrap();
    sqlx::raw_sql("SELECT FROM procession_outbox FOR UPDATE").execute(&mut *rows).await.unwrap();
    tokio::spawn(outbox.relay(it.pool.clone(), wrap(target.clone())).run());
    let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    eventually("the delete waits", async || number(&it.pool, waiting).await > 0).await;
    it.proxy.point_at(&url);
    it.server.crash();
    let left = "SELECT count(*) FROM procession_outbox";
    eventually("the outbox is empty", async || number(&new, left).await == 0).await;
    assert_eq!(payloads(&target).await, ["0", "1", "2"]);
    assert_eq!(is_tagged(&target).await, tags);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_restored_copy_is_noticed_after_producers_have_refilled_it() {
    let it = Failover::start().await;
    it.log.ends(Position::End).await.unwrap();
    let (url, new) = it.fork(Successor::Copy).await;
    it.log.producer().send(Record::new("key", "lost")).await.unwrap();
    it.log.ends(Position::End).await.unwrap();
    let other = open(&new, "orders").await;
    for _ in 0..5 {
        other.producer().send(Record::new("key", "new")).await.unwrap();
    }
    assert_eq!(number(&new, RESTORES).await, 0);
    it.proxy.point_at(&url);
    it.server.crash();
    for log in [&it.log, &other] {
        log.ends(Position::End).await.unwrap();
        assert_eq!(number(&new, RESTORES).await, 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_restored_copy_is_noticed_if_the_last_read_has_returned_a_lost_record() {
    let it = Failover::start().await;
    it.log.ends(Position::End).await.unwrap();
    assert_eq!(it.read_from(0).await, 6);
    let (url, new) = it.fork(Successor::Copy).await;
    let old = PgPool::connect(&it.server.url).await.unwrap();
    it.log.producer().send(Record::new("key", "lost")).await.unwrap();
    assert_eq!(it.read_from(6).await, 1);
    // This is quicker than a crash, so it precedes the handle's next check for records.
    it.proxy.point_at(&url);
    let others = "backend_type = 'client backend' AND pid <> pg_backend_pid()";
    execute(
        &old,
        &format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}"),
    )
    .await;
    it.server.crash();
    it.log.ends(Position::End).await.unwrap();
    assert_eq!(number(&new, RESTORES).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_restored_copy_is_noticed_although_another_session_has_the_lock_of_its_log() {
    let it = Failover::start().await;
    it.log.ends(Position::End).await.unwrap();
    assert_eq!(it.read_from(0).await, 6);
    let (url, new) = it.fork(Successor::Copy).await;
    it.log.producer().send(Record::new("key", "lost")).await.unwrap();
    it.log.ends(Position::End).await.unwrap();
    let tick = "SELECT procession_log_tick(id) FROM procession_logs";
    execute(&new, tick).await;
    let mut lock = new.begin().await.unwrap();
    sqlx::raw_sql(tick).execute(&mut *lock).await.unwrap();
    it.proxy.point_at(&url);
    it.server.crash();
    let search = "grep -c procession_log_try_poll replica.log || true";
    eventually("the handle checks for records", async || it.server.run(search) != "0").await;
    lock.rollback().await.unwrap();
    it.log.ends(Position::End).await.unwrap();
    assert_eq!(number(&new, RESTORES).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn no_offset_is_used_twice_on_a_service_that_hides_its_timeline() {
    let without_wal_functions = "REVOKE EXECUTE ON FUNCTION pg_walfile_name FROM PUBLIC";
    let neon = "ALTER ROLE app SET neon.timeline_id = 'restored'";
    for (before, after) in [(without_wal_functions, ""), ("", neon)] {
        let server = Server::start();
        let owner = PgPool::connect(&server.url).await.unwrap();
        execute(
            &owner,
            &format!("CREATE ROLE app LOGIN; GRANT ALL ON SCHEMA public TO app; {before}"),
        )
        .await;
        let send = async |url: &str| {
            let pool = PgPool::connect(&url.replacen("postgres@", "app@", 1)).await.unwrap();
            let log = open(&pool, "orders").await;
            log.producer().send(Record::new("key", "")).await.unwrap().offset
        };
        send(&server.url).await;
        let copy = server.copy();
        let lost = send(&server.url).await;
        execute(&PgPool::connect(&copy).await.unwrap(), after).await;
        assert!(send(&copy).await > lost, "{before}{after}");
    }
}
