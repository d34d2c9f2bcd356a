//! `procession admin status`: the state of all replicas.

use std::collections::BTreeSet;

use procession::HealthProblem;
use procession_core::without_ids;
use serde_json::Value;

use super::answer::{age, items, key_name, logs, tenant_name, text, words};
use super::keys::{remedies, state};
use super::server::{Query, Server};
use super::{failed, tenants};
use crate::error::CliError;
use crate::output::phrases::count;
use crate::output::table::Side::{Left, Right};
use crate::output::table::Table;
use crate::output::{Output, json};

/// A turn that has run for less is not listed.
const LONG_TURN_SECONDS: f64 = 2.0;
const LONG_CALL_SECONDS: f64 = 30.0;
const KEYS_MAX: usize = 10;

/// Shows every consumer of the process, unless one is selected.
pub(super) fn run(server: &Server, out: Output) -> Result<(), CliError> {
    let first = server.get("subscription", Query::default())?;
    let names: Vec<_> = items(&first["consumers"]).iter().filter_map(Value::as_str).collect();
    if names.is_empty() {
        let outbox = server.command("outbox");
        return out.report(
            &first,
            &format!("the process has no consumer; for its outboxes, run: {outbox}\n"),
        );
    }
    if names.len() == 1 || server.consumer().is_some() {
        return out.report(&first, &describe(server, &first));
    }
    let mut texts = Vec::new();
    for name in names {
        let server = server.with_consumer(Some(name));
        let view = match first["consumer"] == name {
            true => first.clone(),
            false => server.get("subscription", Query::default())?,
        };
        texts.push(if out.is_json() { json::line(&view) } else { describe(&server, &view) });
    }
    out.print(&texts.join(if out.is_json() { "" } else { "\n" }))
}

fn describe(server: &Server, view: &Value) -> String {
    let keys = match join([keys(server, view), letters(server, view)]) {
        none if none.is_empty() => {
            let is_stopped = |it: &Value| it["state"] != "active";
            let other = if items(&view["tenants"]).iter().any(is_stopped) { " other" } else { "" };
            let scope = if view["complete"] == false { " in this incomplete view" } else { "" };
            format!("no{other} stuck key was found{scope}\n")
        }
        keys => keys,
    };
    join([summary(view), members(view), partitions(view), tenants(view), keys])
}

fn join(sections: impl IntoIterator<Item = String>) -> String {
    sections.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join("\n")
}

fn summary(view: &Value) -> String {
    let health = match (view["complete"] == false, view["health"]["ready"] == true) {
        (true, _) => "incomplete view",
        (false, true) => "ready",
        (false, false) => "not ready",
    };
    let partitions = items(&view["partitions"]);
    let lag = partitions.iter().filter_map(|it| it["lag"].as_u64()).fold(0, u64::saturating_add);
    let is_exact = view["complete"] != false && partitions.iter().all(|it| it["lag"].is_u64());
    let groups = [
        ("running", &["running"][..]),
        // For a worker or their tenant, for a time, for a pause or a breaker, and for an earlier partition.
        ("waiting", &["ready", "waiting", "deferred", "at_barrier"]),
        ("blocked", &["blocked"]),
        ("parked", &["parked"]),
    ];
    let groups = groups.map(|(label, fields)| {
        let counts = fields.iter().filter_map(|it| view["groups"][it].as_u64());
        format!("{} {label}", counts.fold(0, u64::saturating_add))
    });
    let mut lines = vec![format!(
        "subscription \"{}\": {health}; lag {}{lag}; keys: {}",
        text(&view["subscription"]),
        if is_exact { "" } else { "at least " },
        groups.join(", ")
    )];
    lines.extend(retrying(view));
    lines.extend(items(&view["slowdowns"]).iter().map(|it| format!("slowed: {}", text(it))));
    if let Some(turns) = view["usage"]["turns_max"].as_u64() {
        lines.push(format!("concurrency: {turns}"));
    }
    let [calls, turns] =
        ["bulk_calls", "bulk_turns"].map(|it| view["counters"][it].as_f64().unwrap_or_default());
    if calls > 0.0 {
        lines.push(format!("batches: {calls} calls, with {:.1} keys on average", turns / calls));
    }
    for (label, field) in [("warning", "warning"), ("circuit breaker", "circuit_error")] {
        if view[field].is_string() {
            lines.push(format!("{label}: {}", text(&view[field])));
        }
    }
    for (label, field) in [("paused keys", "paused_groups"), ("paused tenants", "paused_tenants")] {
        let name = if field == "paused_tenants" { tenant_name } else { key_name };
        let names: Vec<_> = items(&view[field]).iter().map(name).collect();
        if !names.is_empty() {
            lines.push(format!("{label}: {}", names.join(", ")));
        }
    }
    let stored = items(&view["controls"]).iter().filter(|it| it["kind"] == "limit_tenant");
    let names = Vec::from_iter(stored.map(|it| tenant_name(&it["name"]))).join(", ");
    if !names.is_empty() {
        lines.push(format!("tenants with stored limits: {names}"));
    }
    lines.join("\n") + "\n"
}

/// The number of retrying keys, and the most frequent error among those that failed last.
fn retrying(view: &Value) -> Option<String> {
    let errors = Vec::from_iter(items(&view["retrying"]).iter().map(|it| text(&it["last_error"])));
    let times =
        |error: &str| errors.iter().filter(|it| without_ids(it).eq(without_ids(error))).count();
    // Among equals, the last one is the maximum.
    let error = errors.iter().rev().max_by_key(|it| times(it))?;
    Some(format!(
        "retrying: {}; the error of {} of the last {}: {error}",
        count(view["groups"]["retrying"].as_u64()?, "key"),
        times(error),
        errors.len(),
    ))
}

fn members(view: &Value) -> String {
    let mut table =
        Table::new([("MEMBER", Left), ("ADDRESS", Left), ("PARTITIONS", Right), ("STATE", Left)]);
    for replica in items(&view["replicas"]) {
        let problem = |it: &Value| {
            let details = ["error", "cause", "remedy"].map(|field| &it[field]);
            match details.into_iter().find(|detail| !detail.is_null()) {
                Some(detail) => format!("{}: {}", words(&it["kind"]), text(detail)),
                None if it["kind"] == "session_lost" => {
                    format!("{}: {}", words(&it["kind"]), HealthProblem::SessionLost)
                }
                None => words(&it["kind"]),
            }
        };
        let problems: Vec<_> = items(&replica["health"]["problems"]).iter().map(problem).collect();
        let state = match (replica["state"] == "ok", replica["error"].is_null()) {
            (true, _) if problems.is_empty() => "ready".to_owned(),
            (true, _) => problems.join("; "),
            (false, true) => words(&replica["state"]),
            (false, false) => format!("{}: {}", words(&replica["state"]), text(&replica["error"])),
        };
        let member = &replica["member"];
        let owned = items(&view["partitions"]).iter().filter(|it| it["owner"] == *member).count();
        let owned = if member.is_null() { "-".to_owned() } else { owned.to_string() };
        table.row([text(member), text(&replica["address"]), owned, state], Vec::new());
    }
    table.print(None)
}

fn partitions(view: &Value) -> String {
    let [a, b, c, d] = ["PARTITION", "COMMITTED", "LAG", "OLDEST"].map(|head| (head, Right));
    let mut table = Table::new([("LOG", Left), a, ("OWNER", Left), b, c, d, ("", Left)]);
    for it in items(&view["partitions"]) {
        let mut notes: Vec<_> = ["paused", "blocked", "draining"]
            .into_iter()
            .filter(|flag| it[*flag] == true)
            .collect();
        if it["known"] == false {
            notes.push("its owner did not answer");
        }
        let [log, number, owner, committed, lag] =
            ["log", "partition", "owner", "committed", "lag"].map(|field| text(&it[field]));
        table.row(
            [log, number, owner, committed, lag, age(&it["oldest_age"]), notes.join(", ")],
            Vec::new(),
        );
    }
    table.print(None)
}

fn tenants(view: &Value) -> String {
    if items(&view["tenants"]).is_empty() {
        return String::new();
    }
    let mut table =
        Table::new([("TENANT", Left), ("KEYS", Right), ("RUNNING", Right), ("STATE", Left)]);
    for it in items(&view["tenants"]) {
        let [keys, running] = ["groups", "running"].map(|field| text(&it[field]));
        let cells = [tenant_name(&it["name"]), keys, running, tenants::state(it)];
        table.row(cells, tenants::details(it));
    }
    table.print(None)
}

/// The view only counts them. Their log has the keys and tenants, and is read only if there are any.
fn letters(server: &Server, view: &Value) -> String {
    let counts = items(&view["partitions"]).iter().filter_map(|it| it["dead_letters"].as_u64());
    let records = counts.fold(0, u64::saturating_add);
    if records == 0 {
        return String::new();
    }
    let line = |records: u64, totals: &Value, whose: &str, selector: &str| {
        if is_redriving(totals) {
            return format!(
                "{}{whose}; their redrive is in progress, or waits while they are paused\n",
                count(records, "dead letter")
            );
        }
        let command = server.command(&format!("redrive {selector}"));
        format!("{}{whose}; after fixing the cause: {command}\n", count(records, "dead letter"))
    };
    let query = Query::default().with("limit", KEYS_MAX);
    let listed = server.get("dead-letters", query).unwrap_or_default();
    let is_expired = |partition: &Value| partition["park_retention_percent"] == 100;
    if listed["total"] == 0 && items(&view["partitions"]).iter().any(is_expired) {
        return format!(
            "the park log's retention has deleted {}; see \"After parked records were lost\" in the manual\n",
            count(records, "parked record")
        );
    }
    let of_tenant = |it: &Value| {
        let whose = format!(" of tenant \"{}\"", tenant_name(&it["name"]));
        let records = it["dead_letters"].as_u64().unwrap_or_default();
        let line = line(records, it, &whose, &tenants::option(&it["name"]));
        format!("  {line}    last error: {}\n", text(&it["last_error"]))
    };
    let by_tenant: String =
        items(&listed["tenants"]).iter().take(KEYS_MAX).map(of_tenant).collect();
    let total = listed["total"].as_u64().unwrap_or_default();
    // The errors sum up the keys, so they are needed only if not all keys are listed.
    let errors = (total > KEYS_MAX as u64).then(|| failed::errors(&listed["errors"], total));
    let select = (total > 1 && listed["errors"].is_array() && !is_redriving(&listed)).then(|| {
        let command = server.command("redrive --dry-run --error TEXT");
        format!("to select keys by a part of their error: {command}\n")
    });
    let totals = select.unwrap_or_default() + &line(records, &listed, "", "--all") + &by_tenant;
    match errors.filter(|it| !it.is_empty()) {
        Some(errors) => join([failed::keys(&listed), errors + &totals]),
        None => failed::keys(&listed) + &totals,
    }
}

/// Whether a redrive covers all keys of these totals. An older server says that only of the keys that it lists.
fn is_redriving(totals: &Value) -> bool {
    let requested = items(&totals["groups"]).iter().filter(|it| it["redrive_requested"] == true);
    let listed =
        requested.filter_map(|it| it["dead_letters"].as_u64()).fold(0, u64::saturating_add);
    totals["dead_letters"] == totals["redriving"].as_u64().unwrap_or(listed)
}

/// The keys that run long or wait for more than a worker, oldest record first.
fn keys(server: &Server, view: &Value) -> String {
    // The table of tenants stands for the keys that wait with their whole tenant.
    let has_stopped_tenant = |group: &Value| {
        let tenant = items(&view["tenants"]).iter().find(|it| it["name"] == group["tenant"]);
        tenant.is_some_and(|it| it["state"] == group["state"] || it["postponed_for"].is_number())
    };
    let is_stuck = |it: &&Value| match it["state"].as_str().unwrap_or_default() {
        "postponed" | "paused" | "circuit_open" => !has_stopped_tenant(it),
        "running" => {
            it["state_age"].as_f64() >= Some(LONG_TURN_SECONDS) || it["attempts"].as_u64() > Some(1)
        }
        "sharing_call" => it["state_age"].as_f64() >= Some(LONG_CALL_SECONDS),
        "waiting_for_call" | "ready" => it["last_error"].is_string(),
        "idle" | "waiting" | "not_fetched" | "tenant_limit" => false,
        // Only a record from the future is this young in memory.
        "delayed" => it["head"]["age"].as_f64() == Some(0.0),
        _ => true,
    };
    let lists = [
        "handed_over",
        "blocked",
        "retrying",
        "slowest",
        "oldest",
        "at_barrier",
        "most_backlogged",
    ];
    let mut stuck: Vec<_> =
        lists.iter().flat_map(|list| items(&view[*list])).filter(is_stuck).collect();
    let mut seen = BTreeSet::new();
    stuck.retain(|it| seen.insert(["log", "partition", "key"].map(|field| it[field].to_string())));
    // In the order of a partition, a record is listed under its key and again without one.
    let place =
        |it: &Value| [&it["log"], &it["partition"], &it["head"]["offset"]].map(Value::to_string);
    let keyed: BTreeSet<_> =
        stuck.iter().copied().filter(|it| !it["key"].is_null()).map(place).collect();
    stuck.retain(|it| !it["key"].is_null() || it["head"].is_null() || !keyed.contains(&place(it)));
    if stuck.is_empty() {
        return String::new();
    }
    let head_age = |it: &Value| it["head"]["age"].as_f64().unwrap_or_default();
    stuck.sort_by(|a, b| head_age(b).total_cmp(&head_age(a)));
    let [a, b, c, d] = ["PARTITION", "OFFSET", "RECORDS", "ATTEMPTS"].map(|head| (head, Right));
    let mut table = Table::new([("STUCK KEY", Left), ("OWNER", Left), a, b, c, d, ("STATE", Left)]);
    let names_log = logs(&view["partitions"]).len() > 1;
    for it in stuck.iter().take(KEYS_MAX) {
        let [owner, partition, records, attempts] =
            ["owner", "partition", "records", "attempts"].map(|field| text(&it[field]));
        let error = it["last_error"]
            .is_string()
            .then(|| format!("last error: {}", text(&it["last_error"])));
        let offset = text(&it["head"]["offset"]);
        table.row(
            [key_name(&it["key"]), owner, partition, offset, records, attempts, state(it)],
            error.into_iter().chain(remedies(server, it, names_log)).collect(),
        );
    }
    let more = stuck.len().saturating_sub(KEYS_MAX) as u64;
    let more = (more > 0).then(|| format!("--json lists {}\n", count(more, "more key")));
    table.print(None) + &more.unwrap_or_default()
}
