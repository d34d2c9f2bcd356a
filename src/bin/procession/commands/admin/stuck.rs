//! The parts of `procession admin status` that list stuck and parked keys, with the commands that help.

use std::collections::BTreeSet;

use procession::GroupCondition;
use procession::admin::messages::{DeadLetters, GroupStatus, TenantLetters, View};
use procession::status::TenantState;

use super::answer::{join, logs, text, total};
use super::keys::{remedies, state};
use super::server::{Query, Server};
use super::{failed, tenants};
use crate::output::names;
use crate::output::phrases::count;
use crate::output::table::Side::{Left, Right};
use crate::output::table::Table;

/// A turn that has run for less is not listed.
const LONG_TURN_SECONDS: f64 = 2.0;
const LONG_CALL_SECONDS: f64 = 30.0;
const KEYS_MAX: usize = 10;

/// The keys that run long or wait for more than a worker, oldest record first.
pub(super) fn keys(server: &Server, view: &View) -> String {
    let mut stuck =
        Vec::from_iter(view.status.listed_groups().filter(|group| is_stuck(group, view)));
    let mut seen = BTreeSet::new();
    stuck.retain(|group| seen.insert(group.id()));
    // In the order of a partition, a record is listed under its key and again without one.
    let place = |group: &GroupStatus| {
        Some((group.log.clone(), group.partition, group.head.as_ref()?.offset))
    };
    let keyed: BTreeSet<_> =
        stuck.iter().copied().filter(|group| group.key.is_some()).filter_map(place).collect();
    stuck.retain(|group| {
        group.key.is_some() || place(group).is_none_or(|place| !keyed.contains(&place))
    });
    if stuck.is_empty() {
        return String::new();
    }
    stuck.sort_by(|a, b| {
        b.head_age().unwrap_or_default().total_cmp(&a.head_age().unwrap_or_default())
    });
    let [a, b, c, d] = ["PARTITION", "OFFSET", "RECORDS", "ATTEMPTS"].map(|head| (head, Right));
    let mut table = Table::new([("STUCK KEY", Left), ("OWNER", Left), a, b, c, d, ("STATE", Left)]);
    let names_log = logs(view).len() > 1;
    for group in stuck.iter().take(KEYS_MAX) {
        let error =
            group.last_error.as_ref().map(|error| format!("last error: {}", names::escaped(error)));
        table.row(
            [
                names::of_group(group.key.as_ref()),
                text(group.owner.as_ref()),
                group.partition.to_string(),
                text(group.head.as_ref().map(|head| head.offset)),
                format!("{}{}", group.records, if group.isolated { "+" } else { "" }),
                group.attempts.to_string(),
                state(group),
            ],
            error.into_iter().chain(remedies(server, group, names_log)).collect(),
        );
    }
    let more = stuck.len().saturating_sub(KEYS_MAX) as u64;
    let more = (more > 0).then(|| format!("--json lists {}\n", count(more, "more key")));
    table.print(None) + &more.unwrap_or_default()
}

fn is_stuck(group: &GroupStatus, view: &View) -> bool {
    use GroupCondition as Is;
    // The table of tenants stands for the keys that wait with their whole tenant.
    let tenant =
        view.status.tenants.iter().find(|tenant| Some(&tenant.name) == group.tenant.as_ref());
    let tenant = tenant.and_then(|tenant| tenant.status.as_ref());
    let is_postponed = tenant.is_some_and(|tenant| tenant.postponed_for.is_some());
    let waits_with = |state| is_postponed || tenant.is_some_and(|tenant| tenant.state == state);
    match group.state.known() {
        Some(Is::Postponed) => !is_postponed,
        Some(Is::Paused) => !waits_with(TenantState::Paused),
        Some(Is::CircuitOpen) => !waits_with(TenantState::CircuitOpen),
        Some(Is::Running) => group.state_age >= Some(LONG_TURN_SECONDS) || group.attempts > 1,
        Some(Is::SharingCall) => group.state_age >= Some(LONG_CALL_SECONDS),
        Some(Is::WaitingForCall | Is::Ready) => group.last_error.is_some(),
        // The keys with letters have their own table.
        Some(
            Is::Idle
            | Is::Waiting
            | Is::NotFetched
            | Is::TenantLimit
            | Is::Parked
            | Is::Cascading
            | Is::Redriving,
        ) => false,
        // Only a record from the future is this young in memory.
        Some(Is::Delayed) => group.head_age() == Some(0.0),
        _ => true,
    }
}

/// The view only counts the dead letters. Their log has the keys and tenants, and is read only if there are any.
pub(super) fn letters(server: &Server, view: &View) -> String {
    let records = total(view.figures().map(|figures| figures.dead_letters));
    if records == 0 {
        return String::new();
    }
    let line = |records: u64, is_redriving: bool, whose: &str, selector: &str| {
        let records = count(records, "dead letter");
        if is_redriving {
            return format!(
                "{records}{whose}; their redrive is in progress, or waits while they are paused\n"
            );
        }
        let command = server.command(&format!("redrive {selector}"));
        format!("{records}{whose}; after fixing the cause: {command}\n")
    };
    let Ok(listed) =
        server.get::<DeadLetters>("dead-letters", Query::default().with("limit", KEYS_MAX))
    else {
        return line(records, false, "", "--all");
    };
    if listed.total == 0
        && view.figures().any(|figures| figures.park_retention_percent == Some(100))
    {
        return format!(
            "the park log's retention has deleted {}; see \"After parked records were lost\" in the manual\n",
            count(records, "parked record")
        );
    }
    let of_tenant = |tenant: &TenantLetters| {
        let whose = format!(" of {}", tenants::quoted(&tenant.name));
        let is_redriving = tenant.redriving == tenant.dead_letters;
        let line = line(tenant.dead_letters, is_redriving, &whose, &tenants::option(&tenant.name));
        format!("  {line}    last error: {}\n", text(tenant.last_error.as_ref()))
    };
    let by_tenant: String = listed.tenants.iter().take(KEYS_MAX).map(of_tenant).collect();
    let is_redriving = listed.redriving == listed.dead_letters;
    // The errors sum up the keys, so they are needed only if not all keys are listed.
    let errors =
        (listed.total > KEYS_MAX as u64).then(|| failed::errors(&listed.errors, listed.total));
    let select = (listed.total > 1 && !is_redriving).then(|| {
        let command = server.command("redrive --dry-run --error TEXT");
        format!("to select keys by a part of their error: {command}\n")
    });
    let totals =
        select.unwrap_or_default() + &line(records, is_redriving, "", "--all") + &by_tenant;
    match errors.filter(|errors| !errors.is_empty()) {
        Some(errors) => join([failed::keys(&listed), errors + &totals]),
        None => failed::keys(&listed) + &totals,
    }
}
