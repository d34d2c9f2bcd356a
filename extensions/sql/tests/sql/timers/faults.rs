//! Clock steps, resizes, seeks and processes of an earlier release, with timers pending.

use std::time::Duration;

use procession_core::{EVENT_ID_HEADER, Log, Record, SeekTo};
use procession_sql::OUTBOX_SEQUENCE_HEADER;

use super::shop::*;
use crate::inbox::fixtures::*;
use crate::outbox::logs::{commit, payloads, read_all, until};

/// The clock of PostgreSQL sessions that have `public` before `pg_catalog` on their search path.
const STEPPED_CLOCK: &str = "CREATE TABLE step AS SELECT 0 AS hours;
    CREATE FUNCTION clock_timestamp() RETURNS TIMESTAMPTZ LANGUAGE sql
    AS 'SELECT pg_catalog.clock_timestamp() + make_interval(hours => hours) FROM step'";

/// Steps the clock back by two hours, and then forward by three, under a running relay.
async fn check_clock_steps<DB: App>(shop: &Shop<DB>, step: fn(i64) -> String) {
    let arrived = async |all: &str| until(|| async { payloads(&shop.log).await == all }).await;
    shop.set("soon", Duration::from_millis(200), plain("soon")).await;
    shop.set("later", HOUR / 2, plain("later")).await;
    let due = shop.set("last", 2 * HOUR, plain("last")).await;
    let scenario = async {
        // It is due after `soon` would have been.
        shop.set("probe", Duration::from_millis(250), plain("probe")).await;
        arrived("probe").await;
        execute(&shop.pool, &step(3)).await;
        arrived("probe soon later").await;
        execute(&shop.pool, &step(-1)).await;
        commit(&shop.outbox, &shop.pool, [plain("ordinary")]).await;
        arrived("probe soon later ordinary").await;
    };
    execute(&shop.pool, &step(-2)).await;
    let relay = shop.outbox.relay(shop.pool.clone(), shop.log.clone());
    relay.run_until(Box::pin(scenario)).await.unwrap();
    // A timer that has fired is delivered, although the clock is before its time again.
    assert_eq!(shop.consume().await, "probe soon later ordinary");
    let left = shop.timers.list(&shop.pool, "k").await.unwrap();
    assert_eq!((left.len(), left[0].due, left[0].has_fired), (1, due, false));
}

/// SQLite's clock cannot be replaced in SQL, so the stored times move the other way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_steps_neither_fire_a_timer_early_nor_lose_or_repeat_one_on_sqlite() {
    let db = crate::support::sqlite().await;
    let step = |hours| {
        let update = |table| {
            format!("UPDATE procession_{table} SET due_at_ms = due_at_ms - {hours} * 3600000;")
        };
        ["timers", "outbox_scheduled"].map(update).concat()
    };
    check_clock_steps(&Shop::new(&db.pool).await, step).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn clock_steps_neither_fire_a_timer_early_nor_lose_or_repeat_one_on_postgres() {
    let db = crate::support::postgres().await;
    let mut shop = Shop::new(&db.pool).await;
    execute(&db.pool, STEPPED_CLOCK).await;
    let url = format!("{}?options=-c search_path=public,pg_catalog", db.url);
    shop.pool = sqlx::PgPool::connect(&url).await.unwrap();
    check_clock_steps(&shop, |hours| format!("UPDATE step SET hours = hours + {hours}")).await;
}

crate::on_each_database! {
    tests {
        async fn timers_follow_their_keys_through_a_resize() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            let orders = |payload, step| (0..16).step_by(step).map(move |n| Record::new(format!("k{n}"), payload));
            send(&shop.log, orders("placed", 1)).await;
            shop.consume().await;
            // The payments are in the old partition, and the timers in the new ones.
            send(&shop.log, orders("paid", 2)).await;
            shop.log.resize(4).await.unwrap();
            assert_eq!(shop.fire().await, 16);
            assert_eq!(shop.consume().await.matches("expired").count(), 8);
            assert_eq!(Db::column(&db.pool, "SELECT name FROM procession_timers").await, [""; 0]);
        }

        async fn a_seek_keeps_pending_timers_and_repeats_none() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            let seek = |to| shop.log.offsets("s").seek(to);
            shop.set("pending", HOUR, plain("pending")).await;
            shop.set("t", PAST, plain("rang")).await;
            shop.fire().await;
            assert_eq!(shop.consume().await, "rang");
            shop.inbox.seek(&seek(SeekTo::Earliest)).await.unwrap();
            assert_eq!(shop.consume().await, "rang");

            // A timer whose record is passed stays listed, and a seek back delivers it.
            shop.set("t", PAST, plain("passed")).await;
            shop.fire().await;
            seek(SeekTo::Latest).execute().await.unwrap();
            assert_eq!((shop.consume().await, shop.list("k").await), ("rang".into(), "t! pending".into()));
            seek(SeekTo::Earliest).execute().await.unwrap();
            assert_eq!((shop.consume().await, shop.list("k").await), ("rang passed".into(), "pending".into()));
        }

        async fn a_replay_sets_a_timer_again_and_its_payment_cancels_it_again() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            send(&shop.log, [plain("placed")]).await;
            shop.consume().await;
            send(&shop.log, [plain("paid")]).await;
            shop.fire().await;
            shop.consume().await;
            shop.inbox.seek(&shop.log.offsets("s").seek(SeekTo::Earliest)).await.unwrap();
            assert_eq!((shop.consume().await, shop.fire().await), ("placed paid placed paid".into(), 0));
        }

        /// A log can still have such a record.
        async fn a_timer_fires_although_a_relay_of_an_earlier_release_numbered_it() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            shop.set("t", PAST, plain("rang")).await;
            shop.fire().await;
            let record = read_all(&shop.log).await.remove(0).with_header(OUTBOX_SEQUENCE_HEADER, "-1");
            drain(&shop.inbox, once(&log_of([record]).await)).await;
            assert_eq!(shop.effects().await, "rang");
        }

        async fn the_database_refuses_the_mark_that_an_inbox_of_an_earlier_release_stores_for_a_timer() {
            let db = test_db().await;
            let shop = Shop::new(&db.pool).await;
            shop.set("t", PAST, plain("rang")).await;
            commit(&shop.outbox, &db.pool, [plain("ordinary")]).await;
            shop.fire().await;
            let mut errors = Vec::new();
            for record in read_all(&shop.log).await {
                let mark = "INSERT INTO procession_inbox (subscription, id, log_id, partition_id, applied_offset, last_offset, seen_at_ms)
                    VALUES ('old', $1, $1, 0, 0, 0, 0)";
                let id = [b"e", record.headers().get(EVENT_ID_HEADER).unwrap()].concat();
                let error = sqlx::query(mark).bind(id).execute(&db.pool).await.err();
                errors.push(error.map(|it| it.to_string().contains("cannot deliver timers; upgrade")));
            }
            assert_eq!(errors, [None, Some(true)]);
        }
    }
}
