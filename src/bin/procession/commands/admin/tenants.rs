//! `procession admin tenant` and `limit`, and how a tenant is described.

use procession::GroupKey;
use procession::admin::messages::{Limits, Outcome, TenantLetters, TenantStatus, TenantView};
use procession::status::TenantState;

use super::answer::{Answer, report_action, require_complete};
use super::server::{Query, Server};
use crate::error::CliError;
use crate::output::Output;
use crate::output::names::{self, shell_word};
use crate::output::phrases::{self, count};

#[derive(Debug, clap::Args)]
pub(super) struct TenantArgs {
    /// The tenant: text, or bytes such as `hex:00ff`
    #[arg(value_name = "NAME", value_parser = names::group)]
    name: GroupKey,
}

/// Store limits of a tenant for all replicas; those that are not given stay as they are
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("limits").required(true).multiple(true))]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct LimitArgs {
    /// The tenant: text, or bytes such as `hex:00ff`
    #[arg(long, value_name = "NAME", value_parser = names::group)]
    tenant: GroupKey,
    /// Its rate, which may be a fraction such as 0.5
    #[arg(long, value_name = "RATE", group = "limits", allow_negative_numbers = true)]
    turns_per_second: Option<f64>,
    /// The rate and the burst hold for the whole subscription
    #[arg(long, group = "limits", conflicts_with = "per_member")]
    shared: bool,
    /// The rate and the burst hold for each member
    #[arg(long, group = "limits")]
    per_member: bool,
    /// The turns that may start together after an idle time
    #[arg(long, value_name = "N", group = "limits")]
    burst: Option<u32>,
    /// Its turns at once, in each member
    #[arg(long, value_name = "N", group = "limits")]
    concurrency: Option<usize>,
    /// Its share of the worker time while all workers are busy
    #[arg(long, value_name = "N", group = "limits")]
    weight: Option<u32>,
    /// Remove its stored limits, so that those of the application apply again
    #[arg(long, group = "limits")]
    reset: bool,
    /// Accept a tenant that no replica knows, because it is idle
    #[arg(long)]
    force: bool,
}

pub(super) fn show(server: &Server, args: &TenantArgs, out: Output) -> Result<(), CliError> {
    let tenant = find(server, &args.name)?;
    out.report(&tenant, &if tenant.known { describe(server, &tenant) } else { String::new() })?;
    require_complete(tenant.complete, tenant.warning.as_ref())?;
    if tenant.known {
        return Ok(());
    }
    let name = quoted(&args.name);
    Err(format!("{name} is unknown: it is idle, or its name is misspelled").into())
}

pub(super) fn limit(server: &Server, args: &LimitArgs, out: Output) -> Result<(), CliError> {
    let query = Query::default()
        .key("tenant", &args.tenant)
        .optional("turns_per_second", args.turns_per_second)
        .optional("shared", (args.shared || args.per_member).then_some(args.shared))
        .optional("burst", args.burst)
        .optional("concurrency", args.concurrency)
        .optional("weight", args.weight)
        .flag("reset", args.reset)
        .flag("force", args.force);
    let answer: Answer<Outcome> = server.post("limit", query)?;
    let name = quoted(&args.tenant);
    let result = match answer.limits.iter().flatten().find_map(limits) {
        Some(limits) => format!("{name} has these limits: {limits}"),
        None => format!("{name} has the default limits"),
    };
    report_action(&answer, Some(result), out)
}

pub(super) fn find(server: &Server, name: &GroupKey) -> Result<Answer<TenantView>, CliError> {
    server.get("tenant", Query::default().key("tenant", name))
}

pub(super) fn quoted(name: &GroupKey) -> String {
    format!("tenant \"{}\"", names::exact(name))
}

/// The option that selects a tenant in a command.
pub(super) fn option(name: &GroupKey) -> String {
    format!("--tenant={}", shell_word(&names::exact(name)))
}

/// A tenant, and the commands that help.
pub(super) fn describe(server: &Server, view: &TenantView) -> String {
    let (name, status) = (&view.tenant.name, view.tenant.status.as_ref());
    let command = |verb: &str| server.command(&format!("{verb} {}", option(name)));
    let mut lines = vec![format!(
        "{}: {}; {} in memory, {} running",
        quoted(name),
        state(status, view.letters.as_ref()),
        count(status.map_or(0, |status| status.groups), "key"),
        status.map_or(0, |status| status.running)
    )];
    lines.extend(details(status, view.letters.as_ref()));
    if status.is_some_and(|status| status.state == TenantState::Paused) {
        lines.push(format!("to end the pause: {}", command("resume")));
    }
    if let Some(letters) = &view.letters {
        let (records, keys) =
            (count(letters.dead_letters, "dead letter"), count(letters.groups, "key"));
        lines.push(format!("{records} of {keys}; after fixing the cause: {}", command("redrive")));
    }
    lines.join("\n  ") + "\n"
}

pub(super) fn state(status: Option<&TenantStatus>, letters: Option<&TenantLetters>) -> String {
    let is_idle = |status: &TenantStatus| {
        status.state == TenantState::Active
            && [status.groups, status.running, status.isolated] == [0; 3]
    };
    let Some(status) = status.filter(|status| !is_idle(status)) else {
        return if letters.is_some() { "has dead letters" } else { "idle" }.to_owned();
    };
    match status.postponed_for.filter(|_| status.state == TenantState::Limited) {
        Some(seconds) => {
            format!("postponed for another {}", phrases::duration(seconds.ceil() as u64))
        }
        None => names::escaped(&status.state.words()),
    }
}

/// Its limits and its last error.
pub(super) fn details(
    status: Option<&TenantStatus>,
    letters: Option<&TenantLetters>,
) -> Vec<String> {
    let limits = status.and_then(|status| {
        let differ = if status.limits_differ { " (members differ)" } else { "" };
        Some(format!("limits: {}{differ}", limits(&status.limits)?))
    });
    let error = status.and_then(|status| status.circuit_error.as_ref());
    let error = error.or_else(|| letters?.last_error.as_ref());
    limits
        .into_iter()
        .chain(error.map(|error| format!("last error: {}", names::escaped(error))))
        .collect()
}

fn limits(limits: &Limits) -> Option<String> {
    let scope =
        if limits.shared == Some(true) { "for the whole subscription" } else { "per member" };
    let parts = [
        limits.turns_per_second.as_ref().map(|rate| format!("{rate}/s {scope}")),
        limits.burst.map(|turns| format!("burst {turns}")),
        limits.concurrency.map(|turns| format!("{turns} at once per member")),
        limits.weight.map(|weight| format!("weight {weight}")),
    ];
    Some(Vec::from_iter(parts.into_iter().flatten()).join(", ")).filter(|text| !text.is_empty())
}
