//! The routes that change nothing.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::State;
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use procession_core::{GroupLetters, Stored, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::access::Grant;
use crate::cli_hooks::CliHooks;
use crate::consumers::Consumers;
use crate::params::{Params, optional_key, optional_tenant, required_key, required_tenant};
use crate::peers::Forwarded;
use crate::refusal::Refusal;
use crate::{letters, tenants};

/// Longer payloads are truncated.
const PAYLOAD_BYTES_MAX: usize = 64 << 10;
const LIMIT_DEFAULT: usize = 100;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StatusParams {
    consumer: Option<String>,
}

/// The fields of `Status`, plus the names of all consumers and whether the request could run actions.
pub(crate) async fn status(
    State(consumers): State<Arc<Consumers>>,
    Extension(grant): Extension<Grant>,
    Params(params): Params<StatusParams>,
) -> Result<Json<Value>, Refusal> {
    let names = consumers.names();
    // A client learns the names from this route, so it defaults to the first consumer.
    let Some(name) = params.consumer.as_deref().or_else(|| names.first().copied()) else {
        return Ok(Json(json!({"consumers": names, "actions": grant.actions()})));
    };
    let handle = consumers.select(Some(name))?;
    let mut status = json!(handle.status().await);
    status["has_tenants"] = json!(tenants::require_tenants(handle).is_ok());
    status["consumer"] = json!(name);
    status["consumers"] = json!(names);
    status["actions"] = json!(grant.actions());
    Ok(Json(status))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExplainParams {
    consumer: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
    #[serde(default)]
    payload: bool,
}

pub(crate) async fn explain(
    State(consumers): State<Arc<Consumers>>,
    Extension(grant): Extension<Grant>,
    forwarded: Option<Extension<Forwarded>>,
    Params(params): Params<ExplainParams>,
) -> Result<Json<Value>, Refusal> {
    if params.payload {
        grant.token()?;
    }
    let key = required_key(params.key.as_deref(), params.key_hex.as_deref())?;
    let handle = consumers.select(params.consumer.as_deref())?;
    // A search reads the log, so a peer that has nothing to do with the key skips it.
    let is_involved = |wanted: &Vec<u32>| {
        handle.explain(key.clone()).is_some()
            || handle.partitions().iter().any(|it| wanted.contains(&it.number()))
    };
    if !forwarded.as_ref().and_then(|it| it.partitions.as_ref()).is_none_or(is_involved) {
        return Ok(Json(json!({"groups": []})));
    }
    let found = handle.explain_group(key).await?;
    let groups = found.iter().map(|group| {
        let mut value = json!(group);
        value["summary"] = json!(group.to_string());
        let head = group.head.as_ref().and_then(|head| head.record.as_ref());
        if let Some(record) = head.filter(|_| params.payload) {
            value["head"]["record"] = payload(record);
        }
        value
    });
    Ok(Json(json!({"groups": Vec::from_iter(groups)})))
}

fn payload(stored: &Stored) -> Value {
    let all = stored.payload();
    let (text, encoding) = match std::str::from_utf8(all) {
        Ok(text) => {
            let end =
                (0..=PAYLOAD_BYTES_MAX.min(text.len())).rfind(|at| text.is_char_boundary(*at));
            (text[..end.unwrap_or_default()].to_owned(), "utf-8")
        }
        Err(_) => (STANDARD.encode(&all[..all.len().min(PAYLOAD_BYTES_MAX)]), "base64"),
    };
    json!({
        "payload": stored.record.payload().map(|_| text),
        "payload_encoding": encoding,
        "payload_bytes": all.len(),
        "truncated": all.len() > PAYLOAD_BYTES_MAX,
    })
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TenantParams {
    consumer: Option<String>,
    tenant: Option<String>,
    tenant_hex: Option<String>,
}

/// What this member knows about a tenant. The layer that asks the peers adds the rest.
pub(crate) async fn tenant(
    State(consumers): State<Arc<Consumers>>,
    Extension(hooks): Extension<CliHooks>,
    Params(params): Params<TenantParams>,
) -> Result<Json<Value>, Refusal> {
    let name = required_tenant(params.tenant.as_deref(), params.tenant_hex.as_deref())?;
    let mut answer = tenants::describe(consumers.select(params.consumer.as_deref())?, &name)?;
    answer["seen"] = json!(hooks.has_seen(&name));
    Ok(Json(answer))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeadLettersParams {
    consumer: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
    tenant: Option<String>,
    tenant_hex: Option<String>,
    log: Option<String>,
    error: Option<String>,
    limit: Option<usize>,
}

/// Lists parked and cascading groups first, and among them the newest, so that old ones do not hide an incident.
pub(crate) async fn dead_letters(
    State(consumers): State<Arc<Consumers>>,
    Extension(grant): Extension<Grant>,
    Params(params): Params<DeadLettersParams>,
) -> Result<Json<Value>, Refusal> {
    let handle = consumers.select(params.consumer.as_deref())?;
    let key = optional_key(params.key.as_deref(), params.key_hex.as_deref())?;
    let tenant = optional_tenant(params.tenant.as_deref(), params.tenant_hex.as_deref())?;
    if tenant.is_some() {
        tenants::require_tenants(handle)?;
    }
    let mut all = letters::list_with_error(handle, params.error.as_deref()).await?;
    if let (Some(text), Err(_)) = (&params.error, grant.token()) {
        // A match in a letter's detail would tell the caller what its payload contains.
        all.retain(|(_, it)| it.head.error.as_ref().is_some_and(|error| error.contains(text)));
    }
    let mut tenants = letters::by_tenant(&all);
    tenants.truncate(LIMIT_DEFAULT);
    all.retain(|(_, it)| tenant.is_none() || it.tenant == tenant);
    all.retain(|(_, it)| key.is_none() || it.group == key);
    all.retain(|(_, it)| {
        params.log.is_none() || it.source_name.as_deref() == params.log.as_deref()
    });
    all.sort_by_key(|(_, it)| (!it.kind.holds(), Reverse((it.head.at, it.first))));
    let errors = letters::newest_errors(all.iter().map(|(_, it)| it).collect());
    let now = Timestamp::from(SystemTime::now());
    let listed = all.iter().take(params.limit.unwrap_or(LIMIT_DEFAULT));
    let groups: Vec<_> = listed.map(|(_, entry)| describe(entry, now)).collect();
    let dead_letters: u64 = all.iter().map(|(_, it)| it.letters).sum();
    let redriving: u64 = all.iter().filter(|(_, it)| it.ordered).map(|(_, it)| it.letters).sum();
    Ok(Json(json!({
        "total": all.len(),
        "dead_letters": dead_letters,
        "redriving": redriving,
        "groups": groups,
        "errors": errors,
        "tenants": tenants,
    })))
}

fn describe(entry: &GroupLetters, now: Timestamp) -> Value {
    let mut group = json!({
        "key": entry.group,
        "tenant": entry.tenant,
        "log": entry.source_name.as_deref(),
        "partition": entry.origin.partition.get(),
        "offset": entry.head.stored.offset,
        "kind": entry.kind.to_string(),
        "dead_letters": entry.letters,
        "attempts": entry.head.attempts,
        "last_error": entry.head.error,
        "age": letters::age(entry, now),
        "redrive_requested": entry.ordered,
    });
    if entry.is_source_replaced() {
        group["source_replaced"] = json!(true);
    }
    group
}
