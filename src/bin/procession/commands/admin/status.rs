//! `procession admin status`: the state of all replicas.

use std::thread;
use std::time::Duration;

use procession::admin::messages::{
    self, Backlog, GroupCounts, ReplicaState, ReplicaStatus, Tenant, View,
};
use procession::status::{HealthProblem, TenantState};
use procession_core::without_ids;

use super::answer::{Answer, age, join, text, total};
use super::server::{Query, Server};
use super::{stuck, tenants};
use crate::error::CliError;
use crate::output::phrases::count;
use crate::output::table::Side::{Left, Right};
use crate::output::table::Table;
use crate::output::{Output, json, names};

const SECOND_REQUEST_AFTER: Duration = Duration::from_millis(1500);

/// Shows every consumer of the process, unless one is selected.
pub(super) fn run(server: &Server, out: Output) -> Result<(), CliError> {
    let first = view(server, out)?;
    let names = &first.status.process.consumers;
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
        let view = match first.status.consumer == *name {
            true => first.clone(),
            false => view(&server, out)?,
        };
        texts.push(if out.is_json() { json::line(&view) } else { describe(&server, &view) });
    }
    out.print(&texts.join(if out.is_json() { "" } else { "\n" }))
}

/// The server needs two requests to tell how fast a backlog falls. JSON is printed at once, because a script repeats it.
fn view(server: &Server, out: Output) -> Result<Answer<View>, CliError> {
    let first: Answer<View> = server.get("subscription", Query::default())?;
    let is_working = first.backlog.unfinished > 0 && first.status.records_per_second > Some(0.0);
    if out.is_json() || !is_working || first.backlog.falling.is_some() {
        return Ok(first);
    }
    thread::sleep(SECOND_REQUEST_AFTER);
    server.get("subscription", Query::default())
}

fn describe(server: &Server, view: &View) -> String {
    let keys = match join([stuck::keys(server, view), stuck::letters(server, view)]) {
        none if none.is_empty() => {
            let mut tenants =
                view.status.tenants.iter().filter_map(|tenant| tenant.status.as_ref());
            let other = if tenants.any(|tenant| tenant.state != TenantState::Active) {
                " other"
            } else {
                ""
            };
            let scope = if view.complete { "" } else { " in this incomplete view" };
            format!("no{other} stuck key was found{scope}\n")
        }
        keys => keys,
    };
    join([summary(view), members(view), partitions(view), tenants(&view.status.tenants), keys])
}

fn summary(view: &View) -> String {
    let status = &view.status;
    let health = match (view.complete, status.health.ready) {
        (false, _) => "incomplete view",
        (true, true) => "ready",
        (true, false) => "not ready",
    };
    let lags = Vec::from_iter(view.figures().filter_map(|figures| figures.lag));
    let is_exact = view.complete && lags.len() == status.partitions.len();
    let GroupCounts { running, ready, waiting, deferred, at_barrier, blocked, parked, .. } =
        status.groups;
    let mut lines = vec![format!(
        "subscription \"{}\": {health}; lag {}{}; keys: {running} running, {} waiting, {blocked} blocked, {parked} parked",
        names::escaped(&status.subscription),
        if is_exact { "" } else { "at least " },
        total(lags),
        total([ready, waiting, deferred, at_barrier]),
    )];
    lines.extend(retrying(view));
    lines.extend(backlog(view));
    lines.extend(status.slowdowns.iter().map(|cause| format!("slowed: {}", names::escaped(cause))));
    lines.push(format!("concurrency: {}", status.usage.turns_max));
    let calls = status.counters.bulk_calls;
    if calls > 0 {
        let size = status.counters.bulk_turns as f64 / calls as f64;
        lines.push(format!("batches: {calls} calls, with {size:.1} keys on average"));
    }
    let limited = status.controls.iter().flatten().filter(|control| control.limits.is_some());
    let labelled = [
        ("warning", Vec::from_iter(view.warning.as_deref().map(names::escaped))),
        ("circuit breaker", Vec::from_iter(status.circuit_error.as_deref().map(names::escaped))),
        (
            "paused keys",
            status.paused_groups.iter().map(|key| names::of_group(Some(key))).collect(),
        ),
        ("paused tenants", status.paused_tenants.iter().map(names::exact).collect()),
        (
            "tenants with stored limits",
            limited.map(|control| names::exact(&control.name)).collect(),
        ),
    ];
    for (label, values) in labelled.iter().filter(|(_, values)| !values.is_empty()) {
        lines.push(format!("{label}: {}", values.join(", ")));
    }
    lines.join("\n") + "\n"
}

/// The unfinished records, if there are any, and how long they take.
fn backlog(view: &View) -> Option<String> {
    let Backlog { unfinished, exact, falling, time_left } = view.backlog;
    let bound = if exact { "" } else { "at least " };
    let rate = view.status.records_per_second.filter(|rate| *rate > 0.0);
    let rate = rate.map(|rate| format!("; rate: {rate:.*}/s", usize::from(rate < 10.0)));
    let end = match time_left {
        Some(left) => format!("; time left: {bound}{}", age(left.ceil())),
        None if falling == Some(false) && exact => "; not falling".to_owned(),
        None => String::new(),
    };
    let pace = rate.unwrap_or_default() + &end;
    (unfinished > 0).then(|| format!("unfinished: {bound}{}{pace}", count(unfinished, "record")))
}

/// The number of retrying keys, and the most frequent error among those that failed last.
fn retrying(view: &View) -> Option<String> {
    let errors =
        Vec::from_iter(view.status.retrying.iter().map(|group| text(group.last_error.as_ref())));
    let times =
        |error: &str| errors.iter().filter(|it| without_ids(it).eq(without_ids(error))).count();
    // Among equals, the last one is the maximum.
    let error = errors.iter().rev().max_by_key(|it| times(it))?;
    Some(format!(
        "retrying: {}; the error of {} of the last {}: {error}",
        count(view.status.groups.retrying, "key"),
        times(error),
        errors.len(),
    ))
}

fn members(view: &View) -> String {
    let mut table =
        Table::new([("MEMBER", Left), ("ADDRESS", Left), ("PARTITIONS", Right), ("STATE", Left)]);
    for replica in &view.replicas {
        let owned =
            view.status.partitions.iter().filter(|partition| partition.owner == replica.member);
        let owned = text(replica.member.is_some().then(|| owned.count()));
        let state = names::escaped(&replica_state(replica));
        table.row(
            [text(replica.member.as_ref()), text(replica.address.as_ref()), owned, state],
            Vec::new(),
        );
    }
    table.print(None)
}

fn replica_state(replica: &ReplicaStatus) -> String {
    let describe = |problem: &messages::HealthProblem| {
        let kind = problem.kind.replace('_', " ");
        match problem.detail() {
            Some(detail) => format!("{kind}: {detail}"),
            None if problem.kind == "session_lost" => {
                format!("{kind}: {}", HealthProblem::SessionLost)
            }
            None => kind,
        }
    };
    let problems: Vec<_> =
        replica.own.iter().flat_map(|own| &own.health.problems).map(describe).collect();
    match (replica.state == ReplicaState::Ok, &replica.error) {
        (true, _) if problems.is_empty() => "ready".to_owned(),
        (true, _) => problems.join("; "),
        (false, None) => replica.state.words(),
        (false, Some(error)) => format!("{}: {error}", replica.state.words()),
    }
}

fn partitions(view: &View) -> String {
    let [a, b, c, d] = ["PARTITION", "COMMITTED", "LAG", "OLDEST"].map(|head| (head, Right));
    let mut table = Table::new([("LOG", Left), a, ("OWNER", Left), b, c, d, ("", Left)]);
    for partition in &view.status.partitions {
        let figures = partition.figures.as_ref();
        let notes = figures.map_or_else(
            || "its owner did not answer".to_owned(),
            |figures| {
                let flags = [
                    (figures.paused, "paused"),
                    (figures.blocked, "blocked"),
                    (figures.draining, "draining"),
                ];
                Vec::from_iter(
                    flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)),
                )
                .join(", ")
            },
        );
        table.row(
            [
                names::escaped(&partition.log),
                partition.partition.to_string(),
                text(partition.owner.as_ref()),
                text(figures.map(|figures| figures.committed)),
                text(figures.and_then(|figures| figures.lag)),
                age(figures.and_then(|figures| figures.oldest_age)),
                notes,
            ],
            Vec::new(),
        );
    }
    table.print(None)
}

fn tenants(all: &[Tenant]) -> String {
    if all.is_empty() {
        return String::new();
    }
    let mut table =
        Table::new([("TENANT", Left), ("KEYS", Right), ("RUNNING", Right), ("STATE", Left)]);
    for Tenant { name, status } in all {
        let status = status.as_ref();
        let keys = text(status.map(|status| status.groups));
        let running = text(status.map(|status| status.running));
        table.row(
            [names::exact(name), keys, running, tenants::state(status, None)],
            tenants::details(status, None),
        );
    }
    table.print(None)
}
