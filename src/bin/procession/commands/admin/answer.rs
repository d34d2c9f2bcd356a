//! Reads the JSON of a server, which may have more or fewer fields than this version knows.

use std::collections::BTreeSet;

use procession::GroupKey;
use serde_json::Value;

use crate::error::CliError;
use crate::output::names::{self, shell_word};
use crate::output::{Output, note, phrases};

/// A string or a number that is safe to print; `-` if it is missing.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => names::escaped(text),
        other => names::escaped(&other.to_string()),
    }
}

/// The name of a state, such as `backing_off`, in words.
pub(super) fn words(value: &Value) -> String {
    text(value).replace('_', " ")
}

pub(super) fn age(seconds: &Value) -> String {
    seconds.as_f64().map_or_else(|| "-".to_owned(), |it| phrases::duration(it as u64))
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The names of the logs in a list of partitions or groups.
pub(super) fn logs(list: &Value) -> BTreeSet<&str> {
    items(list).iter().filter_map(|it| it["log"].as_str()).collect()
}

pub(super) fn key(value: &Value) -> Option<GroupKey> {
    match value.as_str() {
        Some(text) => Some(text.into()),
        None => names::group(&format!("hex:{}", value["hex"].as_str()?)).ok(),
    }
}

/// Adds a spelling that commands accept to each binary `key`.
pub(super) fn add_exact_keys(value: &mut Value) {
    if let Some(name) =
        key(&value["key"]).map(|it| names::exact(&it)).filter(|it| value["key"] != *it)
    {
        value["exact_key"] = name.into();
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_exact_keys),
        Value::Object(fields) => fields.values_mut().for_each(add_exact_keys),
        _ => {}
    }
}

/// A tenant, as commands accept it.
pub(super) fn tenant_name(value: &Value) -> String {
    key(value).map_or_else(|| names::of_group(None), |it| names::exact(&it))
}

/// A key, as commands accept it.
pub(super) fn key_name(value: &Value) -> String {
    names::of_group(key(value).as_ref())
}

/// A key as the last argument of a command.
pub(super) fn key_argument(value: &Value) -> String {
    let name = key_name(value);
    format!("{}{}", if name.starts_with('-') { "-- " } else { "" }, shell_word(&name))
}

/// Prints `result` only if the action has reached the owner.
pub(super) fn report_action(
    answer: &Value,
    result: Option<String>,
    out: Output,
) -> Result<(), CliError> {
    let complete = require_complete(answer);
    let stored = if answer["stored"] == true { "; stored for all replicas" } else { "" };
    let result = result.filter(|_| complete.is_ok()).map(|line| format!("{line}{stored}\n"));
    out.report(answer, &result.unwrap_or_default())?;
    items(&answer["notes"]).iter().for_each(|it| note(&text(it)));
    if answer["complete"].is_null() {
        note(
            &"the server has an older version, so this applies only to that process, which may not own the key",
        );
    }
    complete
}

/// Fails if the request did not reach a replica that matters.
pub(super) fn require_complete(answer: &Value) -> Result<(), CliError> {
    if answer["complete"] != false {
        return Ok(());
    }
    let cause = [&answer["error"], &answer["warning"]].into_iter().find(|it| it.is_string());
    Err(cause.map_or_else(|| "some replicas did not answer".to_owned(), text).into())
}

/// Fails if the database of an outbox or a version buffer could not be read.
pub(super) fn require_answers(entries: &[Value]) -> Result<(), CliError> {
    let describe =
        |it: &Value| format!("cannot read \"{}\": {}", text(&it["name"]), text(&it["error"]));
    let errors: Vec<_> = entries.iter().filter(|it| !it["error"].is_null()).map(describe).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n").into()) }
}
