//! `procession admin redrive` and `discard`.

use procession::GroupKey;
use serde_json::{Value, json};

use super::answer::key_argument;
use super::server::{Query, Server};
use super::tenants;
use crate::error::CliError;
use crate::output::Output;
use crate::output::names;
use crate::output::phrases::count;

#[derive(Debug, clap::Args)]
#[group(id = "whose", required = true, multiple = false)]
struct Whose {
    /// The key: text, or bytes such as `hex:00ff`
    #[arg(value_name = "KEY", value_parser = names::group)]
    key: Option<GroupKey>,
    /// All keys of this tenant
    #[arg(long, value_name = "NAME", value_parser = names::group)]
    tenant: Option<GroupKey>,
    /// All keys of the subscription, and the records without one
    #[arg(long)]
    all: bool,
}

/// Run the parked records and dead letters of a key, a tenant or all keys again, in order
#[derive(Debug, clap::Args)]
pub(super) struct RedriveArgs {
    #[command(flatten)]
    whose: Whose,
    /// Run only the newest record of a parked key, and drop its older ones
    #[arg(long, conflicts_with_all = ["tenant", "all"])]
    newest: bool,
}

/// Drop the parked records and dead letters of a key, a tenant or all keys
#[derive(Debug, clap::Args)]
pub(super) struct DiscardArgs {
    #[command(flatten)]
    whose: Whose,
    /// Drop them, instead of only counting them
    #[arg(long)]
    execute: bool,
}

pub(super) fn redrive(server: &Server, args: &RedriveArgs, out: Output) -> Result<(), CliError> {
    let answer = server.post("redrive", args.whose.query().flag("newest", args.newest))?;
    let dropped = answer["dropped"].as_u64().map(|it| count(it, "older record"));
    let dropped = dropped.map(|it| format!(", and dropping {it}")).unwrap_or_default();
    let records = describe(&answer["dead_letters"], &answer["groups"]);
    out.report(&answer, &format!("redriving {records}{dropped}\n"))
}

pub(super) fn discard(server: &Server, args: &DiscardArgs, out: Output) -> Result<(), CliError> {
    if args.execute {
        let answer = server.post("discard", args.whose.query())?;
        let records = describe(&answer["dead_letters"], &answer["groups"]);
        return out.report(&answer, &format!("discarding {records}\n"));
    }
    let found = args.whose.count(server)?;
    if found["total"] == 0 {
        return Err("there are no such dead letters; `procession admin status` counts them".into());
    }
    let answer =
        json!({"groups": found["total"], "dead_letters": found["dead_letters"], "executed": false});
    let records = describe(&answer["dead_letters"], &answer["groups"]);
    let command = server.command(&format!("discard --execute {}", args.whose.words()));
    out.report(&answer, &format!("dry run; to drop {records} permanently, run: {command}\n"))
}

fn describe(records: &Value, keys: &Value) -> String {
    let [records, keys] = [records, keys].map(|it| it.as_u64().unwrap_or_default());
    format!("{} of {}", count(records, "record"), count(keys, "key"))
}

impl Whose {
    fn query(&self) -> Query {
        match (&self.key, &self.tenant) {
            (Some(key), _) => Query::default().key("key", key),
            (_, Some(name)) => Query::default().key("tenant", name),
            _ => Query::default().flag("all", self.all),
        }
    }

    fn words(&self) -> String {
        match (&self.key, &self.tenant) {
            (Some(key), _) => key_argument(&json!(key)),
            (_, Some(name)) => tenants::option(&json!(name)),
            _ => "--all".to_owned(),
        }
    }

    /// The answer has the `total` of keys, and their `dead_letters`.
    fn count(&self, server: &Server) -> Result<Value, CliError> {
        let query = if self.all { Query::default() } else { self.query() };
        server.get("dead-letters", query.with("limit", 0))
    }
}
