//! Explains a key with the answers of its owners.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Value, json};

use super::call::{Call, respond};
use super::directory::Forwarded;
use super::replica::{describe_silent, items};

/// An owner may have to search its log.
const EXPLAIN_WITHIN: Duration = Duration::from_secs(5);

pub(super) async fn explain(call: &Call<'_>) -> Response {
    let here = call.run_here(None).await;
    if here.status.is_client_error() {
        return respond(here.status, here.body);
    }
    let own = items(&here.body["groups"]);
    let elsewhere = own.iter().filter(|it| is_elsewhere(it));
    let partitions = elsewhere.filter_map(|it| it["partition"].as_u64()?.try_into().ok()).collect();
    // A key that is idle here can wait in another partition, if its producer has another partitioner.
    let is_found = here.is_ok() && !own.iter().any(|it| is_elsewhere(it) || it["state"] == "idle");
    let forwarded =
        Forwarded { partitions: here.is_ok().then_some(partitions), ..Forwarded::default() };
    let mut replicas = vec![here];
    if !is_found {
        replicas.extend(call.ask_peers(forwarded, EXPLAIN_WITHIN).await);
    }
    if !replicas.iter().any(|it| it.is_ok()) {
        let here = replicas.swap_remove(0);
        return respond(here.status, here.body);
    }

    let mut all = Vec::from_iter(replicas.iter().flat_map(|it| items(&it.body["groups"])));
    if call.has_peers {
        all.sort_by_key(|it| (is_elsewhere(it), it["state"] == "idle"));
    }
    let mut groups: Vec<&Value> = Vec::new();
    for group in all {
        let is_same = |it: &&Value| ["log", "partition"].iter().all(|name| it[name] == group[name]);
        if !groups.iter().any(is_same) {
            groups.push(group);
        }
    }
    let mut body = json!({"groups": groups, "complete": true});
    if let Some(group) = groups.iter().find(|it| is_elsewhere(it)) {
        let silent = describe_silent(&replicas);
        let warning = match (group["owner"].as_str(), call.has_peers) {
            (None, _) => "no owner of the key is known now; repeat the request, or use `procession explain`, which reads the logs".to_owned(),
            (Some(owner), false) => {
                format!(
                    "the member {owner} owns the key; ask it, or configure `Admin::peers` or `--admin-peer`"
                )
            }
            (Some(owner), true) if silent.is_empty() => {
                format!("the key's owner {owner} is not among the peers, or is handing it over")
            }
            (Some(owner), true) => format!("the key's owner {owner} did not answer: {silent}"),
        };
        (body["complete"], body["warning"]) = (json!(false), json!(warning));
    }
    if call.has_peers {
        body["replicas"] = json!(replicas);
    }
    respond(StatusCode::OK, body)
}

fn is_elsewhere(group: &Value) -> bool {
    group["state"] == "not_owned"
}
