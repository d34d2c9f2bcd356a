//! Pause, resume, release, redrive and discard.

use std::sync::mpsc;
use std::time::Duration;

use procession_core::{CleanupPolicy, Headers, Offset, Partition, Policy, Record};
use procession_memory::MemoryLog;
use procession_testkit::hooked::Hooked;
use serde_json::json;

use crate::support::{App, Client, TOKEN, block_on, wait_until};

#[test]
fn a_pause_holds_records_until_its_resume() {
    for (selector, paused) in [
        ("", "/health/problems/0/kind"),
        ("?partition=0", "/partitions/0/paused"),
        ("?key=a", "/paused_groups/0"),
        ("?key_hex=61", "/paused_groups/0"),
    ] {
        let app = App::parking();
        let client = app.serve();
        for changed in [true, false] {
            assert_eq!(client.post(&format!("/api/pause{selector}")).ok()["changed"], changed);
        }
        assert!(client.get("/api/status").ok().pointer(paused).is_some_and(|it| it != false));
        assert_eq!(app.handle.is_paused(), selector.is_empty());
        app.send("a", "1");
        wait_until(|| client.get("/api/explain?key=a").ok()["groups"][0]["state"] == "paused");
        app.wait_for_handled(&[]);
        assert_eq!(client.post(&format!("/api/resume{selector}")).ok()["changed"], true);
        app.wait_for_handled(&["1"]);
    }
}

#[test]
fn a_partition_of_one_of_several_logs_needs_the_name_of_its_log() {
    let [orders, refunds] = ["orders", "refunds"]
        .map(|name| MemoryLog::builder().name(name).partitions(1).build().unwrap());
    let app = App::start(&orders, orders.subscribe("billing").log(refunds));
    wait_until(|| app.handle.partitions().len() == 2);
    let client = app.serve();
    client.post("/api/pause?partition=0").refused(400, "set `log`");
    client.post("/api/pause?partition=0&log=refunds").ok();
    let partitions = &client.get("/api/status").ok()["partitions"];
    assert_eq!([&partitions[0]["paused"], &partitions[1]["paused"]], [false, true]);
}

#[test]
fn an_unclear_selection_changes_nothing() {
    let app = App::parking();
    let client = app.serve();
    app.send("a", "bad");
    app.wait_for_dead_letters(1);
    for (target, status, error) in [
        ("pause?kye=a", 400, "unknown field `kye`"),
        ("pause?key=a&partition=0", 400, "either a key"),
        ("pause?log=orders", 400, "either a key"),
        ("pause?partition=-1", 400, "partition"),
        ("pause?partition=7", 404, "does not own partition 7"),
        ("release", 400, "set `key`"),
        ("redrive?key=b", 404, "no unfinished dead letters"),
        ("redrive?error=", 400, "the error text is empty"),
        ("discard?all=true&error=+", 400, "the error text is empty"),
        ("discard?error=timeout", 404, "no selected key has an error that contains"),
        ("discard?all=true&error=timeout", 404, "no selected key has an error that contains"),
        ("discard?key=b&error=account", 404, "no selected key has an error that contains"),
        ("discard", 400, "set one of"),
        ("discard?key=a&all=true", 400, "set one of"),
        ("discard?key=a&partition=1", 404, "no unfinished dead letters"),
    ] {
        client.post(&format!("/api/{target}")).refused(status, error);
    }
    assert!(!app.handle.is_paused());
    assert_eq!(client.get("/api/dead-letters").ok()["total"], 1);
}

#[test]
fn a_release_retries_a_blocked_group() {
    let app = App::with(Policy::Block);
    let client = app.serve();
    app.send("a", "bad");
    app.send("a", "2");
    wait_until(|| app.handle.counts().groups_blocked == 1);
    app.fix();
    assert_eq!(client.post("/api/release?key=a").ok()["changed"], true);
    app.wait_for_handled(&["bad", "2"]);
    assert_eq!(client.post("/api/release?key=a").ok()["changed"], false);
}

#[test]
fn a_release_reorders_a_held_group_only_on_request() {
    for policy in [Policy::park, Policy::cascade] {
        let app = App::with(policy(MemoryLog::new(1)));
        let client = app.serve();
        app.send("a", "bad");
        app.wait_for_dead_letters(1);
        client.post("/api/release?key=a").refused(409, "reorder=true");
        assert_eq!(client.post("/api/release?key=a&reorder=true").ok()["changed"], true);
        wait_until(|| client.get("/api/status").ok()["groups"]["parked"] == 0);
        app.send("a", "2");
        app.wait_for_handled(&["2"]);
        assert_eq!(client.get("/api/dead-letters").ok()["groups"][0]["kind"], "dead");
    }
}

#[test]
fn a_redrive_runs_the_parked_records_in_order() {
    let app = App::parking();
    let client = app.serve();
    for (key, payload) in [(&[0xff][..], "bad"), (&[0xff], "2"), (b"other", "bad too")] {
        app.send(key, payload);
    }
    app.wait_for_dead_letters(3);
    app.fix();
    assert_eq!(
        client.post("/api/redrive?key_hex=ff").ok(),
        json!({"groups": 1, "dead_letters": 2})
    );
    app.wait_for_handled(&["bad", "2"]);
    app.wait_for_dead_letters(1);
    // Requests read the park log, which records a result after the consumer's status shows it.
    wait_until(|| client.get("/api/dead-letters").ok()["total"] == 1);
    assert_eq!(client.post("/api/redrive?all=true").ok(), json!({"groups": 1, "dead_letters": 1}));
    app.wait_for_handled(&["bad", "2", "bad too"]);
    app.wait_for_dead_letters(0);
    wait_until(|| client.get("/api/dead-letters").ok()["total"] == 0);
    assert_eq!(client.post("/api/redrive?all=true").ok()["groups"], 0);
}

#[test]
fn hundreds_of_groups_are_redriven_by_one_request() {
    let app = App::parking();
    let client = app.serve();
    (0..300).for_each(|key| app.send(key.to_string(), "bad"));
    app.wait_for_dead_letters(300);
    app.fix();
    assert_eq!(client.post("/api/redrive?all=true").ok()["groups"], 300);
    app.wait_for_handled(&["bad"; 300]);
}

#[test]
fn records_without_a_key_can_be_redriven() {
    let app = App::parking();
    let client = app.serve();
    app.send_record(Record::from_parts(None, Some("bad".into()), Headers::default(), None));
    app.wait_for_dead_letters(1);
    app.fix();
    client.post("/api/redrive?keyless=true").ok();
    app.wait_for_handled(&["bad"]);
}

#[test]
fn a_discard_spares_another_subscription_in_the_same_park_log() {
    let (log, parked) = (MemoryLog::new(1), MemoryLog::new(1));
    let [billing, audit] = ["billing", "audit"].map(|name| {
        App::start(&log, log.subscribe(name).on_exhausted(Policy::park(parked.clone())))
    });
    billing.send("a", "bad");
    billing.wait_for_dead_letters(1);
    audit.wait_for_dead_letters(1);
    assert_eq!(
        billing.serve().post("/api/discard?key=a").ok(),
        json!({"groups": 1, "dead_letters": 1})
    );
    billing.wait_for_dead_letters(0);
    assert_eq!(audit.serve().get("/api/dead-letters").ok()["total"], 1);
    billing.send("a", "2");
    billing.wait_for_handled(&["2"]);
    audit.wait_for_dead_letters(2);
    assert_eq!(block_on(billing.handle.letters()[0].discard_all()).unwrap(), 0);
    assert_eq!(block_on(audit.handle.letters()[0].discard_all()).unwrap(), 2);
}

#[test]
fn an_action_is_reported_without_the_token() {
    let (app, (report, reported)) = (App::parking(), mpsc::channel());
    let admin =
        app.admin().token(TOKEN).on_action(move |line| report.send(line.to_owned()).unwrap());
    assert!(!format!("{admin:?}").contains(TOKEN));
    let client = Client::serve(admin);
    client.request("POST", "/api/pause", &[]).refused(401, "needs the token");
    client.post("/api/pause?key=a%1B").ok();
    assert_eq!(Vec::from_iter(reported.try_iter()), ["admin action: pause key=a%1B"]);
}

#[test]
fn two_consumers_that_share_a_name_and_a_park_log_act_only_on_their_own_records() {
    let parked = MemoryLog::new(1);
    let [orders, refunds] = [(); 2].map(|()| {
        let log = MemoryLog::new(1);
        App::start(&log, log.subscribe("billing").on_exhausted(Policy::park(parked.clone())))
    });
    let client = Client::serve(orders.admin().consumer(refunds.handle.clone()).token(TOKEN));
    let letters = || orders.handle.letters().remove(0);
    refunds.send("a", "bad refund");
    refunds.wait_for_dead_letters(1);

    let discards: [&dyn Fn() -> u64; 4] = [
        &|| {
            client.post("/api/discard?consumer=billing&key=a").ok()["dead_letters"]
                .as_u64()
                .unwrap()
        },
        &|| {
            client.post("/api/discard?consumer=billing&all=true").ok()["dead_letters"]
                .as_u64()
                .unwrap()
        },
        &|| block_on(letters().discard("a")).unwrap(),
        &|| block_on(letters().discard_all()).unwrap(),
    ];
    for discard in discards {
        orders.send("a", "bad order");
        orders.wait_for_dead_letters(1);
        assert_eq!(block_on(letters().show("a")).unwrap().len(), 1);
        assert_eq!(discard(), 1);
        orders.wait_for_dead_letters(0);
    }

    refunds.fix();
    client.post("/api/redrive?consumer=billing&key=a").refused(404, "no unfinished dead letters");
    client.post("/api/redrive?consumer=billing.2&key=a").ok();
    refunds.wait_for_handled(&["bad refund"]);
}

#[test]
fn a_redrive_of_all_keys_is_refused_if_their_records_have_expired() {
    let parked = MemoryLog::new(1);
    let mut cleanup = CleanupPolicy::default();
    cleanup.retain_for = Some(Duration::from_millis(1));
    cleanup.park_retention = cleanup.retain_for;
    let app = App::with(Policy::park(Hooked::new(parked.clone()).with_cleanup_policy(cleanup)));
    let client = app.serve();
    assert_eq!(client.post("/api/redrive?all=true").ok()["dead_letters"], 0);
    app.send("a", "bad");
    wait_until(|| client.get("/api/status").ok()["partitions"][0]["park_retention_percent"] == 100);
    parked.trim(Partition::new(0), Offset::new(u64::MAX)).unwrap();
    client.post("/api/redrive?all=true").refused(409, "keys are still held");
}
