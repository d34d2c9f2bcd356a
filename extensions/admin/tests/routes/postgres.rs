//! The routes on a log and a park log in PostgreSQL.

use procession_core::{Policy, Record};
use procession_memory::MemoryLog;
use procession_postgres::PostgresLog;
use serde_json::json;

use crate::support::{App, BEARER, block_on, wait_until};

#[test]
#[ignore = "needs scripts/postgres"]
fn a_postgres_log_is_shown_explained_redriven_and_sought() {
    let (server, id) = (std::env::var("PROCESSION_POSTGRES").unwrap(), fastrand::u64(..));
    let open = |name: &str| {
        let options = PostgresLog::connect(&format!("{server}?log={name}{id}")).partitions(1);
        block_on(options.into_future()).unwrap()
    };
    let (log, name) = (open("%3Cb%3E'%22"), format!("o'); --\"%s\\é{id}"));
    let builder = log.subscribe(&*name).member_name("host-1");
    let app = App::start(&MemoryLog::new(1), builder.on_exhausted(Policy::park(open("parked"))));
    let client = app.serve();
    for (key, payload) in [("a", "bad"), ("a", "2"), ("b", "3")] {
        block_on(log.producer().send(Record::new(key, payload))).unwrap();
    }
    app.wait_for_dead_letters(2);
    app.wait_for_handled(&["3"]);

    assert_eq!(client.get("/").status, 200);
    assert_eq!(client.get("/health/ready").ok()["ok"], true);
    wait_until(|| client.get("/api/status").ok()["partitions"][0]["lag"] == 0);
    let status = client.get("/api/status").ok();
    assert_eq!(
        json!([
            status["subscription"],
            status["partitions"][0]["log"],
            status["members"][0]["name"]
        ]),
        json!([name, format!("<b>'\"{id}"), "host-1"])
    );
    let explained = client.request("GET", "/api/explain?key=a&payload=true", &[BEARER]).ok();
    let group = &explained["groups"][0];
    assert_eq!([&group["state"], &group["head"]["record"]["payload"]], ["parked", "bad"]);
    assert_eq!(client.get("/api/dead-letters").ok()["groups"][0]["dead_letters"], 2);

    app.fix();
    client.post("/api/redrive?key=a").ok();
    app.wait_for_handled(&["3", "bad", "2"]);
    app.wait_for_dead_letters(0);
    assert_eq!(client.post("/api/seek?to=2&execute=true").ok()["complete"], true);
    app.wait_for_handled(&["3", "bad", "2", "3"]);
}
