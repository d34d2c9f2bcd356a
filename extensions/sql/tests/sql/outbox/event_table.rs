//! The ordered handler only inserts, and workers do the slow I/O in version order.

use std::sync::{Arc, Mutex};

use procession_core::{EVENT_ID_HEADER, Failure, Turn};
use procession_memory::MemoryLog;
use procession_sql::{Inbox, Outbox};
use tokio::sync::Semaphore;

use super::logs::*;

crate::on_each_database! {
    tests {
        async fn workers_do_slow_io_in_version_order_while_the_handler_only_inserts() {
            let (db, events, jobs) = (test_db().await, MemoryLog::new(2), MemoryLog::new(2));
            let outbox = orders(&db.pool).await;
            sqlx::query("CREATE TABLE events (name TEXT, version BIGINT)").execute(&db.pool).await.unwrap();
            for record in records("a1 b1 a2 a2 b2 a3 b3") {
                let id = text(&record).to_owned();
                events.producer().send(record.with_header(EVENT_ID_HEADER, id)).await.unwrap();
            }
            let inbox = Inbox::new(db.pool.clone());
            let accept = inbox.run(events.subscribe("accept").until_end(), |tx, turn| Box::pin(async move {
                let record = &turn.record().record;
                let version = Outbox::new("orders").enqueue(tx, record.clone()).await?;
                let insert = sqlx::query("INSERT INTO events VALUES ($1, $2)");
                insert.bind(text(record)).bind(version as i64).execute(&mut **tx).await?;
                Ok(())
            }));

            // The service hangs for key "a", and fails once for "b2".
            let (service, calls) = (Arc::new(Semaphore::new(0)), Arc::new(Mutex::new(Vec::new())));
            let shared = (Arc::clone(&service), Arc::clone(&calls));
            let worker = jobs.subscribe("work").build().unwrap();
            let handle = worker.handle();
            let work = tokio::spawn(worker.run(move |turn: Turn| {
                let (service, calls) = shared.clone();
                async move {
                    let record = &turn.record().record;
                    match (text(record), turn.attempt()) {
                        ("a1", _) => drop(service.acquire().await),
                        ("b2", 1) => return Err(Failure::transient("the service is busy")),
                        _ => {}
                    }
                    calls.lock().unwrap().push(format!("{}={}", text(record), sequence(record)));
                    Ok(())
                }
            }));
            let calls = || calls.lock().unwrap().join(" ");

            let scenario = async {
                accept.await.unwrap();
                let stored = sqlx::query_scalar("SELECT name || '=' || version FROM events ORDER BY 1");
                let stored: Vec<String> = stored.fetch_all(&db.pool).await.unwrap();
                assert_eq!(stored.join(" "), "a1=1 a2=2 a3=3 b1=1 b2=2 b3=3");
                until(|| async { calls() == "b1=1 b2=2 b3=3" }).await;
                service.add_permits(1);
                until(|| async { calls() == "b1=1 b2=2 b3=3 a1=1 a2=2 a3=3" }).await;
            };
            outbox.relay(db.pool.clone(), jobs.clone()).run_until(Box::pin(scenario)).await.unwrap();
            handle.request_shutdown();
            assert_eq!(work.await.unwrap().unwrap().turns_failed, 1);
        }
    }
}
