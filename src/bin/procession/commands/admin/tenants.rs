//! `procession admin tenant` and `limit`, and how a tenant is described.

use procession::GroupKey;
use serde_json::Value;

use super::answer::{report_action, require_complete, tenant_name, text, words};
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
    if tenant["known"] == true {
        out.report(&tenant, &describe(server, &tenant))?;
        return require_complete(&tenant);
    }
    out.report(&tenant, "")?;
    require_complete(&tenant)?;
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
    let answer = server.post("limit", query)?;
    let name = quoted(&args.tenant);
    let result = match limits(&answer) {
        Some(limits) => format!("{name} has these limits: {limits}"),
        None => format!("{name} has the default limits"),
    };
    report_action(&answer, Some(result), out)
}

pub(super) fn find(server: &Server, name: &GroupKey) -> Result<Value, CliError> {
    server.get("tenant", Query::default().key("tenant", name))
}

pub(super) fn quoted(name: &GroupKey) -> String {
    format!("tenant \"{}\"", names::exact(name))
}

/// The option that selects a tenant in a command.
pub(super) fn option(name: &Value) -> String {
    format!("--tenant={}", shell_word(&tenant_name(name)))
}

/// An answer of [`find`], and the commands that help.
pub(super) fn describe(server: &Server, tenant: &Value) -> String {
    let number = |value: &Value| value.as_u64().unwrap_or_default();
    let command = |verb: &str| server.command(&format!("{verb} {}", option(&tenant["name"])));
    let mut lines = vec![format!(
        "tenant \"{}\": {}; {} in memory, {} running",
        tenant_name(&tenant["name"]),
        state(tenant),
        count(number(&tenant["groups"]), "key"),
        number(&tenant["running"])
    )];
    lines.extend(details(tenant));
    if tenant["state"] == "paused" {
        lines.push(format!("to end the pause: {}", command("resume")));
    }
    let [keys, records] = ["groups", "dead_letters"].map(|it| number(&tenant["letters"][it]));
    if records > 0 {
        let (records, keys) = (count(records, "dead letter"), count(keys, "key"));
        lines.push(format!("{records} of {keys}; after fixing the cause: {}", command("redrive")));
    }
    lines.join("\n  ") + "\n"
}

pub(super) fn state(tenant: &Value) -> String {
    let has_records = ["groups", "running", "isolated"].map(|it| tenant[it].as_u64() > Some(0));
    match (tenant["state"].as_str().unwrap_or("active"), tenant["postponed_for"].as_f64()) {
        ("limited", Some(seconds)) => {
            format!("postponed for another {}", phrases::duration(seconds.ceil() as u64))
        }
        ("active", _) if !has_records.contains(&true) => {
            if tenant["letters"].is_null() { "idle" } else { "has dead letters" }.to_owned()
        }
        _ => words(&tenant["state"]),
    }
}

/// Its limits and its last error.
pub(super) fn details(tenant: &Value) -> Vec<String> {
    let differ = if tenant["limits_differ"] == true { " (members differ)" } else { "" };
    let error = [&tenant["circuit_error"], &tenant["letters"]["last_error"]];
    let error = error.into_iter().find(|it| it.is_string());
    let limits = limits(tenant).map(|it| format!("limits: {it}{differ}"));
    limits.into_iter().chain(error.map(|it| format!("last error: {}", text(it)))).collect()
}

fn limits(tenant: &Value) -> Option<String> {
    let limits = &tenant["limits"];
    let scope = if limits["shared"] == true { "for the whole subscription" } else { "per member" };
    let value = |field: &str| Some(&limits[field]).filter(|it| it.is_number()).map(text);
    let parts = [
        value("turns_per_second").map(|it| format!("{it}/s {scope}")),
        value("burst").map(|it| format!("burst {it}")),
        value("concurrency").map(|it| format!("{it} at once per member")),
        value("weight").map(|it| format!("weight {it}")),
    ];
    Some(Vec::from_iter(parts.into_iter().flatten()).join(", ")).filter(|it| !it.is_empty())
}
