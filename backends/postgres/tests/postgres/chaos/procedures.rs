//! The deployment procedures of the guide, under traffic. Each test runs the guide's own commands.
//!
//! `PROCESSION_POSTGRES_NEW_BIN` is the folder of the version to upgrade to, `PROCESSION_DUMP_SECONDS` the length of
//! a slow dump, and `PROCESSION_FAILOVERS` the number of asynchronous failovers.

use procession_core::Log;
use procession_postgres::PostgresLog;
use sqlx::PgPool;

use super::run::{Run, SEND, SENT};
use super::workers::TABLES;
use crate::support::{Proxy, Server, eventually, execute, guide, number, payloads, send_numbered};

const TABLES_OF_PROCESSION: &str = "pg_class WHERE relkind = 'r' AND relname ~ '^procession'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_busy_log_runs_no_ddl_and_takes_no_exclusive_lock() {
    let server = Server::start();
    let mut run = Run::start(&server.url).await;
    let monitor = "CREATE SEQUENCE commands;
        CREATE FUNCTION count_command() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM nextval('commands'); END $$;
        CREATE EVENT TRIGGER count_command ON ddl_command_start EXECUTE FUNCTION count_command()";
    execute(&run.pool, monitor).await;
    let start = wal_position(&run.pool).await;

    let other = PostgresLog::open(&run.pool, "other").await.unwrap();
    // Enough that vacuum would truncate the tables, with values that are stored out of line.
    let large = "SELECT procession_send('other', n::TEXT, (SELECT string_agg(md5(m::TEXT), '') FROM generate_series(1, 200) m))
        FROM generate_series(1, 500) n";
    execute(&run.pool, large).await;
    other.resize(3).await.unwrap();
    execute(
        &run.pool,
        "SELECT procession_log_drop('other'); UPDATE procession_log_sweeps SET time_ms = 0",
    )
    .await;
    let blocking = format!(
        "SELECT count(*) FROM pg_locks WHERE relation IN (SELECT oid FROM {TABLES_OF_PROCESSION}) AND locktype = 'relation'
        AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')"
    );
    let (pool, oldest) = (run.pool.clone(), "SELECT min(segment) FROM procession_log_segments");
    run.wait(async || {
        assert_eq!(number(&pool, &blocking).await, 0);
        number(&pool, oldest).await > 1
    })
    .await;
    run.finish().await;
    execute(&pool, "VACUUM").await;

    let commands = "SELECT count(pg_sequence_last_value('commands'))";
    assert_eq!(number(&pool, commands).await, 0);
    assert_eq!(exclusive_locks(&server, &pool, &start).await, 0);
    execute(&pool, "ALTER TABLE procession_log_records ADD noticed INT").await;
    assert_eq!(number(&pool, commands).await, 1);
    assert_eq!(exclusive_locks(&server, &pool, &start).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn dumps_of_the_primary_and_of_a_standby_finish_and_restore_over_the_database() {
    let (server, [back_up, restore, _]) = (Server::start(), guide("Restore PostgreSQL"));
    let mut run = Run::start(&server.url).await;
    execute(&run.pool, "ALTER SYSTEM SET hot_standby_feedback = on").await;
    let standby = server.replicate();
    let feedback = "SELECT count(backend_xmin) FROM pg_stat_replication";
    eventually("the standby reports", async || number(&run.pool, feedback).await == 1).await;
    run.advance(50).await;
    // It keeps its snapshot and its locks while the pipe is full.
    server.run(&format!(
        "pg_dump {standby} | (sleep ${{PROCESSION_DUMP_SECONDS:-1}}; cat >/dev/null)"
    ));
    server.run(&format!("{back_up} rm -r backup; DATABASE={standby}; {back_up}"));
    run.pass_segment().await;

    run.stop().await;
    server.run(&restore);
    Run::resume(&server.url).await.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn running_processes_continue_after_pg_upgrade() {
    let (server, [upgrade]) = (Server::start(), guide("Upgrade with pg_upgrade"));
    let mut run = Run::start(&server.url).await;
    run.advance(50).await;
    server.run(&format!(
        r#"OLD_BIN=$(dirname "$(command -v pg_ctl)") OLD_DATA=data NEW_DATA=replica
        NEW_BIN=${{PROCESSION_POSTGRES_NEW_BIN:-$OLD_BIN}}
        show() {{ psql -At "$DATABASE" -c "SHOW $1"; }}
        "$NEW_BIN/initdb" -D replica -U postgres -A trust -E UTF8 --no-locale --no-sync
        [ "$(show data_checksums)" = on ] || "$NEW_BIN/pg_checksums" --no-sync --disable replica || true
        for name in port listen_addresses unix_socket_directories; do
            echo "$name = '$(show $name)'" >>replica/postgresql.conf
        done
        {upgrade}"#
    ));
    run.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_move_by_logical_replication_keeps_staged_records_and_progress() {
    let [subscribe, switch] = guide("Upgrade by logical replication");
    let (old, new) = (Server::start(), Server::start_newer());
    old.run("psql $DATABASE -c 'ALTER SYSTEM SET wal_level = logical'");
    old.restart();
    let mut run = Run::start(&old.url).await;
    run.advance(50).await;
    let urls = format!("OLD={} NEW={}", old.url, new.url);
    new.run(&format!("{urls}; {subscribe}"));
    run.pass_segment().await;

    run.stop().await;
    // No reader runs between these sends to the old server and those to the new one.
    let send = format!("psql $DATABASE -c \"{SEND}\"");
    old.run(&send);
    new.run(&format!("{urls}; {switch}"));
    new.run(&format!(
        "pg_dump --data-only --table='*_position_seq' {} | psql -v ON_ERROR_STOP=1 $DATABASE; {send}",
        old.url
    ));
    Run::resume(&new.url).await.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn running_processes_continue_after_a_synchronous_failover() {
    let (server, [synchronise, promote]) = (Server::start(), guide("Fail over PostgreSQL"));
    let (proxy, standby) = (Proxy::start(&server.url).await, server.replicate());
    server.run(&format!("STANDBY={standby}\n{synchronise}"));
    let mut run = Run::start(&proxy.url).await;
    run.advance(100).await;
    let acknowledged = number(&run.pool, SENT).await;
    server.run(&format!("pg_ctl -D data -m immediate stop; STANDBY={standby}; {promote}"));
    assert!(number(&PgPool::connect(&standby).await.unwrap(), SENT).await >= acknowledged);
    proxy.point_at(&standby);
    run.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn a_logical_subscriber_does_not_confirm_sends_for_the_standby() {
    let [synchronise, promote] = guide("Fail over PostgreSQL");
    let (server, subscriber) = (Server::start(), Server::start());
    server.run("psql $DATABASE -c 'ALTER SYSTEM SET wal_level = logical'");
    server.restart();
    let pool = PgPool::connect(&server.url).await.unwrap();
    PostgresLog::open(&pool, "orders").await.unwrap();
    execute(&pool, "CREATE PUBLICATION analytics").await;
    subscriber.run(&format!(
        r#"psql $DATABASE -c "CREATE SUBSCRIPTION analytics CONNECTION '{}' PUBLICATION analytics""#,
        server.url
    ));
    let standby = server.replicate();
    server.run(&format!("STANDBY={standby}\n{synchronise}"));
    let synchronous = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'";
    eventually("it is synchronous", async || number(&pool, synchronous).await == 1).await;
    // The checkpointer tells other sessions to wait, once it has read the setting.
    execute(&pool, "CHECKPOINT").await;
    server.run("pg_ctl -D replica -m fast stop");

    let sender = pool.clone();
    let send = tokio::spawn(async move { execute(&sender, &send_numbered(0..100)).await });
    let waits = "SELECT count(*) FROM pg_stat_activity, pg_stat_replication r
        WHERE wait_event = 'SyncRep' AND query ~ 'procession_send'
            AND r.application_name = 'analytics' AND flush_lsn >= pg_current_wal_flush_lsn() AND sync_state = 'async'";
    let is_decided = async || send.is_finished() || number(&pool, waits).await == 1;
    eventually("the subscriber has confirmed the commit", is_decided).await;
    assert!(!send.is_finished(), "the send was acknowledged without the standby");
    server.run("pg_ctl -D replica -l replica.log restart");
    send.await.unwrap();
    server.run(&format!("pg_ctl -D data -m immediate stop; STANDBY={standby}; {promote}"));
    let log = PostgresLog::connect(&format!("{standby}?log=orders")).await.unwrap();
    assert_eq!(payloads(&log).await.len(), 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn an_asynchronous_failover_applies_exactly_the_records_that_survive_it() {
    let [_, promote] = guide("Fail over PostgreSQL");
    let failovers = std::env::var("PROCESSION_FAILOVERS").map_or(1, |it| it.parse().unwrap());
    for _ in 0..failovers {
        let server = Server::start();
        let (proxy, url) = (Proxy::start(&server.url).await, server.replicate());
        let (mut run, standby) =
            (Run::start(&proxy.url).await, PgPool::connect(&url).await.unwrap());
        run.advance(30).await;
        execute(&standby, "ALTER SYSTEM SET primary_conninfo = ''").await;
        execute(&standby, "SELECT pg_reload_conf()").await;
        let receivers = "SELECT count(*) FROM pg_stat_wal_receiver";
        eventually("replication stops", async || number(&standby, receivers).await == 0).await;
        run.advance(30).await;
        let acknowledged = number(&run.pool, SENT).await;
        server.run(&format!("STANDBY={url}; {promote}"));
        assert!(number(&standby, SENT).await < acknowledged, "the failover has lost nothing");
        // The address moves at once, so that no lease ends first.
        proxy.point_at(&url);
        server.run("pg_ctl -D data -m immediate stop");
        run.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres --pgbouncer"]
async fn a_role_with_least_privilege_works_in_its_schema_through_pgbouncer() {
    let [create_roles, grant] = guide("Use least privilege");
    let (server, bouncer) = Server::start_with_pgbouncer();
    server.run(&create_roles);
    let migrator =
        PgPool::connect(&server.url.replacen("postgres@", "migrator@", 1)).await.unwrap();
    procession_postgres::migrate(&migrator).await.unwrap();
    procession_sql::migrate(&migrator).await.unwrap();
    server.run(&grant);
    server.run(&format!(
        "psql $DATABASE -c '{TABLES}; GRANT ALL ON sent, applied TO app; GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO app'"
    ));
    let mut run = Run::resume(&bouncer.replacen("postgres@", "app@", 1)).await;
    let oldest = "SELECT min(segment) FROM procession_log_segments";
    run.wait(async || number(&migrator, oldest).await > 1).await;
    run.finish().await;
}

async fn wal_position(pool: &PgPool) -> String {
    // The message ends a record, and its commit writes it.
    let sql = "SELECT pg_logical_emit_message(true, 'test', '')::TEXT";
    sqlx::query_scalar(sql).fetch_one(pool).await.unwrap()
}

/// The number of tables that were locked since `start`. Each such lock is logged for standbys, however short it is.
async fn exclusive_locks(server: &Server, pool: &PgPool, start: &str) -> i64 {
    let end = wal_position(pool).await;
    let records = server.run(&format!("pg_waldump -p data -r Standby -s {start} -e {end}"));
    let locks = records.lines().filter(|it| it.contains("desc: LOCK "));
    let tables =
        locks.flat_map(|it| it.split(" rel ").skip(1)).filter_map(|it| it.split(' ').next());
    let tables = tables.collect::<Vec<_>>().join(",");
    let sql = format!(
        "SELECT count(*) FROM {TABLES_OF_PROCESSION} AND ARRAY[oid, reltoastrelid] && '{{{tables}}}'"
    );
    number(pool, &sql).await
}
