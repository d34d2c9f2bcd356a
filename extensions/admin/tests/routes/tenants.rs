//! Tenants and blocked partitions.

use procession_core::{Budget, Policy};
use procession_memory::MemoryLog;
use serde_json::json;

use crate::support::{App, wait_until};

#[test]
fn a_paused_tenant_holds_only_its_own_keys() {
    for (selector, name, key) in
        [("tenant=a", "a", "a/1"), ("tenant_hex=61", "a", "a/1"), ("tenant=", "", "plain")]
    {
        let log = MemoryLog::new(1);
        let builder = log
            .subscribe("billing")
            .tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()));
        let app = App::start(&log, builder);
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
