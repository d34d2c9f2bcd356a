//! `procession admin timers`: lists and cancels timers.

use procession::GroupKey;
use serde_json::{Value, json};

use super::answer::{age, items, key_argument, key_name, require_answers, text};
use super::server::{Query, Server};
use crate::error::CliError;
use crate::output::Output;
use crate::output::names::{self, shell_word};
use crate::output::phrases::count;
use crate::output::table::Side::Left;
use crate::output::table::Table;

const NO_OUTBOX: &str = "the admin server has no outbox; add one with `Admin::outbox`";

/// List the timers that are not delivered yet, or cancel one
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Only this outbox
    #[arg(long, value_name = "NAME", global = true)]
    outbox: Option<String>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show the timers that are due first; the default
    List {
        /// Only this key: text, or bytes such as `hex:00ff`
        #[arg(value_name = "KEY", value_parser = names::group)]
        key: Option<GroupKey>,
        /// The most timers of each outbox
        #[arg(long, value_name = "N", default_value_t = LIMIT_DEFAULT)]
        limit: u32,
    },
    /// Cancel a timer, even if it has fired and is not delivered yet
    Cancel {
        /// The key: text, or bytes such as `hex:00ff`
        #[arg(value_name = "KEY", value_parser = names::group)]
        key: GroupKey,
        /// The timer's name
        name: String,
        /// Cancel it, instead of only showing it
        #[arg(long)]
        execute: bool,
    },
}

const LIMIT_DEFAULT: u32 = 20;

pub(super) fn run(server: &Server, args: &Args, out: Output) -> Result<(), CliError> {
    // Timers belong to an outbox. Here `--subscription` only tells apart those of one key and name.
    let (subscription, server) = (server.consumer(), &server.with_consumer(None));
    let query = Query::default().optional("outbox", args.outbox.as_ref());
    let (key, name, execute) = match &args.command {
        None => return list(server, query.with("limit", LIMIT_DEFAULT), out),
        Some(Command::List { key, limit }) => {
            let query = key.iter().fold(query, |query, key| query.key("key", key));
            return list(server, query.with("limit", limit), out);
        }
        Some(Command::Cancel { key, name, execute }) => (key, name, *execute),
    };
    let found = server.get("timers", query.key("key", key).with("name", name))?;
    let what = format!("timer \"{}\" of {}", names::escaped(name), names::quoted(Some(key)));
    let (outbox, timer) = find(&found, subscription, &what)?;
    if !execute {
        let options = [("outbox", outbox), ("subscription", &timer["subscription"])];
        let options = options.map(|(option, value)| {
            format!("--{option}={}", shell_word(value.as_str().unwrap_or_default()))
        });
        let key = key_argument(&timer["key"]);
        let arguments = format!("-- {} {}", key.trim_start_matches("-- "), shell_word(name));
        let command =
            server.command(&format!("timers cancel {} --execute {arguments}", options.join(" ")));
        let lines =
            format!("{what} is due {}\ndry run; to cancel it, run: {command}\n", due(timer));
        return out.report(&json!({"outbox": outbox, "timer": timer, "executed": false}), &lines);
    }
    let query =
        Query::default().optional("outbox", outbox.as_str()).optional("id", timer["id"].as_str());
    out.report(&server.post("timers/cancel", query)?, &format!("cancelled {what}\n"))
}

/// The name of the outbox, and its timer.
fn find<'a>(
    found: &'a Value,
    subscription: Option<&str>,
    what: &str,
) -> Result<(&'a Value, &'a Value), CliError> {
    let outboxes = items(&found["outboxes"]);
    require_answers(outboxes)?;
    if outboxes.is_empty() {
        return Err(NO_OUTBOX.into());
    }
    let timers = outboxes
        .iter()
        .flat_map(|it| items(&it["timers"]).iter().map(move |timer| (&it["name"], timer)));
    let timers =
        timers.filter(|(_, it)| subscription.is_none_or(|name| it["subscription"] == name));
    match Vec::from_iter(timers)[..] {
        [only] => Ok(only),
        [] => Err(format!(
            "there is no {what}; `procession admin timers list KEY` lists those of a key"
        )
        .into()),
        _ => Err(format!("there is more than one {what}; pass --outbox or --subscription").into()),
    }
}

fn list(server: &Server, query: Query, out: Output) -> Result<(), CliError> {
    let answer = server.get("timers", query)?;
    let outboxes = items(&answer["outboxes"]);
    let mut texts =
        Vec::from_iter(outboxes.iter().filter(|it| it["error"].is_null()).map(describe));
    if outboxes.is_empty() {
        texts.push(format!("{NO_OUTBOX}\n"));
    }
    out.report(&answer, &texts.join("\n"))?;
    require_answers(outboxes)
}

fn describe(outbox: &Value) -> String {
    let timers = items(&outbox["timers"]);
    let title = format!(
        "outbox \"{}\": {}{}, {} shown{}\n",
        text(&outbox["name"]),
        if outbox["count_capped"] == true { "over " } else { "" },
        count(outbox["count"].as_u64().unwrap_or_default(), "timer"),
        timers.len(),
        if outbox["has_relay"] == false { "; no relay is running" } else { "" },
    );
    let mut table =
        Table::new(["KEY", "TIMER", "SUBSCRIPTION", "STATE", "DUE"].map(|head| (head, Left)));
    for timer in timers {
        let [name, subscription, state] =
            ["name", "subscription", "state"].map(|field| text(&timer[field]));
        table.row([key_name(&timer["key"]), name, subscription, state, due(timer)], Vec::new());
    }
    if timers.is_empty() { title } else { title + &table.print(None) }
}

/// `in 12 min`, `3 s ago`
fn due(timer: &Value) -> String {
    match timer["due_in"].as_f64() {
        Some(seconds) if seconds <= 0. => format!("{} ago", age(&json!(-seconds))),
        _ => format!("in {}", age(&timer["due_in"])),
    }
}
