//! `procession admin outbox`: the backlog and the held keys of the outboxes, and the version buffers.

use procession::GroupKey;
use serde_json::{Value, json};

use super::answer::{age, items, key_argument, key_name, require_answers, text};
use super::server::{Query, Server};
use crate::error::CliError;
use crate::output::names::{self, shell_word};
use crate::output::phrases::count;
use crate::output::table::Side::{Left, Right};
use crate::output::table::Table;
use crate::output::{Output, note};

/// Show the backlog and the held keys of the outboxes, or retry or discard a held record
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
    /// Show the backlog, the held keys and the version buffers; the default
    List,
    /// Send the held record of a key again
    Retry {
        /// The key: text, or bytes such as `hex:00ff`
        #[arg(value_name = "KEY", value_parser = names::group)]
        key: GroupKey,
    },
    /// Delete the held record of a key, so that its later records are sent
    Discard {
        /// The key: text, or bytes such as `hex:00ff`
        #[arg(value_name = "KEY", value_parser = names::group)]
        key: GroupKey,
        /// Only if the held record has this id, so that repeating the command deletes no other
        #[arg(long, value_name = "ID")]
        id: Option<i64>,
        /// Delete it, instead of only showing it
        #[arg(long)]
        execute: bool,
    },
}

pub(super) fn run(server: &Server, args: &Args, out: Output) -> Result<(), CliError> {
    // Outboxes belong to no consumer.
    let server = &server.with_consumer(None);
    let query = Query::default().optional("outbox", args.outbox.as_ref());
    let (key, id, route, execute) = match &args.command {
        None | Some(Command::List) => return list(server, &server.get("outbox", query)?, out),
        Some(Command::Retry { key }) => (key, None, "retry", true),
        Some(Command::Discard { key, id, execute }) => (key, *id, "discard", *execute),
    };
    let found = server.get("outbox", query.key("key", key))?;
    let (outbox, held) = find(&found, key, id)?;
    let [name, id] = [&outbox["name"], &held["id"]];
    let record =
        format!("record {} of {} in outbox \"{}\"", text(id), names::quoted(Some(key)), text(name));
    if !execute {
        let (error, command) = (text(&held["error"]), discard_command(server, outbox, held));
        let lines = format!("{record} is held: {error}\ndry run; to delete it, run: {command}\n");
        return out.report(&json!({"outbox": name, "held": held, "executed": false}), &lines);
    }
    let query = Query::default().optional("outbox", name.as_str()).with("id", id);
    let answer = server.post(&format!("outbox/{route}"), query)?;
    if outbox["has_relay"] == false {
        note(&"no relay is running; the request is stored until one starts");
    }
    out.report(&answer, &format!("the relay will {route} {record}\n"))
}

/// The outbox that holds a record of the key, and that record.
fn find<'a>(
    found: &'a Value,
    key: &GroupKey,
    id: Option<i64>,
) -> Result<(&'a Value, &'a Value), CliError> {
    require_answers(items(&found["outboxes"]))?;
    let outboxes = items(&found["outboxes"]).iter();
    let held = outboxes.flat_map(|it| items(&it["held"]).iter().map(move |held| (it, held)));
    let held: Vec<_> = held.filter(|(_, it)| id.is_none_or(|id| it["id"] == id)).collect();
    let key = names::quoted(Some(key));
    match held[..] {
        [only] => Ok(only),
        [] => {
            let record =
                id.map_or_else(|| "no record".to_owned(), |id| format!("no record with id {id}"));
            Err(format!("{record} of {key} is held; `procession admin outbox` lists the held keys")
                .into())
        }
        _ => Err(format!("{key} is held in several outboxes; pass --outbox").into()),
    }
}

fn list(server: &Server, answer: &Value, out: Output) -> Result<(), CliError> {
    let (outboxes, versions) = (items(&answer["outboxes"]), items(&answer["versions"]));
    let has_answered = |it: &&Value| it["error"].is_null();
    let mut texts: Vec<_> =
        outboxes.iter().filter(has_answered).map(|it| describe_outbox(server, it)).collect();
    texts.extend(versions.iter().filter(has_answered).map(describe_versions));
    if outboxes.is_empty() && versions.is_empty() {
        texts.push("the admin server has no outbox; add one with `Admin::outbox`\n".to_owned());
    }
    out.report(answer, &texts.join("\n"))?;
    require_answers(outboxes)?;
    require_answers(versions)
}

fn describe_outbox(server: &Server, outbox: &Value) -> String {
    let title = format!(
        "outbox \"{}\": backlog {}{}, oldest {}, {}{}\n",
        text(&outbox["name"]),
        text(&outbox["backlog"]),
        if outbox["backlog_capped"] == true { "+" } else { "" },
        age(&outbox["oldest_age"]),
        count(outbox["held_keys"].as_u64().unwrap_or_default(), "held key"),
        if outbox["has_relay"] == false { "; no relay is running" } else { "" },
    );
    let mut table =
        Table::new([("HELD KEY", Left), ("ID", Right), ("FOR", Right), ("ERROR", Left)]);
    for held in items(&outbox["held"]) {
        let retry = format!("outbox retry {} {}", selection(outbox), key_argument(&held["key"]));
        table.row(
            [
                key_name(&held["key"]),
                text(&held["id"]),
                age(&held["held_for"]),
                text(&held["error"]),
            ],
            vec![
                format!("after fixing the cause: {}", server.command(&retry)),
                format!("to delete this record: {}", discard_command(server, outbox, held)),
            ],
        );
    }
    if items(&outbox["held"]).is_empty() { title } else { title + &table.print(None) }
}

fn discard_command(server: &Server, outbox: &Value, held: &Value) -> String {
    let (id, key) = (held["id"].as_i64().unwrap_or_default(), key_argument(&held["key"]));
    server.command(&format!("outbox discard {} --id {id} --execute {key}", selection(outbox)))
}

fn selection(outbox: &Value) -> String {
    format!("--outbox={}", shell_word(outbox["name"].as_str().unwrap_or_default()))
}

fn describe_versions(versions: &Value) -> String {
    let [name, buffered, waiting, failed] =
        ["name", "buffered", "waiting_keys", "failed_keys"].map(|field| text(&versions[field]));
    let title = format!(
        "versions \"{name}\": {buffered} buffered; keys: {waiting} waiting, {failed} failed\n"
    );
    let [a, b, c] = ["NEXT VERSION", "BUFFERED", "AGE"].map(|head| (head, Right));
    let mut table = Table::new([("KEY", Left), a, b, c, ("STATE", Left)]);
    for gap in items(&versions["gaps"]) {
        let state = match gap["state"] == "failed" {
            true => format!("failed: {}", text(&gap["error"])),
            false => format!("waiting; missing: {}", text(&gap["missing"])),
        };
        let [next, buffered] = ["next_version", "buffered"].map(|field| text(&gap[field]));
        table.row([key_name(&gap["key"]), next, buffered, age(&gap["age"]), state], Vec::new());
    }
    if items(&versions["gaps"]).is_empty() { title } else { title + &table.print(None) }
}
