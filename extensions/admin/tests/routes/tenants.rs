//! Tenants and blocked partitions.

use procession_core::{Budget, ConsumerBuilder, Policy, TenantLimits};
use procession_memory::MemoryLog;
use serde_json::json;

use crate::support::{App, wait_until};

fn with_tenants(log: &MemoryLog) -> ConsumerBuilder {
    log.subscribe("billing").tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
}

#[test]
fn a_tenant_is_found_among_many_and_without_records_if_it_has_a_pause_or_limits() {
    let log = MemoryLog::new(1);
    let builder = with_tenants(&log).tenant_limits_of("limited", TenantLimits::new().weight(3));
    let app = App::start(&log, builder.on_exhausted(Policy::Block));
    let client = app.serve();
    let find = |name: &str| client.get(&format!("/api/tenant?tenant={name}")).ok();
    (0..20).for_each(|number| app.send(format!("t{number}/1"), "bad"));
    wait_until(|| app.handle.counts().groups_blocked == 20);
    (0..20).for_each(|number| assert_eq!(find(&format!("t{number}"))["groups"], 1));
    assert_eq!(find("limited")["limits"]["weight"], 3);
    assert_eq!([&find("idle")["known"], &find("idle")["complete"]], [false, true]);

    let pause = |name: &str| client.post(&format!("/api/pause?tenant={name}")).ok();
    let idle = pause("idle");
    assert_eq!([&idle["changed"], &idle["known"]], [true, false]);
    assert!(idle["notes"].to_string().contains("the tenant is unknown"), "{idle}");
    assert_eq!(find("idle")["state"], "paused");
    assert_eq!([&pause("t1")["known"], &pause("limited")["known"]], [true, true]);
    assert_eq!(client.request("GET", "/api/tenant?tenant=t1", &["Host: a.test"]).status, 403);
}

#[test]
fn dead_letters_are_listed_redriven_and_discarded_by_tenant() {
    let log = MemoryLog::new(1);
    let app = App::start(&log, with_tenants(&log).on_exhausted(Policy::park(MemoryLog::new(1))));
    let client = app.serve();
    for (key, payload) in [("a&b/1", "bad 1"), ("a&b/1", "2"), ("c/1", "bad"), ("d/1", "bad")] {
        app.send(key, payload);
    }
    app.wait_for_dead_letters(4);
    let listed = client.get("/api/dead-letters?tenant=a%26b").ok();
    assert_eq!([&listed["total"], &listed["dead_letters"]], [1, 2]);
    assert_eq!(listed["groups"][0]["tenant"], "a&b");
    let error = &listed["groups"][0]["last_error"];
    let totals =
        json!({"name": "a&b", "groups": 1, "dead_letters": 2, "redriving": 0, "last_error": error});
    assert_eq!(listed["tenants"][0], totals);
    assert_eq!(client.get("/api/dead-letters?key=c/1").ok()["dead_letters"], 1);
    let found = client.get("/api/tenant?tenant=c").ok();
    assert_eq!(json!([found["known"], found["letters"]["dead_letters"]]), json!([true, 1]));

    app.fix();
    client.post("/api/redrive?tenant=a").refused(404, "the tenant has no unfinished");
    client.post("/api/discard?tenant=c&all=true").refused(400, "set one of");
    assert_eq!(client.post("/api/discard?tenant=c").ok()["dead_letters"], 1);
    assert_eq!(client.post("/api/redrive?tenant=a%26b").ok()["dead_letters"], 2);
    app.wait_for_dead_letters(1);
    app.wait_for_handled(&["bad 1", "2"]);
    // The status counts a redrive before the park log has its result.
    wait_until(|| client.get("/api/dead-letters").ok()["total"] == 1);
    assert_eq!(client.get("/api/dead-letters").ok()["groups"][0]["key"], "d/1");
}

#[test]
fn only_the_newest_record_of_a_parked_key_is_redriven_on_request() {
    let app = App::parking();
    let client = app.serve();
    ["bad", "2", "3"].into_iter().for_each(|payload| app.send("a", payload));
    app.wait_for_dead_letters(3);
    client.post("/api/redrive?all=true&newest=true").refused(400, "needs a `key`");
    client.post("/api/discard?key=a&newest=true").refused(400, "only to a redrive");
    assert_eq!(client.post("/api/redrive?key=a&newest=true").ok()["dropped"], 2);
    app.wait_for_dead_letters(0);
    app.wait_for_handled(&["3"]);
}

#[test]
fn a_paused_tenant_holds_only_its_own_keys() {
    for (selector, name, key) in
        [("tenant=a", "a", "a/1"), ("tenant_hex=61", "a", "a/1"), ("tenant=", "", "plain")]
    {
        let log = MemoryLog::new(1);
        let app = App::start(&log, with_tenants(&log));
        let (client, pause) = (app.serve(), format!("/api/pause?{selector}"));
        assert_eq!(client.request("POST", &pause, &[]).status, 401);
        for changed in [true, false] {
            assert_eq!(client.post(&pause).ok()["changed"], changed);
        }
        app.send(key, "held");
        app.send("b/1", "free");
        app.wait_for_handled(&["free"]);
        let group = &client.get(&format!("/api/explain?key={key}")).ok()["groups"][0];
        assert_eq!([&group["state"], &group["tenant"]], ["paused", name]);
        let status = client.get("/api/status").ok();
        assert_eq!(
            [&status["tenants"][0]["state"], &status["tenants"][0]["name"]],
            ["paused", name]
        );
        assert_eq!(status["paused_tenants"], json!([name]));
        assert_eq!(client.post(&format!("/api/resume?{selector}")).ok()["changed"], true);
        app.wait_for_handled(&["free", "held"]);
    }
}

#[test]
fn an_unclear_tenant_pauses_nothing() {
    let app = App::parking();
    let client = app.serve();
    for (selector, error) in [
        ("tenant=a", "no tenants"),
        ("tenant=a&key=a", "either a key"),
        ("tenant=a&partition=0", "either a key"),
        ("tenant=a&tenant_hex=61", "only one of `tenant`"),
        ("tenant=%ff", "use `tenant_hex`"),
    ] {
        client.post(&format!("/api/pause?{selector}")).refused(400, error);
    }
    assert!(!app.handle.is_paused());
    for action in ["redrive?", "discard?", "limit?weight=2&"] {
        client.post(&format!("/api/{action}tenant=a")).refused(400, "no tenants");
    }
    client.get("/api/tenant?tenant=a").refused(400, "no tenants");
}

#[test]
fn a_blocked_partition_is_listed_with_its_remedy_and_the_member_stays_ready() {
    let log = MemoryLog::new(1);
    let builder = log.subscribe("billing").on_exhausted(Policy::Block).isolated_groups_max(1);
    let app = App::start(&log, builder.budget(Budget::new(1_000, 1 << 20)));
    let client = app.serve();
    (0..6_000).for_each(|number| app.send((number % 3).to_string(), "bad"));
    wait_until(|| client.get("/api/status").ok()["partitions"][0]["blocked"] == true);
    let problem = &client.get("/health/ready").ok()["problems"][0];
    assert_eq!(problem["kind"], "partitions_blocked");
    assert!(problem["reason"].as_str().unwrap().contains("progress_overflow"), "{problem}");
}
