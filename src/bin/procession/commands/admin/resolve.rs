//! Finds the keys that a name stands for.

use std::collections::BTreeSet;

use procession::GroupKey;
use serde_json::Value;

use super::answer::{items, key, logs};
use super::server::{Query, Server};
use crate::error::CliError;
use crate::output::names::{self, shell_word};
use crate::output::{KeyName, note};

const LETTERS_MAX: usize = 5000;

/// Uses the consumer's key format, unless the command has its own. An older server has no such route.
pub(super) fn adopt_key_format(server: &Server) -> Result<(), CliError> {
    if names::key_format().is_none()
        && let Ok(answer) = server.get("key-format", Query::default())
        && let Some(format) = answer["key_format"].as_str()
    {
        let unknown = |_| {
            format!(
                "the consumer has the key format {format:?}; upgrade the CLI, or pass --key-format"
            )
        };
        names::set_key_format(format.parse().map_err(unknown)?);
    }
    Ok(())
}

/// The known keys of this name. There are several if their schemas differ.
pub(super) fn keys(server: &Server, name: &KeyName) -> Result<Vec<GroupKey>, CliError> {
    if let Some(key) = name.bytes()? {
        return Ok(vec![key]);
    }
    let (view, mut keys) = (server.get("subscription", Query::default())?, BTreeSet::new());
    keys.extend(items(&view["paused_groups"]).iter().filter_map(key));
    collect(&view, &mut keys);
    match letters(server, None) {
        Ok(letters) => collect(&letters, &mut keys),
        Err(error) => note(&format!("cannot list the parked keys: {error}")),
    }
    named(name, keys, "stuck, paused or parked")
}

/// Runs a command for each key of this name that has dead letters, optionally from one `log`.
pub(super) fn each_key_with_letters(
    server: &Server,
    name: &KeyName,
    log: Option<&str>,
    command: impl Fn(&GroupKey) -> Result<(), CliError>,
) -> Result<(), CliError> {
    if let Some(key) = name.bytes()? {
        return command(&key);
    }
    let mut keys = BTreeSet::new();
    collect(&letters(server, log)?, &mut keys);
    each(&named(name, keys, "parked or dead-lettered")?, command)
}

/// A refusal for one key does not leave out the others.
pub(super) fn each<T>(
    keys: &[T],
    command: impl Fn(&T) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let results: Vec<_> = keys.iter().map(command).collect();
    results.into_iter().collect()
}

/// Accepts a log that is no longer consumed, if it has dead letters.
pub(super) fn require_log(server: &Server, log: &str) -> Result<(), CliError> {
    if server.get("dead-letters", Query::default().with("limit", 0).with("log", log))?["total"] != 0
    {
        return Ok(());
    }
    let view = server.get("subscription", Query::default())?;
    let known = logs(&view["partitions"]);
    if known.is_empty() || known.contains(log) {
        return Ok(());
    }
    let known = Vec::from_iter(known).join(", ");
    Err(format!("the consumer lists no log named {log:?}; pass one of these to --log: {known}")
        .into())
}

fn letters(server: &Server, log: Option<&str>) -> Result<Value, CliError> {
    server.get("dead-letters", Query::default().with("limit", LETTERS_MAX).optional("log", log))
}

fn collect(answer: &Value, keys: &mut BTreeSet<GroupKey>) {
    keys.extend(key(&answer["key"]));
    let fields = answer.as_object().into_iter().flat_map(|it| it.values());
    fields.chain(items(answer)).for_each(|it| collect(it, keys));
}

fn named(
    name: &KeyName,
    mut keys: BTreeSet<GroupKey>,
    state: &str,
) -> Result<Vec<GroupKey>, CliError> {
    keys.retain(|key| name.matches(key));
    if keys.is_empty() {
        let format = shell_word(&names::key_format().map(ToString::to_string).unwrap_or_default());
        return Err(format!(
            "{name} was not seen among the {state} keys that the consumer lists, so its bytes are unknown; pass the \
             `exact_key` that `procession cat LOG --json --key-format {format} --key KEY` prints"
        )
        .into());
    }
    Ok(Vec::from_iter(keys))
}
