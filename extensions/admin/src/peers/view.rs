//! Merges the status of all replicas into that of the subscription.
//!
//! It works on JSON, so that a peer of another version may have more or fewer fields.

use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Value, json};

use super::call::{Call, respond};
use super::replica::{Replica, add_missing, describe_silent, items};

const COUNTS: [&str; 4] = ["counters", "usage", "groups", "tenant_counts"];
/// The lists of groups, each with the field that ranks them.
const GROUPS: [(&str, &str); 7] = [
    ("hottest", "/records_per_second"),
    ("slowest", "/state_age"),
    ("most_backlogged", "/records"),
    ("oldest", "/head/age"),
    ("retrying", "/attempts"),
    ("blocked", "/state_age"),
    ("at_barrier", "/state_age"),
];
/// A tenant shows the first of these states that it has in any member.
const TENANT_STATES: [&str; 4] = ["circuit_open", "paused", "limited", "active"];

pub(super) async fn subscription(call: &Call<'_>) -> Response {
    let (here, peers) = tokio::join!(call.run_here(None), call.find_peers());
    if !here.is_ok() {
        return respond(here.status, here.body);
    }
    respond(StatusCode::OK, merge(here, peers, call.has_peers))
}

fn merge(here: Replica, peers: Vec<Replica>, has_peers: bool) -> Value {
    let mut view = here.body.clone();
    let mut replicas = Vec::from_iter([here].into_iter().chain(peers));
    let first = |field: &str, is_set: fn(&Value) -> bool| {
        replicas.iter().map(|it| &it.body[field]).find(|it| is_set(it)).cloned()
    };
    let members = first("members", |it| !items(it).is_empty()).unwrap_or_else(|| json!([]));
    view["circuit_error"] = json!(first("circuit_error", Value::is_string));
    view["slowdowns"] = json!(slowdowns(&replicas));
    view["health"] = health(&replicas);
    for field in COUNTS {
        replicas.iter().skip(1).for_each(|it| add_counts(&mut view[field], &it.body[field]));
    }
    for (field, rank) in GROUPS {
        let mut groups = joined(&replicas, field, "owner");
        let is_first = |it: &Value| field == "most_backlogged" && it["isolated"] == true;
        let rank = |it: &Value| it.pointer(rank).and_then(Value::as_f64).unwrap_or_default();
        groups.sort_by(|a, b| is_first(b).cmp(&is_first(a)).then(rank(b).total_cmp(&rank(a))));
        view[field] = json!(groups);
    }
    for field in ["paused_groups", "paused_tenants"] {
        let mut names = Vec::from_iter(replicas.iter().flat_map(|it| items(&it.body[field])));
        names.sort_by_cached_key(ToString::to_string);
        names.dedup();
        view[field] = json!(names);
    }
    view["workers"] = json!(joined(&replicas, "workers", "member"));
    view["tenants"] = json!(tenants(&replicas));
    view["partitions"] = json!(partitions(&replicas, &members));
    view["handed_over"] = json!(handed_over(&replicas, items(&view["partitions"])));

    add_missing(&mut replicas, &members);
    let has_joined = !replicas.iter().all(is_joining);
    let is_complete = has_joined && replicas.iter().all(Replica::is_ok);
    if !has_joined {
        view["warning"] = json!(
            "no replica in this view has joined the subscription, so its lag and parked keys are unknown; \
             `procession status LOG` and `procession parked list` read them from the logs"
        );
    } else if !is_complete && has_peers {
        view["warning"] = json!(format!("the view lacks {}", describe_silent(&replicas)));
        view["health"]["ready"] = json!(false);
    } else if !is_complete {
        let others = Vec::from_iter(replicas.iter().skip(1).map(Replica::name)).join(", ");
        view["warning"] = json!(format!(
            "the view lacks {others}; configure `Admin::peers` or `--admin-peer`; after a kill, wait for that membership to expire"
        ));
    }
    view["replicas"] = replicas.iter().map(describe).collect();
    (view["members"], view["complete"]) = (members, json!(is_complete));
    view["peers"] = json!(has_peers);
    view
}

/// Whether it has no assignment. With HTTP push, that also holds after it has left because its service is down.
fn is_joining(replica: &Replica) -> bool {
    items(&replica.body["health"]["problems"]).iter().any(|it| it["kind"] == "joining")
}

/// The objects of a list in all replicas, each with its member's name in the field `label`.
fn joined(replicas: &[Replica], field: &str, label: &str) -> Vec<Value> {
    let mut all = Vec::new();
    for replica in replicas {
        let mut objects = items(&replica.body[field]).to_vec();
        objects.retain(Value::is_object);
        objects.iter_mut().for_each(|it| it[label] = json!(replica.member));
        all.extend(objects);
    }
    all
}

/// With several replicas, each entry names its member.
fn slowdowns(replicas: &[Replica]) -> Vec<String> {
    let mut all = Vec::new();
    for Replica { body, .. } in replicas {
        let member = body["member"].as_str().filter(|_| replicas.len() > 1);
        let prefix = member.map(|name| format!("{name}: ")).unwrap_or_default();
        all.extend(
            items(&body["slowdowns"])
                .iter()
                .filter_map(Value::as_str)
                .map(|it| format!("{prefix}{it}")),
        );
    }
    all
}

fn health(replicas: &[Replica]) -> Value {
    let answered = || replicas.iter().filter(|it| it.is_ok());
    let all = |field: &str| answered().all(|it| it.body["health"][field] == true);
    let mut problems = Vec::new();
    for replica in answered() {
        for mut problem in items(&replica.body["health"]["problems"]).iter().cloned() {
            if let Some(fields) = problem.as_object_mut() {
                fields.insert("member".to_owned(), json!(replica.member));
                problems.push(problem);
            }
        }
    }
    json!({"live": all("live"), "ready": all("ready"), "problems": problems})
}

/// Adds the integers of an object to those of another.
fn add_counts(total: &mut Value, more: &Value) {
    for (name, count) in total.as_object_mut().into_iter().flatten() {
        if let (Some(a), Some(b)) = (count.as_u64(), more[name].as_u64()) {
            *count = json!(a.saturating_add(b));
        }
    }
}

/// Counts add up, and limits do not: each is per member, or shared by all. `members` says how many list the tenant.
pub(super) fn tenants(replicas: &[Replica]) -> Vec<Value> {
    let urgency = |it: &Value| TENANT_STATES.iter().position(|state| it["state"] == *state);
    let mut tenants: Vec<Value> = Vec::new();
    let listed = replicas.iter().flat_map(|it| items(&it.body["tenants"]));
    for mut tenant in listed.filter(|it| it["limits"].is_object()).cloned() {
        tenant["members"] = json!(1);
        let Some(total) = tenants.iter_mut().find(|it| it["name"] == tenant["name"]) else {
            tenants.push(tenant);
            continue;
        };
        if urgency(&tenant) < urgency(total) {
            std::mem::swap(total, &mut tenant);
        }
        add_counts(total, &tenant);
        if tenant["limits"] != total["limits"] || tenant["limits_differ"] == true {
            total["limits_differ"] = json!(true);
        }
        if tenant["postponed_for"].as_f64() > total["postponed_for"].as_f64() {
            total["postponed_for"] = tenant["postponed_for"].take();
        }
    }
    tenants.sort_by_key(urgency);
    tenants
}

/// Those that their owners describe, and as unknown the others that the membership lists.
fn partitions(replicas: &[Replica], members: &Value) -> Vec<Value> {
    let id = |it: &Value| (it["log"].as_str().map(str::to_owned), it["partition"].as_u64());
    let mut all = joined(replicas, "partitions", "owner");
    all.iter_mut().for_each(|it| it["known"] = json!(true));
    for member in items(members) {
        all.extend(items(&member["owned"]).iter().map(|it| {
            json!({"log": it["log"], "partition": it["partition"], "owner": member["name"], "known": false})
        }));
    }
    // During a handoff, two replicas can describe a partition. The sort is stable, and the first entry stays.
    all.sort_by_cached_key(|it| (id(it), std::cmp::Reverse(it["epoch"].as_u64())));
    all.dedup_by_key(|it| id(it));
    all
}

/// The longest turn first. The member that runs a turn and the owner of its partition both list it.
fn handed_over(replicas: &[Replica], partitions: &[Value]) -> Vec<Value> {
    let listed = replicas.iter().flat_map(|it| items(&it.body["handed_over"]));
    let mut groups = Vec::from_iter(listed.filter(|it| it.is_object()).cloned());
    let id = |it: &Value| ["log", "partition", "key"].map(|field| it[field].to_string());
    // Only the owner knows the key's other records.
    groups.sort_by_cached_key(|it| (id(it), it["owner"].is_null()));
    groups.dedup_by_key(|it| id(it));
    for group in groups.iter_mut().filter(|it| it["owner"].is_null()) {
        let is_its = |it: &&Value| ["log", "partition"].iter().all(|name| it[name] == group[name]);
        group["owner"] = json!(partitions.iter().find(is_its).map(|it| &it["owner"]));
    }
    let age = |it: &Value| it["state_age"].as_f64().unwrap_or_default();
    groups.sort_by(|a, b| age(b).total_cmp(&age(a)));
    groups
}

fn describe(replica: &Replica) -> Value {
    let mut entry = json!(replica);
    if replica.is_ok() {
        for field in ["health", "counters", "usage"] {
            entry[field] = replica.body[field].clone();
        }
    }
    entry
}
